"""Decides when placement groups need new owners, and computes the new placement."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

import numpy as np
import numpy.typing as npt

from holdfast_kvstore.cluster.cluster_map import (
    HOLE,
    ClusterMap,
    Int32Array,
    Node,
    NodeState,
    absent,
)
from holdfast_kvstore.placement import place
from holdfast_metanode.controller.redirects import Pressure, Redirects
from holdfast_metanode.state.topology.holders import keeps_holders
from holdfast_metanode.state.topology.requirements import placed_on
from holdfast_proto import command_pb2 as records

_Signature = tuple[object, ...]
_NO_GROUPS: npt.NDArray[np.int64] = np.empty(0, dtype=np.int64)
_NO_PRESSURE = Pressure()
_PARTIAL_PLAN_MS = 1_000
"""The least time between plans while only some of the postponed groups can proceed."""


@dataclass(frozen=True, slots=True)
class Plan:
    """A new table of owners for the placement groups."""

    base_epoch: int
    owners: Int32Array
    """int32[group_count, width]: indices into the nodes of the map of `base_epoch`."""


class PlacementPlanner:
    """Plans the placement once for each set of owning nodes, after joins have settled.

    A node that is down keeps its groups but gains none. If it has no groups, it gets its share once
    it is up. With durable spaces, only nodes that take durable blocks own groups, and owners leave
    a group one by one. A moving group is not reassigned until its owners have caught up, unless one
    of them is lost or full. A full node gains groups only if there is no alternative.
    """

    def __init__(self, settle_ms: int) -> None:
        self._settle_ms = settle_ms
        self._planned: _Signature | None = None
        self._seen: _Signature | None = None
        self._seen_at_ms = 0
        self._signed: tuple[ClusterMap | None, _Signature] = (None, ())
        """The last map and its `_signature`, cached because computing that reads the whole
        table."""
        self._held_back: frozenset[int] = frozenset()
        """Nodes that were down when the last plan would have given them groups."""
        self._postponed = _NO_GROUPS
        """The moving groups that must move again to reach the planned placement."""
        self._due_at_ms = 0
        self._redirected = False
        """Whether the last plan only redirected stuck moves, and left all other changes to the
        next."""

    def is_due(
        self, cluster_map: ClusterMap, now_ms: int, pressure: Pressure = _NO_PRESSURE
    ) -> bool:
        if cluster_map is not self._signed[0]:
            self._signed = (cluster_map, _signature(cluster_map))
        signature = self._signed[1]
        if (signature, pressure) == self._planned and not (
            self._redirected or self._is_back(cluster_map) or self._goes_on(cluster_map, now_ms)
        ):
            return False
        if signature != self._seen:
            self._seen, self._seen_at_ms = signature, now_ms
        self._due_at_ms = now_ms
        return _has_places_to_fill(cluster_map) or now_ms - self._seen_at_ms >= self._settle_ms

    def plan(
        self,
        cluster_map: ClusterMap,
        moves: Mapping[int, records.MoveRecord] | None = None,
        pressure: Pressure = _NO_PRESSURE,
    ) -> Plan | None:
        """Returns the next placement, or None if nothing changes. It can take seconds. `moves`
        holds the records of the map's moving groups."""
        # This call forgets which groups the last plan postponed. If the new plan is refused,
        # planning must therefore run again. So keep `is_due` true until `planned` is called.
        self._planned, self._postponed, self._redirected = None, _NO_GROUPS, False
        taking = _taking(cluster_map)
        if not any(node.owns for node in taking):
            # Keep the old table, because an empty one would make the nodes drop their blocks.
            return None
        owners = _place(cluster_map, taking)
        down = [slot for slot in _slots_down(cluster_map) if taking[slot].owns]
        gaining = _gained(cluster_map.owners, owners, down)
        self._held_back = frozenset(
            cluster_map.nodes[slot].id for slot in down if (owners[gaining] == slot).any()
        )
        if gaining.size:
            alive = [_without_groups(n) if slot in down else n for slot, n in enumerate(taking)]
            instead = _place(cluster_map, alive)
            owners = owners.copy()
            for group in gaining.tolist():
                owners[group] = _row(
                    cluster_map.owners[group].tolist(),
                    owners[group].tolist(),
                    instead[group].tolist(),
                    down,
                )
        if cluster_map.durable:
            owners = self._step(cluster_map, owners, moves or {}, pressure)
        if np.array_equal(owners, cluster_map.owners):
            return None
        return Plan(cluster_map.epoch, owners)

    def _step(
        self,
        cluster_map: ClusterMap,
        target: Int32Array,
        moves: Mapping[int, records.MoveRecord],
        pressure: Pressure,
    ) -> Int32Array:
        """Returns the next table toward `target` that is safe for durable blocks."""
        before = cluster_map.owners
        is_moving = (cluster_map.previous != HOLE).any(axis=1)
        redirects = Redirects(cluster_map, target, moves, pressure)
        owners = one_by_one(cluster_map, target)
        if keeps_holders(cluster_map):
            unjammed = redirects.unjammed()
            self._redirected = not np.array_equal(unjammed, before)
            if self._redirected:
                return unjammed
            for group in np.flatnonzero(is_moving & (target != before).any(axis=1)).tolist():
                owners[group] = redirects.amended(group)
        else:
            waiting = _moving_on(cluster_map, owners)
            owners[waiting] = before[waiting]
        if pressure.full:
            for group in np.flatnonzero(~is_moving & (owners != before).any(axis=1)).tolist():
                owners[group] = redirects.around_full_nodes(group, owners[group].tolist())
        # Postpone every moving group that has not reached `target`, for example because of a full
        # node. It is planned again when its move ends.
        is_moving |= (owners != before).any(axis=1)
        self._postponed = np.flatnonzero(is_moving & (owners != target).any(axis=1))
        return owners

    def planned(self, cluster_map: ClusterMap, pressure: Pressure = _NO_PRESSURE) -> None:
        """Notes that the plan for this map was committed, or that none was needed."""
        self._planned = (_signature(cluster_map), pressure)

    def _is_back(self, cluster_map: ClusterMap) -> bool:
        return any(
            node.state is NodeState.UP and node.id in self._held_back for node in cluster_map.nodes
        )

    def _goes_on(self, cluster_map: ClusterMap, now_ms: int) -> bool:
        """Whether to plan again, because all postponed groups have finished moving, or some have
        and `_PARTIAL_PLAN_MS` has passed."""
        has_moved = (cluster_map.previous[self._postponed] == HOLE).all(axis=1)
        has_waited = now_ms - self._due_at_ms >= _PARTIAL_PLAN_MS
        return bool(has_moved.any() and (has_waited or has_moved.all()))

    def forget(self) -> None:
        """Forgets the last plan, because another leader may have planned since."""
        self._postponed = _NO_GROUPS
        self._planned = self._seen = None
        self._held_back = frozenset()


