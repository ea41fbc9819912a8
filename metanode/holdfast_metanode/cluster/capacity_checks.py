"""Refuses new durable spaces and drains for which the data nodes lack capacity.

Only the leader has the nodes' reports, so it checks before it logs a command. A node that reports
no durable capacity runs an older version, and never causes a refusal.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from dataclasses import replace

import numpy as np

from holdfast_kvstore.cluster.cluster_map import ClusterMap, Int32Array
from holdfast_kvstore.cluster.spaces import SpaceSpec
from holdfast_kvstore.errors import FailedPrecondition, Unavailable
from holdfast_kvstore.placement import loads as group_counts
from holdfast_kvstore.placement import place
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.state.durable_demand import DurableDemand
from holdfast_metanode.state.topology.requirements import placed_on
from holdfast_proto import meta_pb2 as meta

Loads = Mapping[int, meta.NodeLoad]
"""The last reported load of each data node, by id."""

_POLL_S = 0.02
_NODES_NAMED_MAX = 5


async def reported_loads(member: MemberContext) -> dict[int, meta.NodeLoad]:
    """Returns the nodes' loads, after waiting for any first heartbeat that is still missing.

    Raises NotLeader, or Unavailable if one does not arrive within half of a command's deadline.
    """
    deadline_ms = member.clock.monotonic_ms() + member.config.raft.command_deadline_ms // 2
    while True:
        member.require_leader()
        now_ms = member.clock.monotonic_ms()
        with member.machine.view() as view:
            awaited = [n for n in member.detector.awaited(view.map(), now_ms) if n.takes_durable]
        if not awaited:
            return member.detector.loads()
        if now_ms >= deadline_ms:
            raise Unavailable(
                f"node {awaited[0].id} has not reported its durable capacity to the leader yet: "
                "try again in a moment"
            )
        await asyncio.sleep(_POLL_S)


def check_block_fits(cluster_map: ClusterMap, spec: SpaceSpec, loads: Loads) -> None:
    """Raises FailedPrecondition if a node that would own blocks of a new durable space could never
    store one of them."""
    limits = [
        (loads[node.id].durable_block_bytes_max, node.id)
        for node in cluster_map.nodes
        if node.owns and node.takes_durable and node.id in loads
    ]
    too_small = [(limit, node) for limit, node in limits if 0 < limit < spec.chunk_bytes]
    if not too_small:
        return
    limit, node_id = min(too_small)
    stored = f"blocks of {spec.block_bytes} bytes"
    advice = "use smaller blocks"
    if spec.redundancy.is_erasure_coded:
        stored = f"{spec.redundancy} splits its {stored} into chunks of {spec.chunk_bytes} bytes"
        advice += " or more data shards"
    else:
        stored = f"it has {stored}"
    others = f" ({len(too_small)} nodes are too small)" if too_small[1:] else ""
    raise FailedPrecondition(
        f"cannot create durable space {spec.name!r}: {stored}, and node {node_id} can store at "
        f"most {limit} bytes in one piece{others}; {advice}, or raise `flash.size_mib` or "
        "`extent_mib` of the data nodes, which both limit that size",
        chunk_bytes=str(spec.chunk_bytes),
        block_bytes_max=str(limit),
        node=str(node_id),
    )


def place_without(cluster_map: ClusterMap, node_id: int) -> Int32Array:
    """Returns the owners once a node has left. It may take seconds for thousands of nodes."""
    nodes = [replace(n, weight=0) if n.id == node_id else n for n in placed_on(cluster_map)]
    return place(nodes, cluster_map.group_count, cluster_map.width, cluster_map.owners)


def check_rest_fits(
    cluster_map: ClusterMap, demand: DurableDemand, node_id: int, loads: Loads, planned: Int32Array
) -> None:
    """Raises FailedPrecondition if the remaining nodes lack room for the durable data of `node_id`
    and of the nodes that are already draining. `planned` comes from `place_without`."""
    # Nodes do not report their usage per redundancy, so assume the worst case for each node.
    needed: dict[int, int] = {}
    for owners in demand.owner_counts:
        for other, nbytes in _needed_bytes(cluster_map, planned, owners, loads).items():
            needed[other] = max(nbytes, needed.get(other, 0))
    short = [other for other in sorted(needed) if needed[other] > demand.usable_bytes(loads[other])]
    if not short:
        return
    named = [
        f"node {other} would hold {_mib(needed[other])} and can take "
        f"{_mib(demand.usable_bytes(loads[other]))}"
        for other in short[:_NODES_NAMED_MAX]
    ]
    if short[_NODES_NAMED_MAX:]:
        named.append(f"{len(short) - _NODES_NAMED_MAX} more nodes lack capacity")
    wait = ", or try again when rebalancing has finished" if cluster_map.moving_groups else ""
    raise FailedPrecondition(
        f"the durable data does not fit on the data nodes that are left without node {node_id}: "
        f"{'; '.join(named)}. Add a data node or delete durable blocks first{wait}",
        node=str(short[0]),
        needed_bytes=str(needed[short[0]]),
        capacity_bytes=str(loads[short[0]].durable_capacity_bytes),
    )


def _needed_bytes(
    cluster_map: ClusterMap, planned: Int32Array, owners: int, loads: Loads
) -> dict[int, int]:
    """Estimates how many durable bytes each node that gains groups would store under `planned`.

    It assumes that all data has `owners` owners, and that all groups are equal in size. Data that a
    running move has already copied counts twice, which errs on the side of refusing.
    """
    count = len(cluster_map.nodes)
    before = group_counts(cluster_map.owners[:, :owners], count)[-1].tolist()
    after = group_counts(planned[:, :owners], count)[-1].tolist()
    handing_over = set(np.unique(cluster_map.previous).tolist())
    reports = {
        slot: loads[node.id]
        for slot, node in enumerate(cluster_map.nodes)
        if node.id in loads and loads[node.id].durable_capacity_bytes
    }
    holding = [slot for slot in reports if before[slot] or slot in handing_over]
    groups = sum(before[slot] for slot in holding)
    group_bytes = sum(reports[slot].durable_used_bytes for slot in holding) / max(groups, 1)
    return {
        cluster_map.nodes[slot].id: round(
            max(
                after[slot] * group_bytes,
                load.durable_used_bytes + (after[slot] - before[slot]) * group_bytes,
            )
        )
        for slot, load in reports.items()
        if after[slot] > before[slot]
    }


def _mib(nbytes: int) -> str:
    return f"{nbytes / (1 << 20):.1f} MiB"
