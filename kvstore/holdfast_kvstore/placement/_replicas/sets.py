"""The first phase of balancing: chooses the set of owners of each group, ignoring their order.

Single owners are replaced in place, so that a group passes from an overloaded node to an
underloaded one; the rendezvous score decides between candidates. Where no direct exchange exists, a
chain of exchanges through other nodes is used. Newly assigned owners are replaced first, because
that moves no data.
"""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from holdfast_kvstore.cluster.cluster_map import HOLE
from holdfast_kvstore.placement._domains import Int64Array
from holdfast_kvstore.placement._replicas.chains import ChainSearch, Moves
from holdfast_kvstore.placement._replicas.insert import rank_within
from holdfast_kvstore.placement._replicas.table import Table
from holdfast_kvstore.placement._scores import scores

CHAIN_CELLS_MAX = 30_000_000
"""The most table entries that one pass examines to find chains. It bounds the running time."""


def balance_sets(table: Table, moves: Moves) -> None:
    """Replaces owners until each node owns about goals[-1] groups, or no exchange is left.

    With `Moves.OF_NEW_OWNERS`, which moves no data, it tries to reach the exact goal. Otherwise it
    tolerates a difference of `table.slack`.
    """
    slack = table.slack[-1]
    if moves is Moves.OF_NEW_OWNERS:
        slack = np.zeros_like(slack)
    no_slack = np.zeros_like(slack)
    # Nodes with far too few groups take from all that have too many, and then nodes with far too
    # many give to all that have too few.
    for taker_slack, giver_slack in ((slack, no_slack), (no_slack, slack)):
        step = _Step(table, moves, taker_slack, giver_slack)
        if moves is not Moves.OF_LAST_PLACE:
            step.take_directly()
        step.take_by_chains()
        if not slack.any():
            break


@dataclass(frozen=True, slots=True)
class _Step:
    """One pass that moves groups from overloaded nodes (givers) to underloaded ones (takers). A
    node takes part only if its load is off by more than its slack."""

    table: Table
    moves: Moves
    taker_slack: Int64Array
    giver_slack: Int64Array

    def takers(self) -> list[int]:
        """Returns the nodes that lack more groups than `taker_slack` tolerates."""
        return np.flatnonzero(self.table.set_spare < -self.taker_slack).tolist()

    def giving(self) -> Int64Array:
        """Returns int64[nodes]: the number of groups that each node should give up."""
        spare = self.table.set_spare
        return np.where(spare > self.giver_slack, spare, 0)

    def take_directly(self) -> None:
        """Replaces overloaded owners by underloaded ones, first where `by_place` allows it."""
        for by_place in (True, False):
            for node in self.takers():
                for place in range(self.table.domains.width):
                    self._take(by_place, place, node)

    def _take(self, by_place: bool, place: int, node: int) -> None:
        """Lets `node` replace overloaded owners at index `place`. With `by_place`, `node` must also
        have too few groups at this index, and the replaced owner too many."""
        table = self.table
        wanted = -int(table.set_spare[node])
        spare = self.giving()
        if by_place:
            here = table.place_loads[place] - np.diff(table.goals, axis=0, prepend=0)[place]
            wanted = min(wanted, -int(here[node]))
            spare = np.minimum(spare, here)
        if wanted <= 0:
            return
        giving = (spare[table.rows[:, place]] > 0) & (table.rows[:, place] != HOLE)
        if self.moves is Moves.OF_NEW_OWNERS:
            giving &= table.fresh()[:, place]
        groups = np.flatnonzero(giving)
        groups = groups[~table.domains.conflicts(table.rows[groups], place, np.array(node))]
        groups = groups[np.argsort(scores(table.domains, groups, np.array(node)), kind="stable")]
        if table.behind is not None:
            out = table.behind.driven_out_by(node, groups)
            groups = groups[np.argsort(out, kind="stable")]
        givers = table.rows[groups, place]
        groups = groups[rank_within(givers) < spare[givers]]
        table.put(groups[:wanted], place, node)

    def take_by_chains(self) -> None:
        search = ChainSearch(self.table, self.moves)
        budget = max(1, CHAIN_CELLS_MAX // self.table.rows.size)
        hopeless: set[int] = set()
        for node in self.takers():
            while budget > 0 and node not in hopeless and self._lacking(node) > 0:
                giving = self.giving()
                chain, looked_at = search.find(giving > 0, node, budget)
                budget -= len(looked_at)
                if not chain:
                    # The search found no giver, so searches from the visited nodes would fail too.
                    hopeless.update(looked_at)
                else:
                    search.apply(chain, min(self._lacking(node), int(giving[chain[0].giver])))

    def _lacking(self, node: int) -> int:
        lacking = -int(self.table.set_spare[node])
        if lacking <= self.taker_slack[node]:
            return 0
        if self.moves is not Moves.OF_LAST_PLACE:
            return lacking
        goals = self.table.goals[:, node]
        here = int(goals[-1] - goals[-2]) if len(goals) > 1 else int(goals[-1])
        return min(lacking, here - int(self.table.place_loads[-1, node]))
