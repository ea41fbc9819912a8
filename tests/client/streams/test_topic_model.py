"""Random calls against a list for each partition, while daemons die and the leader merges."""

import random

import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from holdfast_kvstore.streams.batches import SUMMARY, summarize
from tests.support.rounds import draw_seed, rounds
from tests.support.streams.batches import batch, values
from tests.support.volumes.usage import durable_bytes

pytestmark = pytest.mark.process
_PARTITIONS = 3
_SIZES = (0, 10, 10, 10, 900, 900, 7000, 60_000)
_EXPLAINED = (holdfast.OutcomeUnknown, holdfast.Expired)


class Model:
    def __init__(self, cluster, draw):
        self.streams, self.draw = cluster.streams, draw
        self.topic = cluster.topic("t", create=True, partitions=_PARTITIONS, retention_ms=-1)
        self.producer = self.streams.new_producer_id()
        self.logs = [[] for _ in range(_PARTITIONS)]
        self.starts = [0] * _PARTITIONS
        self.committed = {}

    def append(self):
        """Sends batches until all are acknowledged, and sometimes once more."""
        items, offsets, draw = [], [], self.draw
        for partition in draw.choices(range(_PARTITIONS), k=draw.randint(1, 4)):
            log = self.logs[partition]
            new = [draw.randbytes(draw.choice(_SIZES)) for _ in range(draw.randint(1, 3))]
            options = {"producer_id": self.producer, "epoch": 0, "sequence": len(log)}
            items.append(("t", partition, batch(*new, **options)))
            offsets.append(len(log))
            log += new
        for _ in range(draw.choice((1, 1, 2))):
            assert [it.offset for it in retried(lambda: self.streams.append(items))] == offsets

    def fetch(self):
        partition = self.draw.randrange(_PARTITIONS)
        log = self.logs[partition]
        offset = self.draw.randint(self.starts[partition], len(log))
        wanted = [("t", partition, offset, self.draw.choice((1, 5000, 1 << 20)))]
        (fetched,) = retried(lambda: self.streams.fetch(wanted))
        assert (fetched.start_offset, fetched.end_offset) == (self.starts[partition], len(log))
        read = [it for it in holdfast.decode_batches(fetched.data) if it.offset >= offset]
        assert [it.offset for it in read] == list(range(offset, fetched.next_offset))
        assert values(read) == log[offset : fetched.next_offset] and (read or offset == len(log))

    def delete_records(self):
        partition = self.draw.randrange(_PARTITIONS)
        start = self.starts[partition] = min(self.starts[partition] + 2, len(self.logs[partition]))
        assert self.topic.delete_records(partition, start) == start

    def commit(self):
        partition = self.draw.randrange(_PARTITIONS)
        offset = self.committed[partition] = self.draw.randrange(100)
        retried(lambda: [0, *self.streams.commit_offsets("g", {("t", partition): offset}).values()])
        assert {it.partition: it.offset for it in self.streams.committed("g")} == self.committed

    def run(self, steps):
        calls = self.append, self.fetch, self.delete_records, self.commit
        for call in self.draw.choices(calls, (10, 6, 1, 1), k=steps):
            call()

    def verify(self):
        for partition, log in enumerate(self.logs):
            assert values(self.topic.read(partition)) == log[self.starts[partition] :]


def retried(call):
    def attempt():
        results = call()
        errors = [it for it in results if isinstance(it, holdfast.HoldfastError)]
        assert all(it.retryable or isinstance(it, _EXPLAINED) for it in errors), errors
        return None if errors else results

    return wait_for("a call without errors", attempt, 120)


def misstated_topic(cluster):
    """Returns a topic whose offsets 2 and 3 are one record, as a modified client could write it."""
    topic, data = cluster.topic("misstated", create=True), batch(bytes(20_000))
    staged = cluster.streams.stage([(topic.name, 0, data)])
    staged._parts[0].operation.batches = SUMMARY.pack(*summarize(0, data)._replace(records=2))
    topic.produce(b"0"), topic.produce(b"1")
    assert cluster.streams.commit(staged)[0].offset == 2
    topic.produce(b"4"), topic.produce(b"5")
    return topic


def test_topics_behave_like_lists_under_faults_and_their_index_shrinks():
    print(f"seed {(seed := draw_seed())}")
    layout = holdfast.LocalLayout(
        data_nodes=3, metadata_nodes=3, arena_mib=64, flash_mib=256, gc_grace_s=4
    )
    timeouts = holdfast.Timeouts(metadata_s=60)
    with holdfast.LocalCluster(layout) as local, local.connect(timeouts=timeouts) as cluster:
        model = Model(cluster, draw := random.Random(seed))
        for _ in range(rounds(1, 6)):
            model.run(60)
            victims = local.leader(), draw.choice(local.data_nodes)
            for victim in victims:
                victim.kill()
                model.run(40)
            for victim in victims:
                victim.start()
            local.wait_for_nodes(3)
        misstated = misstated_topic(cluster)
        segments_max = 2 * (_PARTITIONS + model.topic.describe().used_bytes // (128 << 10))
        for _ in range(segments_max + 20):
            model.logs[0].append(b"small")
            model.topic.produce(b"small", partition=0)
        wait_for("the merges", lambda: model.topic.describe().segments <= segments_max, 90)
        model.verify()
        wait_for("the merges around it", lambda: misstated.describe().segments == 3, 90)
        assert values([*misstated.read(0, 0, 2), *misstated.read(0, 4)]) == [b"0", b"1", b"4", b"5"]
        cluster.delete_topic("misstated")
        cluster.volume("keeps-the-pool", create=True)
        cluster.delete_topic("t")
        wait_for("the collection of all chunks", lambda: durable_bytes(local) == 0, 120)
