"""Fetches that wait, and commits that queue up."""

import datetime as dt
import socket

from kio.schema.errors import ErrorCode
from kio.schema.fetch.v11.request import FetchPartition, FetchRequest, FetchTopic
from kio.schema.offset_commit.v7.request import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
)

import holdfast
from holdfast._streams import fetching
from holdfast_gateways.kafka import fetcher, watches
from tests.support.kafka.clients import Wire, frame
from tests.support.metanode.member_processes import wait_until


def fetch(topic, partition, wait_s, min_bytes=1):
    wanted = FetchPartition(partition=partition, fetch_offset=0, partition_max_bytes=1 << 20)
    return FetchRequest(
        max_wait=dt.timedelta(seconds=wait_s),
        min_bytes=min_bytes,
        topics=(FetchTopic(topic=topic, partitions=(wanted,)),),
        forgotten_topics_data=(),
    )


def fetched(response):
    (partition,) = response.responses[0].partitions
    values = [it.value for it in holdfast.decode_batches(partition.records or b"")]
    return partition.error_code or values


def counted_calls(monkeypatch, owner, name):
    calls, call = [], getattr(owner, name)
    monkeypatch.setattr(owner, name, lambda *it, **more: calls.append(it) or call(*it, **more))
    return calls


def test_a_fetch_waits_for_its_least_size(gateway, key, library, topic, monkeypatch):
    with Wire(gateway.address, key.id, key.secret) as wire:
        library.topic(topic).produce(b"small", partition=0)
        assert fetched(wire.call(fetch(topic, 0, 0.2, 5000))) == [b"small"]
        reads = counted_calls(monkeypatch, fetching, "fetch")
        wire.sendall(frame(fetch(topic, 0, 12, 5000)))
        wait_until("it has looked twice", lambda: len(reads) > 1, 60)
        library.topic(topic).produce(bytes(5000), partition=0)
        assert fetched(wire.response(1, 11)) == [b"small", bytes(5000)]


def test_idle_consumers_share_a_wait_that_ends_for_records_and_errors(
    gateway, key, library, topic, monkeypatch
):
    monkeypatch.setattr(fetcher, "_IDLE_S", 0)
    monkeypatch.setattr(watches, "_ROUND_S", 0.2)
    own, shared = (counted_calls(monkeypatch, fetching, name) for name in ("fetch", "watch"))
    wires = [Wire(gateway.address, key.id, key.secret) for _ in range(4)]

    def fetch_all(wait_s):
        for partition, wire in enumerate(wires):
            wire.sendall(frame(fetch(topic, partition, wait_s)))
        return [fetched(wire.response(1, 11)) for wire in wires]

    def make_no_calls():
        own.clear()
        return fetch_all(0.05) == [[]] * 4 and not own

    try:
        wait_until("the consumers make no calls of their own", make_no_calls, 60)
        assert len(shared[-1][1]) == 4
        library.topic(topic).produce(b"news", partition=2)
        wait_until("the record arrives", lambda: fetch_all(0.05) == [[], [], [b"news"], []], 60)
        library.delete_topic(topic)
        gone = [ErrorCode.unknown_topic_or_partition] * 4
        wait_until("the deletion is reported", lambda: fetch_all(0.05) == gone, 60)
    finally:
        for wire in wires:
            wire.close()


def test_queued_commits_are_merged_and_each_gets_its_own_outcome(
    gateway, key, library, topic, monkeypatch
):
    def commit(partition, offset, metadata="", group=topic):
        entry = OffsetCommitRequestPartition(
            partition_index=partition, committed_offset=offset, committed_metadata=metadata
        )
        topics = (OffsetCommitRequestTopic(name=topic, partitions=(entry,)),)
        return OffsetCommitRequest(group_id=group, member_id="", topics=topics)

    requests = [commit(number % 5, number) for number in range(500)]
    requests += (
        commit(3, -1),
        commit(4, -1),
        commit(0, 7),
        commit(0, 8, "x" * 5000),
        commit(1, 9, group=f"{topic}-other"),
    )
    expected = [(number % 5, 3 if number % 5 == 4 else 0) for number in range(500)]
    expected += (3, 0), (4, 3), (0, 0), (0, ErrorCode.offset_metadata_too_large), (1, 0)
    with Wire(gateway.address, key.id, key.secret) as wire:

        def outcome(response):
            (partition,) = response.topics[0].partitions
            return partition.partition_index, partition.error_code

        wait_until("it coordinates", lambda: outcome(wire.call(commit(0, 0))) == (0, 0), 60)
        calls = counted_calls(monkeypatch, holdfast.Streams, "commit_offsets")
        frames = map(frame, requests)
        wire.sendall(b"".join(it[:8] + n.to_bytes(4) + it[12:] for n, it in enumerate(frames)))
        for number, wanted in enumerate(expected):
            assert wire.recv(8, socket.MSG_PEEK | socket.MSG_WAITALL)[4:] == number.to_bytes(4)
            assert outcome(wire.response(8, 7)) == wanted
    assert len(calls) < 50
    assert [it.offset for it in library.streams.committed(topic)] == [7, 496, 497]
    assert [it.offset for it in library.streams.committed(f"{topic}-other")] == [9]
