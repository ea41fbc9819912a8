"""Searches for chains of exchanges: node A takes a group from B, which takes one from C.

A chain is needed when no row lets an underloaded node replace an overloaded one directly.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto

import numpy as np

from holdfast_kvstore.cluster.cluster_map import HOLE
from holdfast_kvstore.placement._domains import BoolArray, Int64Array
from holdfast_kvstore.placement._replicas.table import Table


@dataclass(frozen=True, slots=True)
class Link:
    """One step of a chain: node `taker` can replace `giver` at index `place` in any of `groups`.

    The links of a chain differ in `groups[0]`, so the chain can always move at least one group.
    """

    groups: Int64Array
    place: int
    taker: int
    giver: int


class Moves(Enum):
    """The owners that an exchange may replace."""

    OF_NEW_OWNERS = auto()
    """Only owners that this run has just assigned. They hold no data yet, so no more data moves."""
    OF_LAST_PLACE = auto()
    """Only the last owner of a group, so that the loads of the earlier indexes do not change. Only
    the first exchange of a chain may move additional data."""
    ANY = auto()


@dataclass(frozen=True, slots=True)
class ChainSearch:
    """Looks for chains in one table."""

    table: Table
    moves: Moves

    def find(self, giving: BoolArray, needy: int, budget: int) -> tuple[list[Link], list[int]]:
        """Returns a chain that passes a group to node `needy`, and the nodes that were visited.

        The chain ends at a node that is set in the mask `giving`, and is empty if none was found.
        The search is breadth first from `needy`, and visits at most `budget` nodes.
        """
        fresh = self.table.fresh()
        link_of: dict[int, Link] = {}
        queue = [needy]
        looked_at: list[int] = []
        for taker in queue:
            if len(looked_at) >= budget:
                break
            looked_at.append(taker)
            used = [link.groups[0] for link in _chain_to(link_of, taker)]
            for link in self._links(fresh, taker, used):
                if link.giver == needy or link.giver in link_of:
                    continue
                link_of[link.giver] = link
                if giving[link.giver]:
                    return _chain_to(link_of, link.giver), looked_at
                queue.append(link.giver)
        return [], looked_at

    def _links(self, fresh: BoolArray, taker: int, used: list[np.int64]) -> list[Link]:
        """Returns every way for `taker` to replace another owner, except in the groups `used`."""
        table = self.table
        last = table.domains.width - 1
        found = []
        for place in [last] if self.moves is Moves.OF_LAST_PLACE else range(last + 1):
            able = table.rows[:, place] != HOLE
            able[used] = False
            if self.moves is Moves.OF_NEW_OWNERS:
                able &= fresh[:, place]
            elif self.moves is Moves.OF_LAST_PLACE and used and table.before is not None:
                able &= fresh[:, place] | (table.before == taker).any(axis=1)
            mine = np.flatnonzero(able)
            free = mine[~table.domains.conflicts(table.rows[mine], place, np.array(taker))]
            order = np.argsort(table.rows[free, place], kind="stable")
            givers, starts = np.unique(table.rows[free[order], place], return_index=True)
            parts = np.split(free[order], starts[1:])
            found += [
                Link(groups, place, taker, giver)
                for giver, groups in zip(givers.tolist(), parts, strict=False)
            ]
        return found

    def apply(self, chain: list[Link], groups_max: int) -> None:
        """Moves up to `groups_max` groups along the chain, or as many as every link allows.

        No group is changed by two links, so one exchange cannot invalidate another.
        """
        used = np.array([link.groups[0] for link in chain])
        chosen = []
        for link in chain:
            further = np.setdiff1d(link.groups, used)[: groups_max - 1]
            used = np.concatenate([used, further])
            chosen.append(np.concatenate([link.groups[:1], further]))
        count = min(len(groups) for groups in chosen)
        for link, groups in zip(chain, chosen, strict=True):
            self.table.put(groups[:count], link.place, link.taker)


def _chain_to(link_of: dict[int, Link], giver: int) -> list[Link]:
    chain: list[Link] = []
    while giver in link_of:
        chain.append(link_of[giver])
        giver = link_of[giver].taker
    return chain
