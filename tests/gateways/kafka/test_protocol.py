"""Logins, rights, tenants, limits and malformed input, at the level of frames."""

import random
import struct
from datetime import timedelta

import pytest
from kio.schema.api_versions.v0.request import ApiVersionsRequest
from kio.schema.errors import ErrorCode
from kio.schema.list_groups.v4.request import ListGroupsRequest
from kio.schema.sasl_handshake.v1.request import SaslHandshakeRequest

import holdfast
from holdfast.errors import Busy, Unauthenticated
from holdfast_gateways.kafka import codec
from holdfast_gateways.kafka.apis import APIS
from holdfast_gateways.runtime.call_slots import Budget
from holdfast_proto.gateway_pb2 import GatewayAnnouncement, LiveGateway
from tests.support.client.audit_tenants import wait_for_refusals
from tests.support.kafka.clients import Wire, frame
from tests.support.kafka.group_requests import heartbeat, join, sync
from tests.support.kafka.record_requests import (
    ALL_TOPICS,
    batch,
    fetch_request,
    produce,
    produce_request,
)
from tests.support.metanode.member_processes import wait_until
from tests.support.patience import PATIENT
from tests.support.rounds import draw_seed

pytestmark = pytest.mark.process


def fetch(wire, *arguments):
    return wire.call(fetch_request(*arguments)).responses[0].partitions[0]


def test_retries_are_deduplicated_and_bad_batches_refused(wire, library, topic):
    producer = {"producer_id": library.streams.new_producer_id(), "epoch": 0}
    first, third = batch(**producer, sequence=0), batch(**producer, sequence=2)
    assert [produce(wire, topic, first).base_offset for _ in range(2)] == [0, 0]
    assert produce(wire, topic, third).error_code == ErrorCode.out_of_order_sequence_number
    assert produce(wire, topic, first[:-1] + b"?").error_code == ErrorCode.corrupt_message
    assert produce(wire, topic, None).error_code
    for invalid in (first[:-1], (1).to_bytes(8) + batch()[8:]):
        assert produce(wire, topic, invalid).error_code == ErrorCode.invalid_record
    for partition in (-1, 4):
        refused = produce(wire, topic, batch(), partition)
        assert refused.error_code == ErrorCode.unknown_topic_or_partition
    assert fetch(wire, topic, -5).error_code == ErrorCode.offset_out_of_range
    wire.sendall(frame(produce_request(topic, batch(), acks=0)))
    assert fetch(wire, topic).high_watermark == 2


def test_read_ahead_follows_a_consumer_that_seeks(wire, topic):
    for number in range(6):
        produce(wire, topic, batch(bytes([number]) * 600_000))
    for offset in (0, 1, 2, 0, 1, 5, 3, 4):
        (record,) = holdfast.decode_batches(fetch(wire, topic, offset).records)
        assert (record.offset, record.value) == (offset, bytes([offset]) * 600_000)


def test_requests_without_acks_are_stored_although_the_producer_has_left(wire, library, topic):
    wire.sendall(frame(produce_request(topic, batch(), acks=0)) * 50)
    wire.close()
    wait_until("all are stored", lambda: len(list(library.topic(topic).read(0))) == 50)


def test_wrong_logins_are_refused_and_audited(gateway, served, key):
    cursor = served.admin.audit.page(newest_first=True, limit=1).cursor
    logins = [(key.id, "wrong"), (served.tenant, "file:/dev/null"), ("", served.key)]
    logins += [(key.secret, key.id), (served.key, served.tenant)]
    for login in logins:
        with Wire(gateway.address) as wire:
            assert wire.log_in(*login).error_code == ErrorCode.sasl_authentication_failed
            assert wire.is_closed()
    records = wait_for_refusals(served.admin.audit, len(logins), cursor=cursor, outcome="denied")
    assert {(it.protocol, it.address) for it in records} == {("kafka", "127.0.0.1")}
    assert key.secret not in repr(records) and served.key not in repr(records)
    with Wire(gateway.address) as wire:
        assert wire.call(SaslHandshakeRequest(mechanism="GSSAPI")).mechanisms == ("PLAIN",)
    with Wire(gateway.address) as wire:
        wire.sendall(frame(ALL_TOPICS))
        assert wire.is_closed()


def test_a_key_reaches_only_its_topics_and_groups_until_revoked(gateway, library, topic):
    key = library.keys.create(topics=[topic], groups=["mine"], actions=["read"])
    library.topic(f"{topic}.other", create=True)
    with Wire(gateway.address, key.id, key.secret) as wire:
        assert [it.name for it in wire.call(ALL_TOPICS).topics] == [topic]
        assert fetch(wire, topic).error_code == ErrorCode.none
        assert fetch(wire, f"{topic}.other").error_code == ErrorCode.topic_authorization_failed
        assert produce(wire, topic, batch()).error_code == ErrorCode.topic_authorization_failed
        assert join(wire, "theirs").error_code == ErrorCode.group_authorization_failed
        library.keys.revoke(key.id)
        wire.sendall(frame(fetch_request(topic)))
        assert wire.is_closed()
    with Wire(gateway.address) as wire:
        assert wire.log_in(key.id, key.secret).error_code == ErrorCode.sasl_authentication_failed
    library.delete_topic(f"{topic}.other")


