"""Redirects groups that are already being rebalanced, and plans moves around full nodes.

A move ends when its pending owners have copied what they lack. A full or lost owner cannot do that.
The previous owners free no space until the move ends, so waiting does not help, and the move needs
other owners.

A stuck move is redirected only to nodes that own less than their share, such as one that was added
or undrained. Every redirect therefore brings the table closer to the planned placement. If the
cluster really lacks capacity, groups stay where they are instead of moving back and forth.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass

import numpy as np

from holdfast_kvstore.cluster.cluster_map import HOLE, ClusterMap, Int32Array, NodeState
from holdfast_kvstore.placement import loads
from holdfast_metanode.state.topology.holders import GroupHolders, promoted
from holdfast_proto import command_pb2 as records


@dataclass(frozen=True, slots=True)
class Pressure:
    """The data nodes that cannot take more durable blocks."""

    full: frozenset[int] = frozenset()
    owners: int = 0
    """How many of a group's owners, counted from the first, store durable blocks."""


class Redirects:
    """Chooses interim owners for groups on their way to `target`, the planned placement. A *row* is
    the list of one group's owners."""

    def __init__(
        self,
        cluster_map: ClusterMap,
        target: Int32Array,
        moves: Mapping[int, records.MoveRecord],
        pressure: Pressure,
    ) -> None:
        self._map = cluster_map
        self._target = target
        self._moves = moves
        self._owners = pressure.owners or cluster_map.width
        nodes = cluster_map.nodes
        self._full = {slot for slot, node in enumerate(nodes) if node.id in pressure.full}
        self._lost = {
            slot
            for slot, node in enumerate(nodes)
            if node.state is NodeState.OUT or not node.takes_durable
        }
        now, planned = (
            loads(table[:, : self._owners], len(nodes))[-1]
            for table in (cluster_map.owners, target)
        )
        self._deficit = {
            slot: int(planned[slot] - now[slot])
            for slot in np.flatnonzero(planned > now).tolist()
            if nodes[slot].state is NodeState.UP
        }
        """By slot, how many groups each node lacks to reach its planned share."""

    def unjammed(self) -> Int32Array:
        """Returns the map's owners, with the groups that wait for a full node redirected."""
        owners = self._map.owners.copy()
        if not (self._full and self._deficit):
            return owners
        groups = {group: self._holders(group) for group in sorted(self._moves)}
        jammed = {group: holders for group, holders in groups.items() if self._blockers(holders)}
        # Redirect first the groups that can go back to a node that still has their blocks.
        for group in sorted(jammed, key=lambda group: not self._returning(jammed[group])):
            holders = jammed[group]
            row = self._first_possible(holders, self._ways_out(holders))
            for slot in set(row[: self._owners]) - set(holders.owners[: self._owners]):
                self._deficit[slot] = self._deficit.get(slot, 0) - 1
            owners[group] = row
        return owners

    def amended(self, group: int) -> list[int]:
        """Returns the owners of a moving group, with lost owners replaced and holes filled. It does
        so only if `previous` still has room for all holders. Other changes wait until the move
        ends."""
        holders = self._holders(group)
        row = self._in_place(holders.owners, self._target[group].tolist(), self._lost)
        if row == holders.owners:
            return row
        # A holder that returns to the owners frees a place in `previous`.
        back = [s for s in holders.previous if s != HOLE and self._map.nodes[s].is_asked]
        staying = [slot for slot in (*holders.owners, *back) if slot not in self._lost]
        restored = self._row([*dict.fromkeys(staying)])
        rows = [row, self._by_rank(holders, row)]
        if self._lost.intersection(holders.owners) and set(restored) - {HOLE, *holders.owners}:
            rows.append(self._by_rank(holders, restored))
        return self._first_possible(holders, iter(rows))

    def around_full_nodes(self, group: int, step: list[int]) -> list[int]:
        """Returns the owners to which a group should start to move. `step` has the planned ones.

        The result follows that plan, except where a full node would get more to store. Lost owners
        are always replaced, and empty places are always filled.
        """
        old = self._map.owners[group].tolist()
        if not self._promotes_full(old, step):
            return step
        row = self._in_place(old, step, set(old))
        return self._in_place(old, step, self._lost) if self._promotes_full(old, row) else row

    def _holders(self, group: int) -> GroupHolders:
        return GroupHolders.of(self._map, group, self._moves.get(group))

    def _blockers(self, holders: GroupHolders) -> list[int]:
        """Returns the pending owners that are full. New owners come first: they lack the most."""
        storing = holders.owners[: self._owners]
        blockers = [slot for slot in holders.pending if slot in self._full and slot in storing]
        return sorted(blockers, key=lambda slot: slot in holders.previous[: self._owners])

    def _takers(self, holders: GroupHolders) -> list[int]:
        """Nodes below their share that could store this group in place of one of its owners."""
        storing = holders.owners[: self._owners]
        return [slot for slot, lack in self._deficit.items() if lack > 0 and slot not in storing]

    def _returning(self, holders: GroupHolders) -> set[int]:
        return set(self._takers(holders)).intersection(holders.previous)

    def _ways_out(self, holders: GroupHolders) -> Iterator[list[int]]:
        """Yields alternative rows for a group that waits for a full node, the best first."""
        reverse = self._reversed(holders)
        if reverse is not None and not self._promotes_full(holders.owners, reverse):
            yield reverse
        takers = [slot for slot in self._takers(holders) if slot not in self._full]
        takers.sort(key=lambda slot: (slot not in holders.previous, -self._deficit[slot]))
        hosts = self._host_count(holders.owners)
        for blocker in self._blockers(holders):
            for taker in takers:
                exchange = {blocker: taker, taker: blocker}
                row = [exchange.get(slot, slot) for slot in holders.owners]
                for way in (row, self._by_rank(holders, row)):
                    if blocker not in way[: self._owners] and self._host_count(way) >= hosts:
                        yield way
        if reverse is not None:
            yield reverse  # A full node that gets its group back may have nothing to copy.

    def _reversed(self, holders: GroupHolders) -> list[int] | None:
        """Returns the owners from before the move, if the nodes that left are below their share. A
        move is reversed at most once, because it would go back and forth if the old and the new
        owners are both full."""
        row = self._row(holders.previous)
        back = set(row[: self._owners]) - set(holders.owners[: self._owners])
        is_whole = row.count(HOLE) <= holders.owners.count(HOLE) and self._lost.isdisjoint(row)
        if holders.is_amended or not (back and is_whole and back <= self._returning(holders)):
            return None
        return row

    def _in_place(self, old: list[int], new: list[int], may_leave: set[int]) -> list[int]:
        """Returns the owners `old`, with the nodes that only `new` has added to them.

        An added node replaces an owner that is in `may_leave` and not in `new`, or is appended if
        there is none. The other owners keep their positions, unless the list gets shorter.
        """
        nodes = self._map.nodes
        entering = [slot for slot in new if slot != HOLE and slot not in old]
        row = [slot for slot in old if slot != HOLE]
        for leaving in [slot for slot in row if slot in may_leave and slot not in new]:
            others = {nodes[slot].failure_host for slot in row if slot not in (HOLE, leaving)}
            entering.sort(key=lambda slot: nodes[slot].failure_host in others)
            row[row.index(leaving)] = entering.pop(0) if entering else HOLE
        row = [slot for slot in row if slot != HOLE]
        missing = len(new) - new.count(HOLE) - len(row)
        return self._row(row + entering[: max(0, missing)])

    def _by_rank(self, holders: GroupHolders, row: list[int]) -> list[int]:
        """Returns `row` in the order that needs the fewest places in `previous`."""
        return self._row(sorted(row, key=lambda slot: holders.ranks.get(slot, len(row))))

    def _first_possible(self, holders: GroupHolders, rows: Iterator[list[int]]) -> list[int]:
        possible = (row for row in rows if holders.previous_after(row) is not None)
        return next(possible, holders.owners)

    def _promotes_full(self, old: list[int], new: list[int]) -> bool:
        return not self._full.isdisjoint(promoted(old, new[: self._owners]))

    def _host_count(self, row: list[int]) -> int:
        return len({self._map.nodes[s].failure_host for s in row[: self._owners] if s != HOLE})

    def _row(self, slots: list[int]) -> list[int]:
        width = self._map.width
        return ([slot for slot in slots if slot != HOLE] + [HOLE] * width)[:width]
