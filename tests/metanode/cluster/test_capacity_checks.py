"""Refusals by the capacity that data nodes report, and the wait for those reports."""

from __future__ import annotations

from dataclasses import fields
from types import SimpleNamespace
from typing import Any

import pytest

from holdfast_datanode.cluster.load import load_of
from holdfast_kvstore.errors import FailedPrecondition
from holdfast_metanode.cluster import capacity_checks
from holdfast_metanode.cluster.capacity_checks import check_block_fits, place_without
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.cluster.failure_detector import FailureDetector
from holdfast_metanode.cluster.leadership import Leadership
from holdfast_metanode.commands.spaces.manage import spec_of
from holdfast_metanode.raft.interfaces import RoleStatus
from holdfast_metanode.state.durable_demand import DurableDemand
from holdfast_proto import command_pb2 as records
from holdfast_proto import meta_pb2 as meta
from tests.support.metanode.moving_cluster import MovingCluster

MIB = 1 << 20
PAIRS = DurableDemand(frozenset({2}), 4096)


def check_rest_fits(cluster_map, demand, node_id, loads):
    planned = place_without(cluster_map, node_id)
    capacity_checks.check_rest_fits(cluster_map, demand, node_id, loads, planned)


def load(used_mib: int, capacity_mib: int = 100, **more: Any) -> meta.NodeLoad:
    return meta.NodeLoad(
        durable_used_bytes=used_mib * MIB, durable_capacity_bytes=capacity_mib * MIB, **more
    )


@pytest.fixture
def five() -> MovingCluster:
    return MovingCluster(5, width=3, copies=2, groups=60)


def test_one_small_node_refuses_a_drain_though_the_sum_would_fit(five: MovingCluster) -> None:
    loads = {node: load(40, 1000) for node in range(1, 6)}
    check_rest_fits(five.rig.map(), PAIRS, 1, loads)
    loads[3] = load(40, 45)
    with pytest.raises(FailedPrecondition, match=r"node 3 would hold 50\.0 MiB and can take 44\."):
        check_rest_fits(five.rig.map(), PAIRS, 1, loads)


@pytest.mark.parametrize("is_planned", [False, True])
def test_drains_under_way_count(five: MovingCluster, is_planned: bool) -> None:
    loads = {node: load(70) for node in range(1, 6)}
    check_rest_fits(five.rig.map(), PAIRS, 2, loads)
    five.apply(drain_node=records.DrainNode(node=1))
    if is_planned:
        five.plan()
    with pytest.raises(FailedPrecondition, match=r"node 3 would hold 116\.7 MiB"):
        check_rest_fits(five.rig.map(), PAIRS, 2, loads)


def test_a_node_without_groups_may_leave_a_full_cluster(five: MovingCluster) -> None:
    loads = {node: load(100) for node in range(1, 6)}
    check_rest_fits(five.rig.map(), PAIRS, five.join(), loads)


def test_nodes_that_report_nothing_refuse_nothing(five: MovingCluster) -> None:
    asked = records.CreateSpace(
        tenant_number=1, name="d", block_bytes=MIB, redundancy="mirror:2", storage_class="durable"
    )
    spec, value = spec_of(asked, "a", number=2), five.rig.map()
    loads = {node: meta.NodeLoad() for node in range(1, 5)}
    check_block_fits(value, spec, loads)
    check_rest_fits(value, PAIRS, 1, loads | {1: load(100)})
    assert not PAIRS.is_full(loads[1])
    loads[2] = load(0, durable_block_bytes_max=MIB - 1)
    with pytest.raises(FailedPrecondition, match="node 2 can store at most 1048575 bytes"):
        check_block_fits(value, spec, loads)
    five.apply(drain_node=records.DrainNode(node=2))
    check_block_fits(five.rig.map(), spec, loads)


def test_a_node_is_full_once_the_largest_chunk_does_not_fit() -> None:
    large = DurableDemand(frozenset({2}), 4 * MIB)
    assert [large.is_full(load(used)) for used in (96, 97)] == [False, True]
    assert not DurableDemand().is_full(load(100))


def test_a_new_leader_awaits_heartbeats_for_a_bounded_time(five: MovingCluster) -> None:
    detector, value = FailureDetector(3_000, 60_000), five.rig.map()
    detector.start(0)
    for node in (1, 2, 3):
        detector.hear(node, 1, load(0), 100)
    detector.expect(4, 1, meta.NodeLoad(), 1_000)
    awaited = [[n.id for n in detector.awaited(value, now)] for now in (1_000, 3_000, 4_000)]
    assert awaited == [[4, 5], [4], []]


def test_heartbeats_are_awaited_from_the_first_request_of_a_term(five: MovingCluster) -> None:
    now_ms, role_status = 1_000_000, RoleStatus("leader", 1, term=2)
    clock: Any = SimpleNamespace(monotonic_ms=lambda: now_ms)
    detector = FailureDetector(3_000, 60_000)
    parts: dict[str, Any] = dict.fromkeys(field.name for field in fields(MemberContext))
    parts["host"] = SimpleNamespace(role_status=role_status)
    parts["leadership"] = Leadership(lambda: role_status, clock, detector)
    MemberContext(**parts).require_leader()
    assert [node.id for node in detector.awaited(five.rig.map(), now_ms)] == [1, 2, 3, 4, 5]


@pytest.mark.parametrize(("extents", "largest"), [(4, 4 * MIB), (64, MIB)])
def test_flash_and_extents_both_limit_the_largest_block(extents: int, largest: int) -> None:
    stats = {"capacity_bytes": 64 * MIB, "extents": extents}
    assert "durable_block_bytes_max" not in load_of(stats)
    flash = {
        "flash_capacity_bytes": 900 * MIB,
        "flash_durable_capacity_bytes": 400 * MIB,
        "flash_durable_used_bytes": 0,
        "flash_block_bytes_max": 4 * MIB,
    }
    assert load_of(stats | flash)["durable_block_bytes_max"] == largest
