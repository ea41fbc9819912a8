"""Removes owners that left or that violate a failure domain, and fills the resulting holes.

A hole is a position without an owner. A new owner can take the hole's index, or take another index
while the other owners shift. All these choices move the same number of blocks. The one that is
chosen best balances how often each node is among the first N owners, for every N.
"""

from __future__ import annotations

from itertools import permutations

import numpy as np

from holdfast_kvstore.cluster.cluster_map import HOLE, Int32Array
from holdfast_kvstore.placement._domains import Domains, Int64Array
from holdfast_kvstore.placement._replicas.table import Table
from holdfast_kvstore.placement._scores import scores

REORDERED_MAX = 5_000
"""With more holes than this, each is filled in place, without reordering the group's owners."""
_SET_WEIGHT = 100
_DRIVEN_OUT_WEIGHT = 3


def drop_invalid(domains: Domains, rows: Int32Array) -> None:
    """Removes the later of any two owners that share a failure domain where they must not."""
    for place in range(1, rows.shape[1]):
        head = rows[:, : place + 1]
        clash = domains.conflicts(head, place, head[:, place].astype(np.int64))
        rows[clash & (head[:, place] != HOLE), place] = HOLE


def fill_holes(table: Table) -> None:
    """Assigns an owner to each empty position of the table, if any node is allowed there."""
    holes = np.argwhere(table.rows == HOLE)
    reorder = len(holes) <= REORDERED_MAX
    holes_of_row = np.bincount(holes[:, 0], minlength=len(table.rows))
    for group, place in holes.tolist():
        alone = holes_of_row[group] == 1
        row = _best_row(table, group, place, reorder and alone)
        if row is not None:
            table.put_rows(np.array([group]), row[None, :])


def _best_row(table: Table, group: int, hole: int, reorder: bool) -> Int32Array | None:
    """Returns a group's owners with index `hole` filled at the least cost. None if no node fits.

    The rendezvous score breaks ties. The search stops at the first order of owners that costs 0.
    """
    row = table.rows[group]
    spare = table.spare
    preference = scores(table.domains, np.array(group), np.arange(table.domains.node_count))
    avoided = table.behind.drives_out(group) if table.behind is not None else None
    best: tuple[float, float] | None = None
    found = None
    for order in _orders(len(row), reorder):
        moved = row[list(order)]
        place = order.index(hole)
        if table.domains.order_matters and not table.domains.is_valid(moved.tolist()):
            continue
        free = np.flatnonzero(table.domains.free_of(moved, place))
        if not len(free):
            continue
        cost = _cost(spare, row, moved, place, free)
        if avoided is not None:
            cost += _DRIVEN_OUT_WEIGHT * avoided[free]
        cheapest = free[cost == cost.min()]
        chosen = int(cheapest[preference[cheapest].argmin()])
        rank = (float(cost.min()), float(preference[chosen]))
        if best is None or rank < best:
            best, found = rank, moved.copy()
            found[place] = chosen
        if rank[0] == 0:
            break
    return found


def _orders(width: int, reorder: bool) -> list[tuple[int, ...]]:
    if not reorder:
        return [tuple(range(width))]
    return list(permutations(range(width)))


def _cost(
    spare: Int64Array, row: Int32Array, moved: Int32Array, place: int, free: Int64Array
) -> Int64Array:
    """Returns the cost of putting each of the `free` nodes at index `place` of `moved`.

    `moved` is `row` reordered. For each N, the cost rises if a node joins the first N owners
    without being underloaded, or leaves them without being overloaded. The largest penalty is for a
    new owner that already has enough groups in total.
    """
    cost = np.zeros(len(free), dtype=np.int64)
    for prefix in range(len(row)):
        was = {node for node in row[: prefix + 1].tolist() if node != HOLE}
        now = {node for node in moved[: prefix + 1].tolist() if node != HOLE}
        cost += sum(2 for node in now - was if spare[prefix, node] >= 0)
        cost += sum(2 for node in was - now if spare[prefix, node] <= 0)
        if place <= prefix:
            weight = _SET_WEIGHT if prefix == len(row) - 1 else 2
            cost += weight * (spare[prefix, free] >= 0)
        else:
            # This node should be among the first `prefix` + 1 owners more often, so do not use it
            # at a later index.
            cost += spare[prefix, free] < 0
    return cost
