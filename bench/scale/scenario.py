"""Builds a cluster, adds a node, loses another, and reports what each step costs."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import asdict, dataclass
from functools import partial
from typing import Any

import numpy as np

from holdfast_datanode.config import WorkersConfig
from holdfast_datanode.workers.rebuild import ASSURED_MIB_PER_S
from holdfast_kvstore.cluster.cluster_map import ClusterMap, absent
from holdfast_kvstore.cluster.redundancy import Redundancy
from holdfast_kvstore.placement import imbalance, shares
from holdfast_metanode.state.topology.moving import groups_to_move
from holdfast_proto import command_pb2 as records
from holdfast_proto import meta_pb2 as meta
from tests.support.metanode.simulated_cluster import (
    REDUNDANCY,
    SimulatedCluster,
    node_fields,
    timed,
)

NODE_BYTES = 100 * 10**12
_TENANTS_PER_VOLUME = 10
_PLANS_MAX = 20
_MIB, _HOUR_S = 1 << 20, 3600


@dataclass(frozen=True, slots=True)
class _Rebalance:
    received: np.ndarray[Any, Any]
    """By node: the groups that it entered."""
    figures: dict[str, float]


def simulate(nodes: int, tenants: int) -> dict[str, dict[str, float]]:
    """Returns the figures of each step. Times are CPU time, except for the calculated hours."""
    cluster = SimulatedCluster(nodes)
    for number in range(tenants):
        cluster.add_tenant(f"tenant-{number}", with_volume=number % _TENANTS_PER_VOLUME == 0)
    plan_s = cluster.place() or 0.0
    with cluster.machine.view() as view:
        spaces = view.counters().space_last
    report: dict[str, dict[str, float]] = {
        "new cluster": {
            "nodes": nodes,
            "tenants": tenants,
            "spaces": spaces,
            "groups": cluster.map.group_count,
            "plan_s": plan_s,
            **_balance(cluster.map),
        }
    }

    def publish(change: str) -> None:
        update = cluster.publish()
        report[f"update: {change}"] = asdict(update) | {"fan_out_bytes": update.node_bytes * nodes}

    publish("whole state")
    cluster.add_tenant("late", with_volume=False)
    publish("new tenant and space")
    report["join"] = _join(cluster, publish)
    report["loss"] = _loss(cluster, publish)
    return report


def _join(cluster: SimulatedCluster, publish: Callable[[str], None]) -> dict[str, float]:
    join = records.JoinNode(**node_fields(len(cluster.map.nodes) + 1))
    _set_state(cluster, cluster.run(join_node=join).node.id, meta.NODE_STATE_UP)
    publish("node joined")
    joined = cluster.map
    minimum = shares(joined.nodes, *joined.owners.shape)[-1, -1]
    rebalance = _rebalance(cluster, lambda change: publish(f"{change} after the join"))
    moved_bytes = rebalance.received.max() / minimum * NODE_BYTES
    return rebalance.figures | {
        "moved_vs_minimum": rebalance.received.sum() / minimum,
        "fill_hours": moved_bytes / (WorkersConfig().move_mib_per_s * _MIB) / _HOUR_S,
    }


def _loss(cluster: SimulatedCluster, publish: Callable[[str], None]) -> dict[str, float]:
    lost = cluster.map.nodes[1].id
    groups = len(cluster.map.groups_of(lost))
    cluster.publish()
    _set_state(cluster, lost, meta.NODE_STATE_DOWN)
    publish("node down")
    _set_state(cluster, lost, meta.NODE_STATE_OUT)
    rebalance = _rebalance(cluster, lambda change: publish(f"{change} after the loss"))
    # A new owner reads k chunks for each one that it rebuilds. The busiest finishes last.
    read_bytes = NODE_BYTES / groups * Redundancy.parse(REDUNDANCY).data
    group_hours = read_bytes / (ASSURED_MIB_PER_S * _MIB) / _HOUR_S
    return rebalance.figures | {
        "moved_vs_minimum": rebalance.received.sum() / groups,
        "rebuilding_nodes": np.count_nonzero(rebalance.received),
        "groups_of_busiest": rebalance.received.max(),
        "rebuild_hours": rebalance.received.max() * group_hours,
        "rebuild_in_place_hours": groups * group_hours,
    }


def _rebalance(cluster: SimulatedCluster, publish: Callable[[str], None]) -> _Rebalance:
    """Plans and finishes moves until the planner has nothing left to change."""
    first = cluster.map
    received = np.zeros(len(first.nodes), dtype=np.int64)
    plans_s: list[float] = []
    status_s = commands_s = 0.0
    for _ in range(_PLANS_MAX):
        before = cluster.map
        if (plan_s := cluster.place()) is None:
            break
        owners = cluster.map.owners
        received += np.bincount(owners[absent(owners, before.owners)], minlength=len(received))
        if not plans_s:
            _, status_s = timed(partial(groups_to_move, cluster.map))
            publish("placement")
            cluster.finish_moves(nodes_max=1)
            publish("one move done")
        plans_s.append(plan_s)
        commands_s += timed(cluster.finish_moves)[1]
    else:
        raise RuntimeError(f"the placement has not settled after {_PLANS_MAX} plans")
    figures = {
        "plans": len(plans_s),
        "plan_s": max(plans_s),
        "map_updates": cluster.map.epoch - first.epoch,
        "commands_s": commands_s,
        "status_ms": 1000 * status_s,
    }
    return _Rebalance(received, figures | _balance(cluster.map))


def _balance(cluster_map: ClusterMap) -> dict[str, float]:
    owning = [node.owns for node in cluster_map.nodes]
    loads = cluster_map.loads()[-1][owning]
    return {
        "fullest_vs_mean": loads.max() / loads.mean(),
        "imbalance": imbalance(cluster_map.nodes, cluster_map.owners).max(),
    }


def _set_state(cluster: SimulatedCluster, node: int, state: meta.NodeState.ValueType) -> None:
    cluster.run(set_node_state=records.SetNodeState(node=node, incarnation=1, state=state))