def _taking(cluster_map: ClusterMap) -> list[Node]:
    """Returns the nodes. Those that lack flash, or are down and own no group, get weight 0."""
    owning = cluster_map.owning_slots
    return [
        node if node.state is not NodeState.DOWN or slot in owning else _without_groups(node)
        for slot, node in enumerate(placed_on(cluster_map))
    ]


def _moving_on(cluster_map: ClusterMap, owners: Int32Array) -> npt.NDArray[np.int64]:
    """Returns the moving groups that `owners` would reassign although they have lost no owner."""
    is_lost = np.array([node.state is NodeState.OUT for node in cluster_map.nodes] + [True])
    moving = (cluster_map.previous != HOLE).any(axis=1)
    differs = (cluster_map.owners != owners).any(axis=1)
    return np.flatnonzero(moving & differs & ~is_lost[cluster_map.owners].any(axis=1))


def _has_places_to_fill(cluster_map: ClusterMap) -> bool:
    """Whether a column of the table is empty although there are enough nodes to fill it."""
    used = int((cluster_map.owners != HOLE).any(axis=0).sum())
    owning = len(cluster_map.owning_slots)
    able = owning or sum(node.owns for node in _taking(cluster_map))
    return used < min(cluster_map.width, able)


def _without_groups(node: Node) -> Node:
    return replace(node, weight=0)


