"""Lets all data nodes restore the redundancy after one of them has returned with an empty disk.

The planner is shown such a node as out, so its groups spread over the cluster. The node reports its
flash as incomplete until those moves have ended. It then gets its share like a new node.
"""

from __future__ import annotations

import asyncio
from dataclasses import replace
from statistics import fmean

from holdfast_kvstore.cluster.cluster_map import ClusterMap, Node, NodeState
from holdfast_kvstore.errors import FailedPrecondition
from holdfast_metanode.cluster.capacity_checks import Loads, check_rest_fits, place_without
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.state.durable_demand import DurableDemand
from holdfast_metanode.state.recovery import recovery_of
from holdfast_metanode.state.topology import spare

_RETRY_MS = 60_000
"""How long a node rebuilds by itself before the capacity of the others is estimated again."""


class EmptiedNodes:
    """Chooses the nodes whose data the cluster rebuilds elsewhere. Any other rebuilds in place."""

    def __init__(self, member: MemberContext) -> None:
        self._member = member
        self._schemes = spare.Schemes()
        self._relieved: frozenset[int] = frozenset()
        self._refused_at_ms: dict[int, int] = {}
        self._shown: tuple[ClusterMap, frozenset[int], ClusterMap] | None = None
        """The last result with its inputs, because the planner caches by a map's identity."""

    async def planner_map(
        self, map_: ClusterMap, demand: DurableDemand, loads: Loads
    ) -> ClusterMap:
        """Returns the map by which the groups are to be placed."""
        emptied = [it for it in map_.nodes if map_.durable and self._is_emptied(map_, it, loads)]
        relieved = await self._choose(map_, demand, loads, emptied) if emptied else frozenset()
        if relieved or self._relieved:
            self._report(relieved)
        self._relieved = relieved
        if not relieved:
            return map_
        if self._shown is None or self._shown[0] is not map_ or self._shown[1] != relieved:
            out = (replace(n, state=NodeState.OUT) if n.id in relieved else n for n in map_.nodes)
            self._shown = map_, relieved, replace(map_, nodes=tuple(out))
        return self._shown[2]

    def _is_emptied(self, map_: ClusterMap, node: Node, loads: Loads) -> bool:
        if node.state is not NodeState.UP or not node.takes_durable:
            return False
        if node.id in loads:
            return loads[node.id].is_flash_incomplete
        return _has_handed_over(map_, node)  # A new leader has not heard from the node yet.

    async def _choose(
        self, map_: ClusterMap, demand: DurableDemand, loads: Loads, emptied: list[Node]
    ) -> frozenset[int]:
        with self._member.machine.view() as view:
            if not view.rules().recalls_old_disks or recovery_of(view.reader).is_recovering:
                return frozenset()
            schemes = [it for it in self._schemes.of(view) if it.write_quorum]
        if not schemes or any(map(demand.is_full, loads.values())):
            return frozenset()
        away = {it.id for it in (*emptied, *(n for n in map_.nodes if not n.is_asked))}
        rest = {node: load for node, load in loads.items() if node not in away}
        chosen: set[int] = set()
        for node in emptied:
            if not all(spare.is_replaceable(map_, node, chosen, it) for it in schemes):
                continue
            has_begun = node.id in self._relieved or _has_handed_over(map_, node)
            if has_begun or (
                _is_mostly_empty(map_, node, loads[node.id].durable_used_bytes, rest)
                and all(spare.is_readable_without(map_, node, away, it) for it in schemes)
                and await self._fits(map_, demand, rest, node)
            ):
                chosen.add(node.id)
        return frozenset(chosen)

    async def _fits(self, map_: ClusterMap, demand: DurableDemand, rest: Loads, node: Node) -> bool:
        now_ms = self._member.clock.monotonic_ms()
        self._refused_at_ms = {
            n: ms for n, ms in self._refused_at_ms.items() if now_ms < ms + _RETRY_MS
        }
        if node.id in self._refused_at_ms:
            return False
        planned = await asyncio.to_thread(place_without, map_, node.id)
        try:
            check_rest_fits(map_, demand, node.id, rest, planned)
        except FailedPrecondition:
            self._refused_at_ms[node.id] = now_ms
            return False
        return True

    def _report(self, relieved: frozenset[int]) -> None:
        names = ", ".join(f"data node {node}" for node in sorted(relieved))
        found = f"the other nodes are rebuilding the data of the empty disk of {names}"
        advice = "no action is needed, and the disk is filled afterwards"
        self._member.problems.update("rebuild", found, advice, exists=bool(relieved))


def _has_handed_over(map_: ClusterMap, node: Node) -> bool:
    owns = map_.slot_of(node.id) in map_.owning_slots
    return not owns and map_.groups_left_on(node.id).size > 0


def _is_mostly_empty(map_: ClusterMap, node: Node, used_bytes: int, rest: Loads) -> bool:
    """Returns whether the node lacks over half of its share. An old disk image seldom does."""
    peers = [it for it in map_.nodes if it.id in rest and it.weight and it.takes_durable]
    share = fmean([rest[it.id].durable_used_bytes / it.weight for it in peers] or [0]) * node.weight
    return 2 * used_bytes < share
