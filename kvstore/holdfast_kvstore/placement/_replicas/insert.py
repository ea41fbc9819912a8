"""Inserts underloaded nodes into groups, so that one move improves the balance at every index.

A node that is inserted at an index displaces the owner there. That owner either takes a later index
and displaces another, or leaves the group. Wherever the new node joins the first N owners, exactly
one node thus drops out of them. An insertion is accepted only if that node is among the first N
owners of too many groups. Otherwise it would need another group back, and data would move twice.
"""

from __future__ import annotations

from dataclasses import dataclass
from itertools import product

import numpy as np

from holdfast_kvstore.cluster.cluster_map import Int32Array
from holdfast_kvstore.placement._domains import Int64Array
from holdfast_kvstore.placement._replicas.table import Table
from holdfast_kvstore.placement._scores import scores

PASSES_MAX = 8
"""The most rounds of insertion for one node. Each retries the groups that the last one skipped."""


@dataclass(frozen=True, slots=True)
class _Variant:
    """One way to insert a node at index `place`. For each later index, `settles` says whether the
    displaced owner takes that index and displaces the owner there."""

    place: int
    settles: tuple[bool, ...]

    def losers(self, rows: Int32Array) -> Int32Array:
        """Returns int32[groups, width - place]: the node that drops out of the first N owners, for
        each N above `place`."""
        bumped = rows[:, self.place]
        found = [bumped]
        for behind, settles in enumerate(self.settles, start=self.place + 1):
            bumped = rows[:, behind] if settles else bumped
            found.append(bumped)
        return np.stack(found, axis=1)

    def applied(self, rows: Int32Array, node: int) -> Int32Array:
        after = rows.copy()
        after[:, self.place] = node
        bumped = rows[:, self.place]
        for behind, settles in enumerate(self.settles, start=self.place + 1):
            if settles:
                after[:, behind] = bumped
                bumped = rows[:, behind]
        return after


def insert_needy(table: Table, slacks: Int64Array) -> None:
    """Inserts underloaded nodes into groups, wherever no data has to move twice.

    `slacks` [width, nodes] is how many groups a displaced node may fall below its target load.
    """
    width = table.domains.width
    variants = [
        _Variant(place, settles)
        for place in range(width)
        for settles in product((False, True), repeat=width - 1 - place)
    ]
    needy = np.flatnonzero(table.set_spare < -table.slack[-1]).tolist()
    if not needy:
        return
    # Compute the candidates once, and then only filter them. An insertion lowers the other nodes'
    # loads, so it never makes another group a candidate.
    every = np.arange(len(table.rows))
    candidates = [_candidates(table, variant, slacks, every) for variant in variants]
    for sparing in (True, False) if table.behind is not None else (False,):
        for node in needy:
            for number, variant in enumerate(variants):
                for _ in range(PASSES_MAX):
                    candidates[number] = _candidates(table, variant, slacks, candidates[number])
                    groups = candidates[number]
                    if sparing and table.behind is not None:
                        groups = groups[~table.behind.driven_out_by(node, groups)]
                    if not _insert(table, variant, slacks, node, groups):
                        break


def _candidates(
    table: Table, variant: _Variant, slacks: Int64Array, groups: Int64Array
) -> Int64Array:
    """Returns those of `groups` in which every displaced node can afford to lose a group."""
    able = np.ones(len(groups), dtype=np.bool_)
    spare = table.spare + slacks
    losers = variant.losers(table.rows[groups])
    for column, prefix in enumerate(range(variant.place, table.domains.width)):
        able &= spare[prefix, losers[:, column]] > 0
    return groups[able]


def _insert(
    table: Table, variant: _Variant, slacks: Int64Array, node: int, groups: Int64Array
) -> int:
    """Inserts `node` into as many of `groups` as it can in one round, and returns the count."""
    wanted = -int(table.spare[variant.place :, node].max())
    if wanted <= 0 or not len(groups):
        return 0
    spare = table.spare + slacks
    rows = table.rows[groups]
    after = variant.applied(rows, node)
    valid = ~table.domains.conflicts(after, variant.place, np.array(node))
    valid &= ~(rows == node).any(axis=1)
    if table.domains.order_matters:
        valid &= table.domains.are_valid_at(after, range(table.domains.width))
    groups, after, losers = groups[valid], after[valid], variant.losers(rows[valid])
    order = np.argsort(scores(table.domains, groups, np.array(node)), kind="stable")
    groups, after, losers = groups[order], after[order], losers[order]
    able = np.ones(len(groups), dtype=np.bool_)
    for column, prefix in enumerate(range(variant.place, table.domains.width)):
        able &= rank_within(losers[:, column]) < spare[prefix, losers[:, column]]
    chosen = np.flatnonzero(able)[:wanted]
    table.put_rows(groups[chosen], after[chosen])
    return len(chosen)


def rank_within(values: Int32Array) -> Int64Array:
    """Returns int64[n]: for each value, the number of equal values that precede it."""
    order = np.argsort(values, kind="stable")
    ordered = values[order]
    starts = np.searchsorted(ordered, ordered, side="left")
    ranks = np.empty(len(values), dtype=np.int64)
    ranks[order] = np.arange(len(values)) - starts
    return ranks
