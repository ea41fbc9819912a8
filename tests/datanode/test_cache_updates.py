"""From data nodes' counters of the KV cache to the report that the leader makes of them."""

import math

import pytest

from holdfast_datanode.cluster.cache_updates import UPDATE_BYTES_MAX, CacheUpdates
from holdfast_kvstore.cache_counts import WINDOW_S
from holdfast_metanode.cluster.cache_statistics import CacheStatistics
from holdfast_proto.cache_pb2 import CacheUpdate

GIB = 1 << 30
TENANT = 7


def stats(thousands, tenants=(TENANT,), **changes):
    """Of each 1,000 references, 200 are reuses within 1 GiB, and 300 more within 3 GiB."""
    reuse = {
        "references": 1000 * thousands,
        "sampled": 1000.0 * thousands,
        "samples": 500 * thousands,
        "reuses": {GIB: 200.0 * thousands, round(GIB * 2 ** (12 / 8)): 300.0 * thousands},
        "horizon_bytes": 8 * GIB,
        "eviction_ages": {16: 10.0 * thousands, 64: 30.0 * thousands},
    }
    traffic = {"read_blocks": 250, "stored_blocks": 750, "served_bytes": 900, "flash_bytes": 300}
    traffic = {name: value * thousands for name, value in traffic.items()}
    return {
        "tenant_reuse": dict.fromkeys(tenants, reuse | changes),
        "space_traffic": {100 + it: traffic | {"tenant": it} for it in tenants},
    }


class Rig:
    """Data nodes and a leader, with a clock that advances only for heartbeats."""

    def __init__(self):
        self.now_s, self.term, self.leader = 0.0, 1, CacheStatistics()
        self.nodes = {}

    def beat(self, counters, node=1, *, nodes=2, after_s=1.0, is_reply_lost=False):
        updates = self.nodes.setdefault(node, CacheUpdates(self.now_s))
        self.now_s += after_s
        update = updates.next(counters, nodes, self.now_s)
        self.leader.hear(self.term, node, update or CacheUpdate(), self.now_s)
        if not is_reply_lost:
            updates.delivered(self.term, self.now_s)
        return update

    def send(self, counters, node=1):
        for _ in range(3):
            self.beat(counters, node)

    def report(self, tenant=TENANT, size_bytes=GIB):
        return self.leader.report(tenant, size_bytes, self.now_s)

    def read_blocks(self, tenant=TENANT):
        return pytest.approx(self.report(tenant).traffic.read_blocks, rel=0.03)

    def curve(self, **arguments):
        return {it.scale: round(it.hit_rate, 3) for it in self.report(**arguments).curve}


@pytest.fixture
def rig():
    return Rig()


def test_the_counts_of_all_nodes_make_one_report(rig):
    rig.send(stats(10), node=1)
    rig.send(stats(30), node=2)
    report, curve = rig.report(), rig.curve()
    assert [curve[it] for it in (0.25, 0.5, 1, 2, 4, 8)] == [0, 0, 0.2, 0.2, 0.5, 0.5]
    assert rig.read_blocks() == 10_000
    assert report.traffic.stored_blocks == pytest.approx(30_000, rel=0.03)
    assert report.traffic.memory_bytes == pytest.approx(2 * report.traffic.flash_bytes, rel=0.001)
    assert rig.leader.space_traffic(TENANT, 100 + TENANT, rig.now_s) == report.traffic
    assert [it.age_s for it in report.eviction_ages] == [16, 64]
    assert report.eviction_age_median_s == pytest.approx(32 * 2 ** (1 / 3))
    assert not rig.report(TENANT + 1).traffic.ListFields()


def test_the_curve_is_interpolated_and_ends_at_the_horizon(rig):
    rig.send(stats(10))
    assert rig.curve(size_bytes=round(GIB * 2 ** (-1 / 16)))[1] == 0.1
    assert max(rig.curve(size_bytes=4 * GIB)) == 2


def test_a_popular_block_in_the_sample_does_not_distort_the_curve(rig):
    rig.send(stats(10, sampled=25_000.0, reuses={1 << 20: 20_000.0}))
    assert set(rig.curve().values()) == {0.5}


@pytest.mark.parametrize("changes", [{"samples": 900}, {"sampled": 0.0, "reuses": {}}])
def test_too_few_samples_give_no_curve(rig, changes):
    rig.send(stats(10, **changes))
    assert rig.report().traffic.read_blocks and not rig.curve()


def test_old_traffic_fades(rig):
    rig.send(stats(100))
    rig.beat(stats(100), after_s=WINDOW_S)
    assert rig.read_blocks() == 25_000 / math.e
    rig.beat(stats(100), after_s=12 * WINDOW_S)
    assert not rig.curve() and not rig.report().eviction_ages


def test_a_lost_reply_a_restart_and_a_new_leader_count_nothing_twice(rig):
    rig.send(stats(10))
    rig.beat(stats(20), is_reply_lost=True)
    rig.send(stats(30))
    assert rig.read_blocks() == 7500
    rig.beat(stats(40), is_reply_lost=True)
    rig.term, rig.leader = 2, CacheStatistics()
    rig.send(stats(40))
    assert rig.read_blocks() == 10_000
    rig.term = 3  # The same member is elected again.
    rig.send(stats(40))
    assert rig.read_blocks() == 10_000
    del rig.nodes[1]
    rig.send(stats(4))
    assert rig.read_blocks() == 11_000
    assert rig.curve()[4] == 0.5
    assert rig.leader.sampled_s(rig.now_s) == 3


def test_a_node_without_counts_sends_nothing(rig):
    assert not any(rig.beat({}, node=2) for _ in range(3))


def test_updates_are_small_and_rare_and_still_cover_every_tenant(rig):
    counters = stats(10, range(1, 101))
    rig.beat({})
    beats = [rig.beat(counters, nodes=100, after_s=0.5) for _ in range(100)]
    sent = [place for place, update in enumerate(beats) if update]
    assert sent == [9, 19, 29, 39]
    assert all(beats[place].ByteSize() < 1.2 * UPDATE_BYTES_MAX for place in sent)
    assert all(rig.read_blocks(tenant) == 2500 for tenant in range(1, 101))


def test_many_clients_are_told_to_report_less_often(rig):
    assert [rig.leader.next_report_s(now_s) for now_s in (0, 1, 2)] == pytest.approx([1, 1, 1])
    waits_s = [rig.leader.next_report_s(3) for _ in range(5000)]
    assert waits_s[500] == pytest.approx(11) and waits_s[-1] == 60
