"""What depends on the clock: the real client and state machine in one process."""

import pytest

import holdfast
from holdfast import Record
from holdfast.errors import InvalidArgument, QuotaExceeded
from holdfast_kvstore.streams.batches import SUMMARY, summarize
from holdfast_kvstore.streams.limits import MEMBERSHIP_BYTES_MAX, MEMBERSHIP_MS
from holdfast_metanode.state import tables
from holdfast_metanode.state.streams import memberships, topics
from holdfast_metanode.state.streams.merge_plan import MergePlan
from holdfast_metanode.state.streams.producers import EXPIRY_MS
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import streams_pb2 as pb
from tests.support.streams.batches import batch, reasons, values
from tests.support.streams.in_process import world

__all__ = ["world"]


def test_sequences_epochs_and_duplicates(world):
    topic, gap = world.topic(), "out_of_order_sequence"
    producer = world.streams.new_producer_id()
    assert world.send(producer, 1, 0, 1, 3, 1, 2) == [gap, 0, 1, gap, 1, 2]
    assert world.send(producer, 3, 4, 5, 1, 0) == [3, 4, 5, 1, gap]
    assert world.send(producer, 5, records=2) == [gap]
    assert world.send(producer, 6, 0, epoch=1) == [gap, 6]
    assert world.send(producer, 6) == ["producer_fenced"]
    assert len(list(topic.read(0))) == 7
    assert world.rig.machine.appended_to == {(topic.describe().id, 0)}


def test_an_idle_producer_is_forgotten_and_may_continue(world):
    world.topic()
    producer = world.streams.new_producer_id()
    world.send(producer, 0)
    world.wait(EXPIRY_MS - 1)
    world.send(producer, 1)
    world.wait(2)
    assert world.send(producer, 1) == [1]
    world.wait(EXPIRY_MS)
    assert not world.rows(tables.PRODUCER_QUEUE)
    assert world.send(producer, 2**31 - 1, 1, records=2) == [2, 4]


def test_within_a_call_a_forgotten_producer_does_not_overtake_its_failed_batch(world):
    producer = {"producer_id": holdfast.Streams(world).new_producer_id(), "epoch": 0}
    topic = world.topic(max_batch_bytes=1000)  # It is newer, but of the same second.
    large, small = batch(bytes(1000), sequence=5, **producer), batch(b"", sequence=6, **producer)
    refused = world.streams.append([("t", 0, large), ("t", 0, small)])
    assert reasons(refused) == ["batch_too_large", "unknown_producer"]
    refused = world.streams.append([holdfast.PipelinedBatch("t", 0, small)])
    assert reasons(refused) == ["unknown_producer"]
    assert list(topic.read(0)) == []
    assert reasons(world.streams.append([("t", 0, small)])) == [0]


def test_memberships_are_bounded_and_expire(world):
    streams, largest = holdfast.Streams(world), bytes(MEMBERSHIP_BYTES_MAX)

    def stored(group):
        with world.rig.store.read() as reader:
            return memberships.read(reader, world.principal.tenant_number, group, world.rig.now_ms)

    with pytest.raises(InvalidArgument, match="512 KiB"):
        streams.store_membership("large", largest + b"x")
    for number in range(31):
        streams.store_membership(f"group-{number}", largest)
    with pytest.raises(QuotaExceeded, match="16 MiB"):
        streams.store_membership("late", largest)
    streams.store_membership("group-1", b"")
    streams.store_membership("late", largest)
    world.wait(MEMBERSHIP_MS - 1000)
    streams.store_membership("group-0", b"renewed")
    world.rig.now_ms += 2000
    assert (stored("group-0"), stored("late")) == (b"renewed", b"")
    world.wait(0)
    assert len(world.rows(tables.MEMBERSHIPS)) == len(world.rows(tables.MEMBERSHIP_QUEUE)) == 1
    world.wait(MEMBERSHIP_MS)
    for table in (tables.MEMBERSHIPS, tables.MEMBERSHIP_QUEUE, tables.MEMBERSHIP_BYTES):
        assert not world.rows(table)


