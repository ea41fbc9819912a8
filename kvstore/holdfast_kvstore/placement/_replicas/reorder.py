"""Reorders single rows where the new order improves every prefix that it affects.

An owner that moves forward replaces one that can spare a group in each prefix it enters. Rows are
reordered only while both nodes benefit, so a new node takes from each old node exactly its surplus,
and no node gives up a group only to get another one back.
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
"""The maximum number of rounds for one order. Each takes the rows that earlier ones had to skip."""


@dataclass(frozen=True, slots=True)
class _Exchange:
    """In `prefix`, the owner at place `leaves` makes room for the one at place `enters`."""

    prefix: int
    leaves: int
    enters: int


@dataclass(frozen=True, slots=True)
class _Bounds:
    """The limits of a pass. A node gives or takes only the imbalance beyond its slack."""

    giver_slack: Int64Array
    taker_slack: Int64Array
    free_only: bool
    """Whether only reorderings that move no additional data are allowed."""


def reorder_rows(table: Table) -> None:
    """Reorders rows so that each changed prefix passes a group from a surplus to a deficit.

    Reorderings that move no additional data come first, and then those for nodes beyond their
    slack.
    """
    orders = {order: _exchanges(order) for order in permutations(range(table.domains.width))}
    # Try orders that affect the most prefixes first. The last is the identity, which is skipped.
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
    """Returns the places that enter and leave each prefix when a row is put into `order`."""
    found = []
    for prefix in range(len(order) - 1):
        was, now = set(range(prefix + 1)), set(order[: prefix + 1])
        pairs = zip(sorted(was - now), sorted(now - was), strict=True)
        found += [_Exchange(prefix, leaves, enters) for leaves, enters in pairs]
    return found


def _reorder(
    table: Table, order: tuple[int, ...], exchanges: list[_Exchange], bounds: _Bounds
) -> int:
    """Puts as many rows as it can into `order` in one round, and returns their number."""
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
