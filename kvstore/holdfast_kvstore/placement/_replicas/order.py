"""The second phase of balancing: chooses the order of the owners within each row.

The sets of owners are fixed, so each step swaps two owners of one row: one leaves a prefix and a
later one enters it. Reorderings that improve every prefix they affect come first (`reorder`). The
remaining swaps form a graph of nodes. A breadth-first search finds the shortest paths from
overloaded to underloaded nodes, and they are applied until none is left.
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
"""The most rounds of search for one prefix. Each round applies at least one path."""


@dataclass(frozen=True, slots=True)
class _Edges:
    """The possible swaps, as parallel arrays. The giver leaves the prefix and the taker enters.

    Later entries are preferred.
    """

    groups: Int64Array
    places: Int64Array
    behind: Int64Array
    givers: npt.NDArray[np.int32]
    takers: npt.NDArray[np.int32]
    free: BoolArray


def balance_order(table: Table) -> None:
    """Reorders rows until each node has goals[w] groups among the first w + 1, where possible.

    A table that is in use is only reordered where a node is off by more than its slack.
    """
    width = table.domains.width
    if table.before is not None and (np.abs(table.spare) > table.slack)[:-1].any():
        reorder_rows(table)
        # Balance the rest from the shortest prefix up, without changing shorter prefixes.
        for prefix in range(width - 1):
            _balance_prefix(table, prefix, [(prefix, b) for b in range(width - 1, prefix, -1)])
    # Failure domains may leave an imbalance, so now allow every swap, from the longest prefix down.
    # A swap with an earlier place disturbs more prefixes, so the nearest is preferred.
    for prefix in range(width - 2, -1, -1):
        if not _balance_prefix(table, prefix, [(p, prefix + 1) for p in range(prefix + 1)]):
            exchange_rows(table, prefix)


def _balance_prefix(table: Table, prefix: int, pairs: list[tuple[int, int]]) -> bool:
    """Swaps the places in `pairs` until the prefix is balanced, and returns whether it is."""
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
    """Returns bool[groups]: whether each row stays valid if these two places are swapped."""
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
    """Applies the cheapest paths of swaps that share no endpoint, and returns their number."""
    edges = _edges(table, prefix, pairs)
    parents = np.full(len(sources), -1, dtype=np.int64)
    seen = sources.copy()
    # Follow free edges as far as they lead before taking an edge that moves data.
    for free_only in chain.from_iterable(repeat((True, False))):
        frontier = seen
        grown = False
        while frontier.any():
            able = frontier[edges.givers] & ~seen[edges.takers]
            reached = np.flatnonzero(able & edges.free if free_only else able)
            # If several edges reach a node, the last one wins.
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
    """Applies the path to each end, unless an earlier path has used its source."""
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
    """Swaps nodes that are overloaded in a prefix with underloaded nodes behind that prefix.

    It is needed when reordering single rows cannot balance the table. With two racks and three
    owners, most rows have a single owner in one of the racks, and that owner must be among the
    first two. How often a node is there then depends on the rows that contain it.

    The two nodes take each other's places in two different rows, so each of them stays in the same
    number of rows.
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
                # A row that holds both nodes conflicts with each, so no row is in both lists.
                count = min(wanted, len(giving), len(taking))
                table.put(giving[:count], place, taker)
                table.put(taking[:count], behind, giver)


def _rows_free_for(table: Table, owner: int, place: int, other: int) -> Int64Array:
    """Returns the rows in which `other` could replace `owner` at `place`."""
    mine = np.flatnonzero(table.rows[:, place] == owner)
    return mine[~table.domains.conflicts(table.rows[mine], place, np.array(other))]
