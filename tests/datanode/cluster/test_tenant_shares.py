"""What a data node tells its native node about tenants' weights and limits."""

from holdfast_datanode.cluster.tenant_shares import TenantShares
from holdfast_proto import meta_pb2 as pb
from tests.support.fake_native_node import FakeNode


def tenant(number, **settings):
    return pb.TenantInfo(number=number, qos=pb.TenantQos(**{"weight": 1, **settings}))


def test_settings_are_applied_reset_and_forgotten():
    node = FakeNode()
    shares = TenantShares(node)
    old_member = pb.TenantInfo(number=3)
    shares.apply_view([tenant(1, weight=3), tenant(2, max_ops=400), old_member], [], nodes=4)
    assert node.qos == {1: (3, 0, 0), 2: (1, 0, 100)}
    shares.apply_view([tenant(1)], [2, 3], nodes=4)
    shares.forget_deleted([1, 2])
    assert node.qos == {1: (1, 0, 0)}


def test_the_only_node_with_demand_gets_nearly_the_whole_limit():
    node, now_s = FakeNode(), 0.0
    shares = TenantShares(node, lambda: now_s)
    shares.apply_view([tenant(1, max_bandwidth=40_000), tenant(2, max_ops=8)], [], nodes=4)
    node.demands[1], now_s = [(5_000, 2_000, True), (3, 0, False)], 0.5
    report = shares.report()
    assert [(it.tenant_number, it.bandwidth.rate) for it in report] == [(1, 12_000)]
    assert shares.report() == report, "an extra heartbeat repeats the report"
    shares.apply_totals(pb.DemandTotals(tenants=report, nodes=4))
    assert node.qos == {1: (1, 39_700, 0), 2: (1, 0, 2)}
