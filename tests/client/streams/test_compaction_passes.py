"""The leader's compactor on the real state machine, with a simulated clock and faults."""

import asyncio
import random
from collections import Counter
from types import SimpleNamespace

import pytest

from holdfast import Record
from holdfast._streams import appending, fetching
from holdfast_kvstore.errors import Unavailable
from holdfast_kvstore.objects.slices import CHUNK_BYTES
from holdfast_metanode.cluster import chunks
from holdfast_metanode.controller.topics import cleaner, compactor, merger, segment_data
from holdfast_metanode.state import tables
from holdfast_proto import streams_pb2 as pb
from tests.support.rounds import draw_seed, rounds
from tests.support.streams.in_process import WithTopics
from tests.support.volumes.in_process import GRACE_MS, DictTransfer

HOUR_MS = 3_600_000


class Leader(WithTopics):
    """Stands in for the member, and for its calls on data nodes."""

    def __init__(self, monkeypatch, runner):
        super().__init__()
        self._runner = runner
        self.counts, self.hidden, self.is_down = Counter(), set(), False
        clock = SimpleNamespace(
            unix_ms=lambda: self.rig.now_ms, monotonic_ms=lambda: self.rig.now_ms
        )
        config = SimpleNamespace(volumes=SimpleNamespace(gc_grace_s=GRACE_MS // 1000))
        self.member = SimpleNamespace(
            clock=clock, config=config, machine=self.rig.machine, proposer=self, node_ca=bytes
        )
        for module in (compactor, merger, segment_data):
            monkeypatch.setattr(module, "spaces_of", lambda _, __, it: range(len(it.spaces)))
        monkeypatch.setattr(chunks, "Chunks", lambda *_: self)
        monkeypatch.setattr(chunks, "space_access", lambda *arguments: arguments[-1])
        monkeypatch.setattr(segment_data, "_limit_tickets", lambda *_: None)
        self.merger = merger.Merger(self.member, self.counts)
        self.elect()

    def elect(self):
        self.compactor = compactor.Compactor(self.member, self.counts)

    async def propose(self, command):
        name = command.WhichOneof("operation")
        return self.rig.apply(**{name: getattr(command, name)})

    def __enter__(self):
        return self

    def __exit__(self, *_):
        pass

    def follow(self, cluster_map):
        pass

    def get_any(self, spaces, keys):
        if self.is_down:
            raise Unavailable("data nodes did not serve all chunks")
        return {key: self.chunks[key] for key in keys if key not in self.hidden}

    def put(self, size_class, keys, data):
        size = CHUNK_BYTES[size_class]
        for index, key in enumerate(keys):
            self.chunks[key] = data[index * size : (index + 1) * size].ljust(size, b"\0")

    def step(self):
        return self._runner.run(self.compactor.step()) is not None

    def merge(self):
        self._runner.run(self.merger.step())

    def wait(self, time_ms):
        self.spares.clear()  # The client does not see this clock.
        super().wait(time_ms)

    def settle(self, time_ms=60_000):
        self.wait(time_ms)
        assert not all(self.step() for _ in range(2000)), "compaction does not end"


@pytest.fixture
def leader(dict_transfers, monkeypatch):
    for module in (appending, fetching):
        monkeypatch.setattr(module, "Transfer", DictTransfer)
    with asyncio.Runner() as runner:
        yield Leader(monkeypatch, runner)


def offsets(topic):
    return [record.offset for record in topic.read(0)]


def table_of(records):
    return {key: value for key, value in {it.key: it.value for it in records}.items() if value}


def test_a_pass_waits_for_the_dirty_ratio_or_the_largest_lag(leader):
    topic = leader.topic(cleanup_policy="compact", max_compaction_lag_ms=HOUR_MS)
    topic.produce_many(Record(bytes(100), b"%d" % number) for number in (0, 0, 1, 2, 3, 4))
    leader.settle()
    topic.produce("new", key="1")
    leader.settle(HOUR_MS - 1)
    assert offsets(topic) == [1, 2, 3, 4, 5, 6]
    leader.settle(1)
    assert offsets(topic) == [1, 3, 4, 5, 6] and leader.counts["topic_records_compacted"] == 2
    leader.settle()
    assert not leader.rows(tables.COMPACTION_QUEUE)


def test_the_least_lag_holds_although_merges_join_old_and_new_records(leader):
    topic = leader.topic(cleanup_policy="compact", min_compaction_lag_ms=HOUR_MS)
    for number in range(12):
        topic.produce("value", key="key")
        leader.wait(HOUR_MS // 6)
        leader.merge()
        leader.settle(0)
        assert offsets(topic) == list(range(max(0, number - 5), number + 1))


def test_a_merge_after_the_survey_makes_no_new_record_cleanable(leader):
    """The hold of a topic's table works like this lag, so the table would lack the records."""
    topic = leader.topic(cleanup_policy="compact", min_compaction_lag_ms=HOUR_MS)
    for _ in range(3):
        topic.produce("value", key="key")
        leader.wait(1000)
    leader.wait(HOUR_MS - 3000)
    assert leader.step()
    leader.merge()
    assert topic.describe().segments == 1
    leader.settle(0)
    assert offsets(topic) == [0, 1, 2]
    leader.settle()
    assert offsets(topic) == [2]


def test_a_tombstone_stays_for_its_retention_and_while_it_is_the_last_record(leader):
    topic = leader.topic(cleanup_policy="compact", delete_retention_ms=HOUR_MS)
    topic.produce_many([Record(b"1", b"a"), Record(None, b"a"), Record(None, b"b")])
    leader.settle()
    topic.configure(min_cleanable_dirty_ratio=0)
    leader.settle(HOUR_MS)
    assert offsets(topic) == [1, 2]
    leader.settle(HOUR_MS // 8 + 1)
    assert offsets(topic) == [2]
    leader.settle()
    assert not leader.rows(tables.COMPACTION_QUEUE)
    topic.produce("1", key="c")
    leader.settle()
    assert offsets(topic) == [3]


def test_a_value_that_was_unreadable_during_a_pass_does_not_outlive_its_tombstone(leader):
    topic = leader.topic(cleanup_policy="compact", delete_retention_ms=0)
    topic.produce(bytes(20_000), key="a")
    leader.hidden = set(leader.chunks)
    topic.produce_many([Record(None, b"a"), Record(b"1", b"b")])
    for _ in range(3):
        leader.settle()
        leader.hidden = set()
    assert table_of(topic.read(0)) == {b"b": b"1"}


def test_deleted_records_do_not_outlast_the_segment_that_kept_them(leader):
    topic = leader.topic(cleanup_policy="compact")
    topic.produce_many([Record(bytes(250_000), b"deleted"), Record(b"old", b"key")])
    topic.delete_records(0, 1)
    topic.produce(bytes(900_000), key="key")
    leader.settle()
    leader.wait(0)
    assert offsets(topic) == [2] and topic.describe().used_bytes < 901_000


def test_a_long_pass_does_not_hold_up_another_partition(leader, monkeypatch):
    monkeypatch.setattr(cleaner, "STEP_S", 0)
    topic = leader.topic(cleanup_policy="compact", partitions=2)
    for partition in [0] * 50 + [1] * 2:
        topic.produce("value", key="key", partition=partition)
    leader.wait(60_000)
    for _ in range(20):
        leader.step()
    assert [len(list(topic.read(partition))) for partition in (0, 1)] == [50, 1]


def test_the_table_of_a_topic_survives_every_interruption(leader, monkeypatch):
    print(f"seed {(seed := draw_seed())}")
    draw = random.Random(seed)
    monkeypatch.setattr(cleaner, "KEYS_PER_PASS", 6)
    monkeypatch.setattr(cleaner, "SEGMENT_BYTES", 25_000)
    monkeypatch.setattr(compactor, "SEGMENTS_PER_PLAN", 2)
    settings = {"delete_retention_ms": 100_000, "min_cleanable_dirty_ratio": 0}
    topic, written = leader.topic(cleanup_policy="compact", **settings), []

    def produce():
        sizes = draw.choices((0, 0, 8, 8, 9000), k=draw.randint(1, 4))
        new = [Record(draw.randbytes(it) or None, b"%d" % draw.randrange(15)) for it in sizes]
        topic.produce_many(new, compression=draw.choice((None, "lz4")))
        written.extend(new)

    actions = {
        produce: 10,
        leader.step: 60,
        leader.elect: 1,
        lambda: monkeypatch.setattr(cleaner, "STEP_S", draw.choice((0, 60))): 2,
        leader.merge: 5,
        lambda: leader.wait(draw.randrange(90_000)): 8,
        lambda: setattr(leader, "is_down", draw.random() < 0.2): 3,
        lambda: topic.configure(min_compaction_lag_ms=draw.choice((0, 80_000))): 1,
    }
    for action in draw.choices(list(actions), list(actions.values()), k=rounds(600, 6000)):
        action()
        read = list(topic.read(0))
        assert table_of(read) == table_of(written)
        assert all(it[:2] == written[it.offset][:2] for it in read)
    leader.is_down = False
    topic.produce("last", key="last")
    for _ in range(6):
        leader.settle(120_000)
    assert len(offsets(topic)) == len(table_of(written)) + 1
    assert topic.describe().used_bytes == len(leader.streams.fetch([("t", 0, 0, 1 << 24)])[0].data)
    leader.streams.delete("t")
    leader.collect_all()
    assert not (leader.rows(b"q") or leader.rows(tables.SLICES) or leader.chunks)


@pytest.mark.parametrize("steps_before", range(3))
def test_a_table_that_catches_up_during_a_pass_ends_the_hold(leader, steps_before):
    topic = leader.topic(cleanup_policy="compact", min_cleanable_dirty_ratio=0)
    key_id = leader.link_table()
    topic.produce_many([Record(b"old", b"key"), Record(b"new", b"key")])
    leader.wait(60_000)
    for _ in range(steps_before):
        assert leader.step()
    assert offsets(topic) == [0, 1]
    report = pb.TableReport(topic=topic.describe().id, access_key=key_id, offsets=[2])
    leader.rig.apply(report_table=report)
    leader.settle()
    assert offsets(topic) == [1]
