"""Frames that are not read like the others: bare SASL tokens, and very large requests."""

import struct
import tracemalloc
from dataclasses import replace
from datetime import timedelta

import pytest
from confluent_kafka import KafkaException, TopicPartition
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic
from kio.schema.delete_topics.v4.request import DeleteTopicsRequest
from kio.schema.describe_groups.v5.request import DescribeGroupsRequest
from kio.schema.errors import ErrorCode
from kio.schema.metadata.v8.request import MetadataRequestTopic
from kio.schema.produce.v7.request import PartitionProduceData
from kio.schema.sasl_handshake.v0.request import SaslHandshakeRequest

from tests.support.client.audit_tenants import wait_for_refusals
from tests.support.kafka.clients import Wire, frame, until_served
from tests.support.kafka.record_requests import ALL_TOPICS, batch, produce, produce_request


def after_handshake(gateway, data):
    wire = Wire(gateway.address)
    assert not wire.call(SaslHandshakeRequest(mechanism="PLAIN")).error_code
    wire.sendall(data)
    return wire


def token(user, password):
    text = f"\0{user}\0{password}".encode()
    return len(text).to_bytes(4) + text


def test_a_bare_token_logs_in_after_the_first_version_of_the_handshake(gateway, key, topic):
    with after_handshake(gateway, token(key.id, key.secret)) as wire:
        assert wire.recv(4) == bytes(4)
        assert topic in [it.name for it in wire.call(ALL_TOPICS).topics]


def test_a_wrong_bare_token_closes_the_connection_and_is_audited(gateway, served, key):
    cursor = served.admin.audit.page(newest_first=True, limit=1).cursor
    wrong = token(key.id, "wrong") + frame(ALL_TOPICS)
    for data in (wrong, frame(ALL_TOPICS), (4097).to_bytes(4), b"\xff" * 4):
        with after_handshake(gateway, data) as wire:
            assert wire.is_closed()
    records = wait_for_refusals(served.admin.audit, 2, cursor=cursor, outcome="denied")
    assert {(it.protocol, it.address) for it in records} == {("kafka", "127.0.0.1")}


def request_of(topic, batches):
    request = produce_request(topic, b"")
    partitions = tuple(PartitionProduceData(index=at, records=it) for at, it in enumerate(batches))
    return replace(request, topic_data=(replace(request.topic_data[0], partition_data=partitions),))


@pytest.mark.variations
@pytest.mark.parametrize("mebibytes", [2, 10, 20, 101])
def test_an_oversized_batch_is_refused_without_being_kept(gateway, key, topic, mebibytes):
    data = frame(request_of(topic, [batch(), batch(bytes(mebibytes << 20)), batch()]))
    with Wire(gateway.address, key.id, key.secret) as wire:
        tracemalloc.start()
        try:
            wire.sendall(data)
            results = wire.response(0, 7).responses[0].partition_responses
            assert tracemalloc.get_traced_memory()[1] < 16 << 20
        finally:
            tracemalloc.stop()
        assert [it.error_code for it in results] == [0, ErrorCode.message_too_large, 0]
        assert produce(wire, topic, batch()).base_offset == 1


def test_valid_batches_beyond_the_limit_of_a_request_can_be_retried(gateway, key, library, topic):
    library.topic(topic).configure(max_batch_bytes=8 << 20)
    values = [bytes([number]) * (7 << 20) for number in range(3)]
    with Wire(gateway.address, key.id, key.secret) as wire:
        response = wire.call(request_of(topic, map(batch, values)))
    codes = [it.error_code for it in response.responses[0].partition_responses]
    assert codes[:2] == [0, 0] and codes[2].retriable
    stored = [[it.value for it in library.topic(topic).read(number)] for number in range(3)]
    assert stored == [values[:1], values[1:2], []]