def test_tenants_have_separate_topics_and_groups(gateway, served, wire, topic):
    other_key = served.admin.create_tenant(topic).api_key
    produce(wire, topic, batch(b"ours"))
    ours = join(wire, topic)
    sync(wire, topic, ours, b"all")
    with (
        holdfast.connect(served.address, tenant=topic, key=other_key, timeouts=PATIENT) as cluster,
        Wire(gateway.address, topic, other_key) as other,
    ):
        assert fetch(other, topic).error_code == ErrorCode.unknown_topic_or_partition
        assert other.call(ListGroupsRequest()).groups == ()
        cluster.topic(topic, create=True)
        assert fetch(other, topic).high_watermark == 0
        assert len(join(other, topic).members) == 1
        assert heartbeat(other, topic, ours) == ErrorCode.unknown_member_id
        cluster.delete_topic(topic)
    assert heartbeat(wire, topic, ours) == ErrorCode.none
    served.admin.delete_tenant(topic)


def test_a_tenant_cannot_announce_a_gateway(served):
    client = holdfast.GatewayClient(served.address, lambda: served.key)
    forged = LiveGateway(instance="1", address="127.0.0.1:1")
    with pytest.raises(Unauthenticated):
        client.announce(GatewayAnnouncement(protocol="kafka", gateway=forged))
    client.close()


def test_a_busy_cluster_throttles_the_producer(wire, topic, monkeypatch):
    def refuse(*_):
        raise Busy("the tenant is over its limit")

    monkeypatch.setattr(holdfast.Streams, "append", refuse)
    response = wire.call(produce_request(topic, batch()))
    assert response.responses[0].partition_responses[0].error_code.retriable
    assert response.throttle_time > timedelta(0)


@pytest.mark.full
def test_malformed_frames_close_only_their_connection(gateway, key, wire, topic):
    def head(size, api, version):
        return struct.pack(">ihhi", size, api, version, 1)

    def metadata(body):
        return head(10 + len(body), 3, 1) + b"\0\0" + body

    before_login = [
        b"GET / HTTP/1.1\r\n\r\n",
        head(1 << 20, 18, 0),
        head(-1, 18, 0),
        head(99, 0, 7),
    ]
    after_login = [
        head(2**31 - 1, 3, 7),
        head(100, 0, 2),
        head(100, 999, 0),
        metadata(struct.pack(">i", 2**31 - 1)),
        metadata(struct.pack(">i", 20_000) + bytes(40_000)),
        metadata(struct.pack(">ih", 1, 50)),
        metadata(struct.pack(">ih", 1, 1) + b"\xff"),
    ]
    for login, inputs in (((), before_login), ((key.id, key.secret), after_login)):
        for data in inputs:
            with Wire(gateway.address, *login) as broken:
                broken.sendall(data)
                assert broken.is_closed(), data
    wire.sendall(head(8, 18, 99))
    assert wire.response(18, 0).error_code == ErrorCode.unsupported_version
    assert len(wire.call(ApiVersionsRequest()).api_keys) == len(APIS)
    assert produce(wire, topic, batch()).base_offset == 0

    def is_counted():
        samples = [sample for family in gateway.metrics.collect() for sample in family.samples]
        assert not any(it.value for it in samples if it.name.endswith("faults_total"))
        return any(it.labels.get("code") == "MalformedError" for it in samples)

    wait_until("the frames are counted", is_counted)


@pytest.mark.full
def test_the_reader_survives_random_frames_of_every_version():
    print(f"HOLDFAST_SEED={(seed := draw_seed())}")
    generator, outcomes = random.Random(seed), set()
    for api in APIS.values():
        for version in api.versions:
            assert codec.encode(api.key, version, 1, {})
            for _ in range(50):
                data = bytes(generator.choices([0, 1, 2, 127, 255], [30, 3, 1, 1, 1], k=60))
                try:
                    outcomes.add(type(codec.Reader(data, 30).read(api.key, version)[1]))
                except codec.MalformedError:
                    outcomes.add(None)
    assert outcomes == {codec.Request, None}


def test_one_tenant_cannot_take_all_memory():
    budget = Budget(1000)
    while budget.has_room("greedy", 100):
        budget.add("greedy", 100)
    assert budget.has_room("other", 500)
    assert not budget.has_room("other", 501)
