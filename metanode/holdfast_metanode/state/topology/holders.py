"""Tracks which nodes hold a moving group's durable blocks.

For a space with N owners the holders are `owners[:N]`, `previous[:N]`, and every node of `previous`
that is not in `owners`. Readers, writers and repair consult them all. Two rules apply for every N:

  1. A node that has been among the first N owners during the move is a holder until it ends.
  2. A node that has just become one of the first N owners is pending: it must copy blocks.

A node's *rank* is the lowest index that it has had among the owners during the move. By rule 1, a
node that left the owners must be somewhere in `previous`. An owner whose index is above its rank
must be in `previous` at its rank or lower. `previous` is no wider than `owners`, so not every
change of a moving group is possible.
"""

from __future__ import annotations

from dataclasses import dataclass

from holdfast_kvstore.cluster.cluster_map import HOLE, ClusterMap
from holdfast_metanode.upgrade.rules import RULES
from holdfast_proto import command_pb2 as records


def keeps_holders(cluster_map: ClusterMap) -> bool:
    """Returns whether the moves of this map follow the rules of this module."""
    return cluster_map.durable and RULES[cluster_map.level].keeps_holders


def promoted(old: list[int], new: list[int]) -> list[int]:
    """Returns the owners in `new` that are absent from `old`, or have a higher index there."""
    return [slot for index, slot in enumerate(new) if slot != HOLE and slot not in old[: index + 1]]


@dataclass(frozen=True, slots=True)
class GroupHolders:
    """One group's rows and its move, if it has one. Nodes are indices into the map's nodes."""

    owners: list[int]
    previous: list[int]
    pending: list[int]
    ranks: dict[int, int]
    """The rank of every node that must stay a holder."""
    is_amended: bool
    """Whether the owners have changed again since the move began."""

    @classmethod
    def of(
        cls, cluster_map: ClusterMap, group: int, move: records.MoveRecord | None
    ) -> GroupHolders:
        move = move or records.MoveRecord()
        owners, previous = cluster_map.owners[group].tolist(), cluster_map.previous[group].tolist()
        recorded = {holder.node: holder.rank for holder in move.holders}
        ranks = {
            slot: recorded.get(cluster_map.nodes[slot].id, index)
            for index, slot in enumerate(previous)
            if slot != HOLE
        }
        for index, slot in enumerate(owners):
            if slot != HOLE:
                ranks[slot] = min(index, ranks.get(slot, index))
        return cls(
            owners,
            previous,
            [s for s in owners if s != HOLE and cluster_map.nodes[s].id in move.pending],
            {slot: rank for slot, rank in ranks.items() if cluster_map.may_hold(slot)},
            is_amended=bool(recorded),
        )

    def pending_after(self, new: list[int]) -> list[int]:
        """Returns the owners that are pending once the owners are `new`.

        If a holder leaves and nobody takes its place, all owners are pending, because that holder
        may have the only copy of a block.
        """
        present = [slot for slot in new if slot != HOLE]
        waiting = {*self.pending, *promoted(self.owners, new)}
        pending = [slot for slot in present if slot in waiting]
        return pending or (present if self.ranks.keys() - set(new) else [])

    def previous_after(self, new: list[int]) -> list[int] | None:
        """Returns the `previous` row for the owners `new`, or None if the holders do not fit."""
        width = len(new)
        limits = {
            slot: rank if slot in new else width - 1
            for slot, rank in self.ranks.items()
            if slot not in new[: rank + 1]
        }
        usual = self._sources()
        row = [s if index <= limits.get(s, -1) else HOLE for index, s in enumerate(usual)]
        if not (self._insert(row, limits) or self._insert(row := [HOLE] * width, limits)):
            return None
        for candidates in (usual, self.owners):
            for index, slot in enumerate(candidates):
                if row[index] == HOLE and slot in self.ranks and slot not in row:
                    row[index] = slot
        return row

    def _sources(self) -> list[int]:
        """Returns, for each owner position, the node that has its blocks now.

        That is the owner or, if the owner is pending, its predecessor. `previous` keeps this order
        where it can, so that a new owner finds its predecessor.
        """
        row: list[int] = []
        for owner, earlier in zip(self.owners, self.previous, strict=True):
            source = earlier if owner in self.pending and earlier != HOLE else owner
            row.append(HOLE if source in row else source)
        return row

    def _insert(self, row: list[int], limits: dict[int, int]) -> bool:
        """Puts each node of `limits` into `row` at its limit or lower. Returns whether all fit.

        It places the nodes with the lowest limits first. For an empty row, this succeeds whenever
        any arrangement does.
        """
        for slot in sorted(limits.keys() - set(row), key=lambda slot: (limits[slot], slot)):
            free = [index for index in range(limits[slot] + 1) if row[index] == HOLE]
            if not free:
                return False
            own = [index for index in free if self.owners[index] == slot]
            row[(own or free)[-1]] = slot
        return True
