"""Reorders the owners within single groups, where that improves every load that it changes.

An underloaded owner moves forward, and an overloaded one moves back. This continues only while both
nodes get closer to their target loads. A new node therefore takes exactly the surplus of each old
node, and no node gives up a group only to get another one back.
"""

from __future__ import annotations

from dataclasses import dataclass
from itertools import permutations

import numpy as np

from holdfast_kvstore.cluster.cluster_map import HOLE
from holdfast_kvstore.placement._domains import BoolArray, Int64Array
from holdfast_kvstore.placement._replicas.insert import rank_within
from holdfast_kvstore.placement._replicas.table import Table

PASSES_MAX = 32
"""The most rounds for one permutation. Each round retries the groups that the last one skipped."""


@dataclass(frozen=True, slots=True)
class _Exchange:
    """The owner at index `leaves` drops out of the first `prefix` + 1, and `enters` joins them."""

    prefix: int
    leaves: int
    enters: int


@dataclass(frozen=True, slots=True)
class _Bounds:
    """The limits of a pass. A node gives or takes groups only while its load differs from its
    target by more than its slack."""

    giver_slack: Int64Array
    taker_slack: Int64Array
    free_only: bool
    """Whether only reorderings that move no additional data are allowed."""


def reorder_rows(table: Table) -> None:
    """Reorders owners so that overloaded nodes move back and underloaded ones move forward.

    Reorderings that move no additional data come first. The others are made only for nodes whose
    load is off by more than `table.slack`.
    """
    orders = {order: _exchanges(order) for order in permutations(range(table.domains.width))}
    # Try the permutations that change the most first. The last is the identity, so it is skipped.
    ranked = sorted(orders.items(), key=lambda item: -len(item[1]))[:-1]
    slack = table.slack
    none = np.zeros_like(slack)
    for bounds in (
        _Bounds(none, none, free_only=True),
        _Bounds(slack, none, free_only=False),
        _Bounds(none, slack, free_only=False),
    ):
        for order, exchanges in ranked:
            for _ in range(PASSES_MAX):
                if not _reorder(table, order, exchanges, bounds):
                    break


def _exchanges(order: tuple[int, ...]) -> list[_Exchange]:
    """Returns, for each N, which indexes enter and leave the first N under this permutation."""
    found = []
    for prefix in range(len(order) - 1):
        was, now = set(range(prefix + 1)), set(order[: prefix + 1])
        pairs = zip(sorted(was - now), sorted(now - was), strict=True)
        found += [_Exchange(prefix, leaves, enters) for leaves, enters in pairs]
    return found


def _reorder(
    table: Table, order: tuple[int, ...], exchanges: list[_Exchange], bounds: _Bounds
) -> int:
    """Applies the permutation `order` to as many groups as it can, and returns their number."""
    gives = table.spare - bounds.giver_slack
    takes = -table.spare - bounds.taker_slack
    able = (table.rows != HOLE).all(axis=1)
    for each in exchanges:
        able &= gives[each.prefix, table.rows[:, each.leaves]] > 0
        able &= takes[each.prefix, table.rows[:, each.enters]] > 0
    groups = np.flatnonzero(able)
    if bounds.free_only:
        groups = groups[_are_free(table, groups, exchanges)]
    rows = table.rows[groups]
    after = rows[:, list(order)]
    if table.domains.order_matters:
        valid = table.domains.are_valid_at(after, range(table.domains.width))
        groups, rows, after = groups[valid], rows[valid], after[valid]
    chosen = np.ones(len(groups), dtype=np.bool_)
    for each in exchanges:
        giver, taker = rows[:, each.leaves], rows[:, each.enters]
        chosen &= rank_within(giver) < gives[each.prefix, giver]
        chosen &= rank_within(taker) < takes[each.prefix, taker]
    table.put_rows(groups[chosen], after[chosen])
    return int(chosen.sum())


def _are_free(table: Table, groups: Int64Array, exchanges: list[_Exchange]) -> BoolArray:
    """Returns bool[groups]: whether the exchanges move no additional data."""
    free = np.ones(len(groups), dtype=np.bool_)
    for each in exchanges:
        free &= table.is_free_swap(groups, each.leaves, each.enters, each.prefix)
    return free