def test_an_oversized_record_fails_in_librdkafka(kafka, topic):
    (error,) = kafka.produce(topic, [bytes(101 << 20)], message_max_bytes=200 << 20)
    assert error.name() == "MSG_SIZE_TOO_LARGE"


@pytest.mark.full
@pytest.mark.parametrize("codec", ["zstd", "gzip", "lz4", "snappy"])
def test_a_batch_that_expands_too_far_fails_in_librdkafka(kafka, library, topic, codec):
    library.topic(topic).configure(max_batch_bytes=8 << 20)
    settings = {"message_max_bytes": 200 << 20, "compression_codec": codec}
    (error,) = kafka.produce(topic, [bytes(129 << 20)], **settings)
    assert error.name() == "MSG_SIZE_TOO_LARGE"
    assert kafka.produce(topic, [b"next"], **settings) == [None]
    assert [it.value for it in library.topic(topic).read(0)] == [b"next"]


def test_an_oversized_commit_fails_in_librdkafka(kafka, library, topic):
    library.topic(wide := f"{topic}.wide", create=True, partitions=300)
    offsets = [TopicPartition(wide, number, 1, "m" * 4000) for number in range(300)]
    consumer = kafka.consumer(topic)
    with pytest.raises(KafkaException, match="INVALID_COMMIT_OFFSET_SIZE"):
        consumer.commit(offsets=offsets, asynchronous=False)
    assert not library.streams.committed(topic, wide)
    assert not consumer.commit(offsets=offsets[:1], asynchronous=False)[0].error
    library.delete_topic(wide)


@pytest.mark.parametrize(("api", "version"), [(11, 5), (14, 3)], ids=["JoinGroup", "SyncGroup"])
def test_an_oversized_group_request_gets_an_error_and_keeps_its_connection(wire, api, version):
    wire.sendall(struct.pack(">ihhi", 8 + (5 << 20), api, version, 7) + bytes(5 << 20))
    assert wire.response(api, version).error_code == ErrorCode.message_too_large
    assert wire.call(ALL_TOPICS).brokers


def test_oversized_admin_requests_fail_in_librdkafka_and_change_nothing(kafka, library, topic):
    admin, padding = kafka.admin(), {f"setting-{number}": "x" * 30_000 for number in range(40)}
    created = admin.create_topics([NewTopic(f"{topic}.new", 1, config=padding)])
    entries = [
        ConfigEntry(name, value, incremental_operation=AlterConfigOpType.SET)
        for name, value in {"retention.ms": "60000", **padding}.items()
    ]
    before = library.streams.describe(topic)
    altered = admin.incremental_alter_configs(
        [ConfigResource("topic", topic, incremental_configs=entries)]
    )
    for future in (*created.values(), *altered.values()):
        with pytest.raises(KafkaException, match="MSG_SIZE_TOO_LARGE"):
            future.result(60)
    assert f"{topic}.new" not in admin.list_topics(timeout=60).topics
    assert library.streams.describe(topic) == before


def test_oversized_requests_with_errors_by_item_keep_their_connection(wire, topic):
    def call_padded(request):
        data = frame(request)[4:] + bytes(2 << 20)
        wire.sendall(struct.pack(">i", len(data)) + data)
        return wire.response(request.__api_key__, request.__version__)

    named = replace(ALL_TOPICS, topics=(MetadataRequestTopic(name=topic),))
    assert [it.error_code for it in call_padded(named).topics] == [ErrorCode.message_too_large]
    assert topic in [it.name for it in call_padded(ALL_TOPICS).topics]
    groups = DescribeGroupsRequest(groups=(topic,), include_authorized_operations=False)
    group = until_served(lambda: call_padded(groups).groups[0])
    assert (group.group_id, group.group_state) == (topic, "Dead")
    deletion = DeleteTopicsRequest(topic_names=(topic,), timeout=timedelta(seconds=60))
    assert call_padded(deletion).responses[0].error_code == ErrorCode.message_too_large
    assert produce(wire, topic, batch()).base_offset == 0
