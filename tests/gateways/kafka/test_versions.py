"""What the oldest and the newest versions of the protocol add. The differential test has more."""

import struct
import uuid
from datetime import timedelta

import pytest
from kio.schema.errors import ErrorCode

import holdfast
from holdfast_gateways.kafka.topic_ids import uuid_of
from tests.support.kafka.any_request import ask, request_of
from tests.support.kafka.clients import Wire, frame, take, until_served
from tests.support.kafka.group_requests import subscription
from tests.support.kafka.old_formats import compressed, message, messages_of
from tests.support.kafka.record_requests import batch


def text(value):
    return struct.pack(">h", len(value)) + value.encode()


def one(topic, partition_data):
    """Returns an array of one topic with its partition 0."""
    return struct.pack(">i", 1) + text(topic) + struct.pack(">ii", 1, 0) + partition_data


def old_frame(key, version, body):
    return struct.pack(">ihhih", 10 + len(body), key, version, 7, -1) + body


def ask_old(wire, *request):
    wire.sendall(old_frame(*request))
    return wire.receive()[4:]


def produce_body(topic, data):
    return struct.pack(">hi", 1, 1000) + one(topic, len(data).to_bytes(4) + data)


@pytest.mark.parametrize("magic", [0, 1])
def test_message_sets_are_stored_as_batches_in_order(wire, library, topic, magic):
    sets = [compressed(it, [it.encode()] * 500, magic) for it in ("gzip", "snappy", "lz4")]
    sets.append(message(None, b"key", magic=magic))
    wire.sendall(b"".join(old_frame(0, 2 * magic, produce_body(topic, it)) for it in sets))
    for offset in (0, 500, 1000, 1500):
        tail = struct.pack(">qi", -1, 0) * magic
        assert wire.receive()[4:] == one(topic, struct.pack(">hq", 0, offset)) + tail
    records = list(library.topic(topic).read(0))
    assert [it.value for it in records[::500]] == [b"gzip", b"snappy", b"lz4", None]
    assert records[-1].key == b"key" and (records[-1].timestamp_ms == 1000) == bool(magic)


def test_bad_message_sets_are_refused(wire, topic):
    for data, code in (
        (message(b"value")[:-1] + b"?", ErrorCode.corrupt_message),
        (message(b"value")[:15], ErrorCode.corrupt_message),
        (message(b"not gzip", codec="gzip"), ErrorCode.corrupt_message),
        (compressed("gzip", [bytes(17 << 20)]), ErrorCode.message_too_large),
        (batch(), ErrorCode.invalid_record),
    ):
        response = ask_old(wire, 0, 0, produce_body(topic, data))
        assert response == one(topic, struct.pack(">hq", code, -1))


@pytest.mark.parametrize("version", range(4))
def test_old_consumers_get_message_sets(wire, library, topic, version):
    records = [holdfast.Record(bytes([it]) * 100, b"key", (), it, 0) for it in range(9)]
    library.topic(topic).produce_many(records, compression="zstd")
    head = struct.pack(">iii", -1, 0, 0) + struct.pack(">i", 1 << 20) * (version == 3)
    response = ask_old(wire, 1, version, head + one(topic, struct.pack(">qi", 3, 300)))
    prefix = bytes(4 if version else 0) + one(topic, struct.pack(">hq", 0, 9))
    assert response.startswith(prefix)
    assert messages_of(response[len(prefix) + 4 :]) == [
        (it, it if version >= 2 else None, b"key", bytes([it]) * 100) for it in (3, 4)
    ]


def test_the_first_versions_of_offsets(wire, library, topic):
    library.topic(topic).produce(b"value", partition=0)
    asked = struct.pack(">i", -1) + one(topic, struct.pack(">qi", -1, 1))
    assert ask_old(wire, 2, 0, asked) == one(topic, struct.pack(">hiq", 0, 1, 1))
    until_served(lambda: ask(wire, "DescribeGroups", 0, groups=[topic]).groups[0])
    commits = [
        one(topic, struct.pack(">q", 0) + text("note")),
        struct.pack(">ih", -1, 0) + one(topic, struct.pack(">qq", 1, -1) + text("note")),
    ]
    for version, body in enumerate(commits):
        assert ask_old(wire, 8, version, text(topic) + body) == one(topic, bytes(2))
        stored = one(topic, struct.pack(">q", version) + text("note") + bytes(2))
        assert ask_old(wire, 9, 0, text(topic) + one(topic, b"")) == stored


