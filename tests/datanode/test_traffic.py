"""From a data node's counters to the rates and percentiles that the leader reports."""

import pytest

from holdfast_datanode.cluster.traffic import TENANTS_REPORTED_MAX, TrafficMeter
from holdfast_metanode.cluster.activity import summarize


def stats(seconds, tenants=(7,)):
    """Each second, each tenant makes as many requests as its number."""
    latency = [0, 0, 0, 98 * seconds, 0, 2 * seconds]
    shared = {"read_bytes": 1000 * seconds, "hits": 3 * seconds, "read_latency_us_log2": latency}
    return {"tenant_traffic": {it: shared | {"requests": it * seconds} for it in tenants}}


def test_rates_follow_the_last_seconds_and_idle_tenants_are_left_out():
    meter = TrafficMeter()
    assert meter.measure(stats(100), 0.0)[1] == []
    for second in range(1, 10):
        node, (tenant,) = meter.measure(stats(100 + second), second)
    assert (node.rates.hits, tenant.rates.requests, tenant.rates.read_bytes) == (3, 7, 1000)
    for second in range(10, 16):
        node, tenants = meter.measure(stats(109), second)
    assert (node.rates.hits, tenants) == (0, [])


def test_percentiles_are_those_of_all_nodes_requests_together():
    meter = TrafficMeter()
    meter.measure(stats(0), 0.0)
    node, _ = meter.measure(stats(1), 1.0)
    total = summarize([node, node])
    assert total.rates.hits == 6
    assert 8e-6 < total.read_p50_s < 16e-6
    assert total.read_p99_s == pytest.approx(48e-6)
    assert total.write_p99_s == 0


def test_only_the_busiest_tenants_are_reported():
    meter, numbers = TrafficMeter(), range(1, 1001)
    meter.measure(stats(0, numbers), 0.0)
    _, tenants = meter.measure(stats(1, numbers), 1.0)
    assert sorted(it.tenant_number for it in tenants) == list(numbers[-TENANTS_REPORTED_MAX:])
