"""The division of a cluster-wide limit among nodes, on simulated time."""

import math

import pytest

from holdfast_kvstore.qos.shares import DemandTable, demand_of, share_of
from holdfast_proto import meta_pb2 as pb

LIMIT = 1_000_000
BEAT_MS = 500


class Cluster:
    """Nodes whose callers wait for responses, so that they never ask for more than the share."""

    def __init__(self, nodes):
        self.table, self.now_ms = DemandTable(4 * BEAT_MS), 0
        self.shares = [share_of(LIMIT, pb.Demand(), pb.Demand(), nodes)] * nodes

    def run(self, appetites, beats):
        """Returns the rate that each node served in the last beat."""
        for _ in range(beats):
            self.now_ms += BEAT_MS
            served = list(map(min, appetites, self.shares))
            for node, rate in enumerate(served):
                own = demand_of(LIMIT, rate, 0, was_throttled=rate < appetites[node])
                report = [pb.TenantDemand(tenant_number=1, bandwidth=own)]
                totals = self.table.exchange(node, report, len(self.shares), self.now_ms)
                total = totals.tenants[0].bandwidth if totals.tenants else pb.Demand()
                self.shares[node] = share_of(LIMIT, own, total, totals.nodes)
        return served


@pytest.mark.parametrize(
    "appetites",
    [
        [math.inf] * 4,
        [math.inf, 0, 0, 0],
        [math.inf, 100_000, 20_000, 0],
        [math.inf] + [0] * 99,
    ],
    ids=["even", "one hot node", "skewed", "one of a hundred"],
)
def test_a_greedy_tenant_gets_its_limit_within_seconds(appetites):
    served = Cluster(len(appetites)).run(appetites, beats=10)
    assert sum(served) == pytest.approx(LIMIT, rel=0.02)


def test_shares_follow_demand_to_another_node():
    cluster = Cluster(4)
    cluster.run([math.inf, 0, 0, 0], beats=10)
    assert cluster.run([0, math.inf, 0, 0], beats=6)[1] == pytest.approx(LIMIT, rel=0.02)


def test_a_tenant_below_its_limit_is_not_held_back():
    appetites = [600_000, 100_000, 0, 5]
    assert Cluster(4).run(appetites, beats=3) == appetites


def test_no_limit_stays_none_and_a_tiny_one_never_becomes_none():
    assert share_of(0, pb.Demand(rate=5), pb.Demand(rate=5), 3) == 0
    assert share_of(1, pb.Demand(), pb.Demand(rate=5), 3) == 1


def test_the_demand_of_an_unresponsive_node_expires():
    table = DemandTable(2000)
    table.exchange(1, [pb.TenantDemand(tenant_number=7, ops=pb.Demand(rate=5))], 2, 0)
    assert table.exchange(2, [], 2, 1999).tenants[0].ops.rate == 5
    assert not table.exchange(2, [], 2, 2000).tenants