def test_the_first_versions_of_administration(wire, library, topic):
    names = struct.pack(">i", 1) + text(topic)
    assert ask_old(wire, 20, 0, names + bytes(4)) == names + bytes(2)
    created = names + struct.pack(">ihiii", 2, 1, 0, 0, 0)
    assert ask_old(wire, 19, 1, created + b"\1") == names + b"\0\0\xff\xff"
    assert ask_old(wire, 19, 0, created) == names + bytes(2)
    assert library.topic(topic).partitions == 2
    resource = b"\2" + text(topic) + struct.pack(">i", 1) + text("retention.bytes")
    response = ask_old(wire, 32, 0, struct.pack(">i", 1) + resource)
    assert response.endswith(resource + text("-1") + b"\0\1\0")


def id_of(library, topic):
    return uuid.UUID(bytes=uuid_of(library.topic(topic).describe().id))


def requests_by_id(topic_id):
    """Returns a request of each API that takes topic ids, for partition 0."""
    place = {"index": 0, "records": batch(), "partition_max_bytes": 999, "committed_offset": 1}
    topic = {"topic_id": topic_id, "partitions": [place], "partition_data": [place]}
    groups = [{"group_id": "by-id", "topics": [topic | {"partition_indexes": [0]}]}]
    return [
        request_of("Metadata", 13, topics=[topic]),
        request_of("Produce", 13, acks=-1, topic_data=[topic]),
        request_of("Fetch", 18, topics=[topic]),
        request_of("OffsetCommit", 10, group_id="by-id", topics=[topic]),
        request_of("OffsetFetch", 10, groups=groups),
        request_of("DeleteTopics", 6, topics=[topic]),
    ]


def test_a_topic_is_used_by_its_id_until_it_is_deleted(wire, library, topic):
    until_served(lambda: ask(wire, "DescribeGroups", 0, groups=["by-id"]).groups[0])
    (listed,) = ask(wire, "Metadata", 13, topics=[{"name": topic}]).topics
    responses = [wire.call(it) for it in requests_by_id(listed.topic_id)]
    assert responses[0].topics == (listed,)
    assert responses[2].responses[0].partitions[0].high_watermark == 1
    assert responses[4].groups[0].topics[0].partitions[0].committed_offset == 1
    assert topic not in library.topics()
    library.topic(topic, create=True).produce(b"new")
    assert id_of(library, topic) != listed.topic_id
    for request in requests_by_id(listed.topic_id):
        assert "unknown_topic_id" in repr(wire.call(request))
    assert len(list(library.topic(topic).read(0))) == 1


def test_a_consumer_never_reads_a_new_topic_by_the_former_id(wire, library, topic):
    fetch = requests_by_id(id_of(library, topic))[2]
    assert not wire.call(fetch).responses[0].partitions[0].error_code
    library.delete_topic(topic)
    library.topic(topic, create=True).produce(b"new")
    (partition,) = wire.call(fetch).responses[0].partitions
    assert (partition.error_code, partition.records) == (ErrorCode.unknown_topic_id, b"")


def test_the_id_of_a_topic_that_the_key_does_not_cover_is_like_any_other(gateway, library, topic):
    key = library.keys.create(topics=["other"], actions=["read", "write", "manage"])
    with Wire(gateway.address, key.id, key.secret) as wire:
        until_served(lambda: ask(wire, "DescribeGroups", 0, groups=["by-id"]).groups[0])
        hidden, unused = (
            [repr(wire.call(request)).replace(str(it), "") for request in requests_by_id(it)]
            for it in (id_of(library, topic), uuid.uuid4())
        )
    assert hidden == unused and all("unknown_topic_id" in it for it in hidden)