def _slots_down(cluster_map: ClusterMap) -> list[int]:
    return [slot for slot, n in enumerate(cluster_map.nodes) if n.state is NodeState.DOWN]


def _place(cluster_map: ClusterMap, nodes: list[Node]) -> Int32Array:
    # Without current owners, `place` computes all groups at once. With them, it fills the holes one
    # by one.
    current = cluster_map.owners if cluster_map.owning_slots else None
    return place(nodes, cluster_map.group_count, cluster_map.width, current)


def _gained(before: Int32Array, after: Int32Array, slots: list[int]) -> npt.NDArray[np.int64]:
    """Returns the groups that one of `slots` enters, or in which it moves to an earlier index."""
    gained = np.zeros(len(after), dtype=np.bool_)
    for index, column in enumerate(after.T):
        was_ahead = (before[:, : index + 1] == column[:, None]).any(axis=1)
        gained |= np.isin(column, slots) & ~was_ahead
    return np.flatnonzero(gained).astype(np.int64)


def _row(before: list[int], wanted: list[int], instead: list[int], down: list[int]) -> list[int]:
    """Returns a group's new owners. A node that is down may keep its position among the owners, but
    never gets a new one."""
    kept = {place: slot for place, slot in enumerate(before) if slot in down and slot in wanted}
    alive = dict.fromkeys(s for s in (*wanted, *instead) if s != HOLE and s not in down)
    if not alive:
        # All candidates are down. The blocks stay where they are until one of them returns.
        return wanted
    rest = iter(alive)
    row = [kept[place] if place in kept else next(rest, HOLE) for place in range(len(wanted))]
    return sorted(row, key=lambda slot: slot == HOLE)  # Stably move the holes to the end.


def _signature(cluster_map: ClusterMap) -> _Signature:
    owning = tuple(
        (node.id, node.weight, node.host, node.rack) for node in _taking(cluster_map) if node.owns
    )
    return (cluster_map.group_count, cluster_map.width, owning)


def one_by_one(cluster_map: ClusterMap, owners: Int32Array) -> Int32Array:
    """Returns a copy of `owners` in which each group loses at most one node with durable blocks,
    and none at all while a lost owner is being replaced.

    A new owner copies each block's chunk from one node that has left the group. If a block is
    rewritten before that, the new owner receives a chunk from the writer, and copies nothing.
    Another owner may have that same chunk, so the departed node's chunk is missing until it is
    rebuilt. Every redundancy scheme tolerates one such loss at a time, but not several.
    """
    before, owners = cluster_map.owners, owners.copy()
    leaves = absent(before, owners)
    is_lost = np.array([*(node.state is NodeState.OUT for node in cluster_map.nodes), False])
    hands_over = np.array([*(node.takes_durable for node in cluster_map.nodes), False]) & ~is_lost
    later = (leaves & hands_over[before]).sum(axis=1) > ~(leaves & is_lost[before]).any(axis=1)
    # Also change a moving group in place, so that its remaining owners keep their indices.
    # `previous` need not list those, and so has room for a lost owner that still holds blocks.
    later |= leaves.any(axis=1) & (cluster_map.previous != HOLE).any(axis=1)
    for group in np.flatnonzero(later).tolist():
        old, new = before[group].tolist(), owners[group].tolist()
        owners[group] = _step(cluster_map.nodes, old, new, hands_over)
    return owners


def _step(
    nodes: Sequence[Node], old: list[int], new: list[int], hands_over: npt.NDArray[np.bool_]
) -> list[int]:
    """Returns the next row from `old` toward `new`. A new node takes each leaving node's index."""
    entering = [slot for slot in new if slot != HOLE and slot not in old]
    leaving = [index for index, slot in enumerate(old) if slot != HOLE and slot not in new]
    at_once = [index for index in leaving if not hands_over[old[index]]]
    row = list(old)
    for index in at_once or leaving[:1]:
        others = {nodes[slot].failure_host for slot in row if slot not in (HOLE, row[index])}
        # Prefer a node whose host holds no other owner of the group.
        entering.sort(key=lambda slot: nodes[slot].failure_host in others)
        row[index] = entering.pop(0) if entering else HOLE
    return sorted(row, key=lambda slot: slot == HOLE)  # Stably move the holes to the end.