def test_retention_by_time_and_size_and_deletion_leave_nothing(world):
    topic = world.topic(retention_ms=100_000)
    for number in range(6):
        topic.produce(bytes([number]) * (30_000 if number % 2 else 3000), timestamp_ms=2**50)
        world.wait(20_000)
    assert [record.offset for record in topic.read(0)] == [2, 3, 4, 5]
    topic.configure(retention_ms=-1, retention_bytes=32_000)
    world.wait(0)
    assert [record.offset for record in topic.read(0)] == [4, 5]
    topic.produce(bytes(40_000))
    world.wait(1000)
    assert topic.describe().ranges[0].start_offset == 6 and topic.describe().segments == 1
    world.send(world.streams.new_producer_id(), 0)
    world.streams.delete("t")
    world.rig.now_ms += EXPIRY_MS
    world.collect_all()
    assert not (world.rows(b"q") or world.rows(tables.SLICES) or world.rows(tables.POOLS))
    assert not world.chunks


def test_a_seek_by_time_is_exact_although_times_go_back(world):
    topic, times = world.topic(), [10, 900, 20, 5, 30, 30, 25, 50, 40, 70, 60, 65]
    for first in range(0, len(times), 2):
        pair = [Record(bytes(9000), timestamp_ms=it) for it in times[first : first + 2]]
        topic.produce_many(pair, compression="zstd" if first % 4 else None)
    for start in (0, 1, 2, 5, 12):
        topic.delete_records(0, start)
        for wanted in (0, 10, 21, 30, 31, 66, 71, 901):
            found = (it for it in enumerate(times) if it[0] >= start and it[1] >= wanted)
            assert topic.offset_for_time(0, wanted) == next(found, None)


def test_a_merge_spans_only_a_part_of_the_retention_and_a_stale_one_changes_nothing(world):
    topic = world.topic(retention_ms=80_000)
    for number in range(5):
        topic.produce(b"%d" % number)
        world.wait(6000)
    with world.rig.store.read() as reader:
        record = topics.topic_of_id(reader, topic.describe().id)
        runs, final = MergePlan.of(reader, record, 0).runs()
    assert ([len(run) for run in runs], final) == ([2, 2, 1], 4)
    topic.delete_records(0, 1)
    world.wait(0)
    lease = {"topic": record.id, "slice": bytes(16), "shape": {"chunks": 1}}
    run = {"end_offset": 2, "piece": {"slice": bytes(16), "length": 2 * runs[0][0].bytes}}
    merge = {"topic": record.id, "runs": [run], "merged_offset": 4}
    world.rig.apply(merge_segments=pb.MergeSegments(grace_ms=1000, leases=[lease], merges=[merge]))
    assert values(topic.read(0)) == [b"1", b"2", b"3", b"4"] and world.rows(tables.MERGE_QUEUE)


def test_what_a_modified_client_misstates_harms_no_other_records(world):
    topic, data = world.topic(), batch(b"x")
    summary = SUMMARY.pack(*summarize(0, data)._replace(records=2))
    kind = ns.WriteOperation
    with pytest.raises(holdfast.InvalidArgument, match="does not match"):
        world.write(kind(kind=kind.APPEND_RECORDS, path="t", batches=summary, inline=data))
    topic.produce("before")
    staged = world.streams.stage([("t", 0, data := batch(bytes(20_000)))])
    staged._parts[0].operation.batches = SUMMARY.pack(*summarize(0, data)._replace(records=2))
    world.streams.commit(staged)
    assert topic.produce("after") == (0, 3)
    records = topic.read(0)
    assert next(records).value == b"before"
    with pytest.raises(holdfast.Corrupt, match="offsets 1 to 2"):
        next(records)
    assert values(topic.read(0, 3)) == [b"after"]