def test_pipelined_batches_keep_their_order_while_an_id_is_looked_up(wire, library, topic):
    producer = {"producer_id": library.streams.new_producer_id(), "epoch": 0}
    topic_id, frames = id_of(library, topic), []
    for sequence in range(20):
        partitions = [{"records": batch(**producer, sequence=sequence)}]
        topics = [{"topic_id": topic_id, "partition_data": partitions}]
        frames.append(frame(request_of("Produce", 13, acks=-1, topic_data=topics)))
    wire.sendall(b"".join(frames))
    responses = [wire.response(0, 13).responses[0] for _ in frames]
    assert [it.partition_responses[0].base_offset for it in responses] == list(range(20))


def test_a_new_member_first_gets_its_id(wire, topic):
    request = {"group_id": topic, "protocol_type": "consumer"}
    request |= dict.fromkeys(("session_timeout", "rebalance_timeout"), timedelta(minutes=1))
    request |= {"protocols": [{"name": "range", "metadata": subscription([topic])}]}
    offered = until_served(lambda: ask(wire, "JoinGroup", 9, **request))
    assert offered.error_code == ErrorCode.member_id_required
    (group,) = ask(wire, "DescribeGroups", 6, groups=[topic]).groups
    assert group.error_code == ErrorCode.group_id_not_found
    joined = ask(wire, "JoinGroup", 9, **request, member_id=offered.member_id)
    assert (joined.leader, joined.protocol_type) == (offered.member_id, "consumer")


def test_groups_beyond_the_limit_of_a_response_are_asked_for_again(wire, topic, monkeypatch):
    monkeypatch.setattr("holdfast_gateways.kafka.apis.offsets._LISTED_MAX", 2)
    topics = [{"name": topic, "partition_indexes": [0, 1]}]
    groups = [{"group_id": it, "topics": topics} for it in "ab"]
    first, second = ask(wire, "OffsetFetch", 8, groups=groups).groups
    assert [it.committed_offset for it in first.topics[0].partitions] == [-1, -1]
    assert second.error_code.retriable


def test_transactions_are_refused_with_a_code_whose_message_the_client_shows(wire):
    for software, code in (
        ("librdkafka", ErrorCode.transactional_id_authorization_failed),
        ("apache-kafka-java", ErrorCode.unsupported_version),
    ):
        ask(wire, "ApiVersions", 3, client_software_name=software, client_software_version="1")
        found = ask(wire, "FindCoordinator", 6, key_type=1, coordinator_keys=["a", "b"])
        assert [it.error_code for it in found.coordinators] == [code, code]
        assert "does not support transactions" in found.coordinators[0].error_message


def test_the_time_of_the_append_and_the_largest_timestamp(wire, kafka, library, topic):
    def produce(time_ms):
        data = holdfast.encode_batch([holdfast.Record(b"x", timestamp_ms=time_ms)])
        topics = [{"name": topic, "partition_data": [{"records": data}]}]
        response = ask(wire, "Produce", 12, acks=-1, topic_data=topics)
        return response.responses[0].partition_responses[0].log_append_time

    assert [produce(it) for it in (10, 30, 20)] == [None] * 3
    topics = [{"name": topic, "partitions": [{"timestamp": -3}]}]
    (found,) = ask(wire, "ListOffsets", 7, topics=topics).topics[0].partitions
    assert (found.offset, found.timestamp) == (1, 30)
    library.topic(topic).configure(timestamp_type="LogAppendTime")
    topics = [{"name": topic, "partition_data": [{"records": batch()}]}]
    wire.sendall(frame(request_of("Produce", 3, acks=-1, topic_data=topics)))
    appended_ms = int.from_bytes(wire.receive()[-12:-4])
    assert take(kafka.consumer(topic, [topic]), 4)[-1].timestamp() == (2, appended_ms)


def test_old_consumers_learn_that_a_time_is_that_of_the_append(wire, library, topic):
    library.topic(topic).configure(timestamp_type="LogAppendTime")
    library.topic(topic).produce(b"value", partition=0)
    request = struct.pack(">iii", -1, 0, 0) + one(topic, struct.pack(">qi", 0, 300))
    start = len(bytes(4) + one(topic, struct.pack(">hqi", 0, 1, 0)))
    assert ask_old(wire, 1, 2, request)[start + 16 : start + 18] == b"\x01\x08"
