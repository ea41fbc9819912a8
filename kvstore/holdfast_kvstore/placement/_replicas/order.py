"""The second phase of balancing: chooses the order of the owners within each group.

A space with N copies uses a group's first N owners, called a prefix, so each prefix needs balanced
loads. Each step swaps two owners of one group: one leaves a prefix, and a later one enters it. The
module `reorder` runs first. The swaps that are then possible form a graph of nodes. A breadth-first
search finds the shortest paths from overloaded to underloaded nodes, which are applied in turn.
"""

from __future__ import annotations

from dataclasses import dataclass
from itertools import chain, product, repeat

import numpy as np
import numpy.typing as npt

from holdfast_kvstore.cluster.cluster_map import HOLE
from holdfast_kvstore.placement._domains import BoolArray, Int64Array
from holdfast_kvstore.placement._replicas.reorder import reorder_rows
from holdfast_kvstore.placement._replicas.table import Table

PHASES_MAX = 10_000
"""The most search rounds when balancing the first N owners. Each applies at least one path."""


@dataclass(frozen=True, slots=True)
class _Edges:
    """The possible swaps of two owners within a group, as parallel arrays.

    The owner in `givers` moves to a later index, and the one in `takers` to an earlier index. Swaps
    later in the arrays are preferred.
    """

    groups: Int64Array
    places: Int64Array
    behind: Int64Array
    givers: npt.NDArray[np.int32]
    takers: npt.NDArray[np.int32]
    free: BoolArray


def balance_order(table: Table) -> None:
    """Reorders owners until each node is among the first w + 1 in goals[w] groups, if possible.

    An existing table is reordered only for nodes whose load is off by more than `table.slack`.
    """
    width = table.domains.width
    if table.before is not None and (np.abs(table.spare) > table.slack)[:-1].any():
        reorder_rows(table)
        # Then balance the first owner, the first two, and so on, never changing earlier owners.
        for prefix in range(width - 1):
            _balance_prefix(table, prefix, [(prefix, b) for b in range(width - 1, prefix, -1)])
    # Failure domains can leave an imbalance. Fix it from the last index to the first, and now let
    # earlier owners change too. The nearest index is preferred, as that disturbs the fewest loads.
    for prefix in range(width - 2, -1, -1):
        if not _balance_prefix(table, prefix, [(p, prefix + 1) for p in range(prefix + 1)]):
            exchange_rows(table, prefix)


def _balance_prefix(table: Table, prefix: int, pairs: list[tuple[int, int]]) -> bool:
    """Balances the loads of the first `prefix` + 1 owners, by swapping owners at the index `pairs`.
    Returns whether it succeeded."""
    slack = table.slack[prefix]
    for _ in range(PHASES_MAX):
        spare = table.spare[prefix]
        high, low = spare > slack, spare < -slack
        if high.any():
            done = _apply_paths(table, prefix, pairs, high, spare < 0)
        elif low.any():
            done = _apply_paths(table, prefix, pairs, spare > 0, low)
        else:
            return True
        if not done:
            return False
    return True


def _edges(table: Table, prefix: int, pairs: list[tuple[int, int]]) -> _Edges:
    rows = table.rows
    groups, frees = [], []
    for place, behind in pairs:
        valid = (rows[:, place] != HOLE) & (rows[:, behind] != HOLE)
        if table.domains.order_matters:
            valid &= _stays_valid(table, place, behind)
        found = np.flatnonzero(valid)
        groups.append(found)
        frees.append(table.is_free_swap(found, place, behind, prefix))
    group = np.concatenate(groups)
    places, behind_of = np.repeat(np.array(pairs), [len(found) for found in groups], axis=0).T
    return _Edges(
        groups=group,
        places=places,
        behind=behind_of,
        givers=rows[group, places],
        takers=rows[group, behind_of],
        free=np.concatenate(frees),
    )


def _stays_valid(table: Table, first: int, second: int) -> BoolArray:
    """Returns bool[groups]: whether each row stays valid if the owners at two indexes swap."""
    swapped = table.rows.copy()
    swapped[:, [first, second]] = swapped[:, [second, first]]
    return table.domains.are_valid_at(swapped, (first, second))


def _apply_paths(
    table: Table,
    prefix: int,
    pairs: list[tuple[int, int]],
    sources: BoolArray,
    sinks: BoolArray,
) -> int:
    """Applies the cheapest chains of swaps that pass a group from `sources` nodes to `sinks`. No
    two chains share a first or last node. Returns the number of chains."""
    edges = _edges(table, prefix, pairs)
    parents = np.full(len(sources), -1, dtype=np.int64)
    seen = sources.copy()
    # Follow the swaps that move no data as far as they lead, before trying one that does.
    for free_only in chain.from_iterable(repeat((True, False))):
        frontier = seen
        grown = False
        while frontier.any():
            able = frontier[edges.givers] & ~seen[edges.takers]
            reached = np.flatnonzero(able & edges.free if free_only else able)
            # If several swaps reach a node, the last is recorded, which is the preferred one.
            parents[edges.takers[reached]] = reached
            frontier = np.zeros_like(seen)
            frontier[edges.takers[reached]] = True
            seen |= frontier
            grown |= len(reached) > 0
            ends = np.flatnonzero(frontier & sinks)
            if len(ends):
                return _apply(table, edges, parents, ends)
            if not free_only:
                break
        if not free_only and not grown:
            break
    return 0


def _apply(table: Table, edges: _Edges, parents: Int64Array, ends: Int64Array) -> int:
    """Applies the chain of swaps that leads to each of `ends`, at most one per starting node."""
    used: set[int] = set()
    for end in ends.tolist():
        path = []
        node = end
        while parents[node] >= 0:
            edge = int(parents[node])
            path.append(edge)
            node = int(edges.givers[edge])
        if node in used:
            continue
        used.add(node)
        for edge in path:
            table.swap(int(edges.groups[edge]), int(edges.places[edge]), int(edges.behind[edge]))
    return len(used)


def exchange_rows(table: Table, prefix: int) -> None:
    """Balances the first `prefix` + 1 owners by exchanging two nodes between two groups.

    An overloaded node among those owners in one group trades positions with an underloaded node at
    a later index in another group. Each node keeps its total number of groups.

    This is needed when reordering within groups is not enough. With two racks and three owners,
    most groups have a single owner in one rack, and that owner must be among the first two.
    Reordering cannot move it back.
    """
    width = table.domains.width
    slack = table.slack[prefix]
    spare = table.spare[prefix]
    off = np.abs(spare) > slack
    for giver in np.flatnonzero(spare > 0).tolist():
        for taker in np.flatnonzero((spare < 0) & (off | off[giver])).tolist():
            for place, behind in product(range(prefix, -1, -1), range(prefix + 1, width)):
                now = table.spare[prefix]
                wanted = min(int(now[giver]), -int(now[taker]))
                if wanted <= 0:
                    break
                giving = _rows_free_for(table, giver, place, taker)
                taking = _rows_free_for(table, taker, behind, giver)
                # No group is in both lists, because each list skips groups with both nodes.
                count = min(wanted, len(giving), len(taking))
                table.put(giving[:count], place, taker)
                table.put(taking[:count], behind, giver)


def _rows_free_for(table: Table, owner: int, place: int, other: int) -> Int64Array:
    mine = np.flatnonzero(table.rows[:, place] == owner)
    return mine[~table.domains.conflicts(table.rows[mine], place, np.array(other))]
