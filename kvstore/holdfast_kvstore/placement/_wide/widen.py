"""Adds owners beyond the third to each group, up to the number that erasure codes need.

The table's columns are filled one after another. An owner keeps its column. An owner that was
displaced from an earlier column takes a later free one. The remaining holes go to underloaded nodes
by rendezvous score. Exchanges within the column then balance the loads of all columns so far. The
order of owners does not matter to erasure-coded blocks, so data moves only when a node joins a
group.
"""

from __future__ import annotations

import numpy as np

from holdfast_kvstore.cluster.cluster_map import HOLE, Int32Array
from holdfast_kvstore.placement._domains import Domains, Int64Array
from holdfast_kvstore.placement._replicas.insert import rank_within
from holdfast_kvstore.placement._replicas.table import SLACK, place_loads
from holdfast_kvstore.placement._scores import scores
from holdfast_kvstore.placement._shares import group_shares, whole_goals
from holdfast_kvstore.placement._wide.column import Column, exchange_by_chains

_NOT_LACKING_COST = 3
"""The penalty for choosing a node that has enough groups. It is below the cost of a new owner in
`costs_of_all`, so that avoiding a move matters more."""
_CROWDED_COST = 20
"""The penalty for a rack or host that has its share of a group's owners. It outweighs any move."""


def widen(domains: Domains, narrow: Int32Array, before: Int32Array | None) -> Int32Array:
    """Extends the rows of `narrow` to `domains.width` owners.

    `before` is the current table at that width, or None if there is none.
    """
    group_count, settled = narrow.shape
    rows = np.full((group_count, domains.width), HOLE, dtype=np.int32)
    rows[:, :settled] = narrow
    likely = rows.copy()
    if before is not None:
        likely[:, settled:] = before[:, settled:]
    shares = group_shares(domains, group_count)
    goals = whole_goals(domains, shares, np.cumsum(place_loads(domains, likely), axis=0))
    in_use = 0 if before is None else int((before != HOLE).any(axis=0).sum())
    for place in range(settled, domains.width):
        used = place < in_use
        # For an existing column, assume the old table's width, so that widening leaves it as is.
        end = in_use if used else domains.width
        slack = SLACK if used else 0.0
        column = Column.of(domains, place, rows, before, goals[place], shares, slack, end)
        _keep(column)
        _fill(column)
        _balance(column)
    return rows


def _keep(column: Column) -> None:
    """Keeps each group's previous owner in this column, or else uses a displaced earlier owner."""
    if column.before is None:
        return
    for place in (column.place, *range(column.place)):
        groups = np.flatnonzero(column.owners == HOLE)
        nodes = column.before[groups, place]
        groups, nodes = groups[nodes != HOLE], nodes[nodes != HOLE]
        free = column.is_free(groups, nodes.astype(np.int64), spread=False)
        column.put(groups[free], nodes[free])


def _fill(column: Column) -> None:
    for groups in column.pieces(np.flatnonzero(column.owners == HOLE)):
        column.put(groups, _drawn(column, groups))


def _drawn(column: Column, groups: Int64Array) -> Int32Array:
    """Returns the cheapest node for each of `groups`. Ties go to the best rendezvous score,
    weighted by how many groups the node lacks."""
    lacking = np.maximum(-column.spare, 0).astype(np.float64)
    weight = np.maximum(lacking, 1e-3) / column.domains.weights
    nodes = np.arange(column.domains.node_count)
    lots = scores(column.domains, groups[:, None], nodes[None, :]) / weight
    ranks = lots / (1 + lots) + column.costs_of_all(groups)
    ranks[:, lacking == 0] += _NOT_LACKING_COST
    ranks[~column.free_nodes(groups, spread=True)] += _CROWDED_COST
    free = column.free_nodes(groups, spread=False)
    ranks[~free] = np.inf
    found: Int32Array = ranks.argmin(axis=1).astype(np.int32)
    found[~free.any(axis=1)] = HOLE
    return found


def _balance(column: Column) -> None:
    no_slack = np.zeros_like(column.slack)
    for spread in (True, False):
        # Nodes with far too few groups take from all that have too many, and then nodes with far
        # too many give to all that have too few.
        for taker_slack, giver_slack in ((column.slack, no_slack), (no_slack, column.slack)):
            _exchange(column, taker_slack, giver_slack, spread=spread)
            exchange_by_chains(column, taker_slack, giver_slack, spread=spread)


def _exchange(
    column: Column, taker_slack: Int64Array, giver_slack: Int64Array, *, spread: bool
) -> None:
    for taker in np.flatnonzero(column.spare < -taker_slack).tolist():
        spare = column.spare
        gives = np.where(spare > giver_slack, spare, 0)
        wanted = -int(spare[taker])
        groups = np.flatnonzero((column.owners != HOLE) & (gives[column.owners] > 0))
        takers = np.full(len(groups), taker, dtype=np.int64)
        groups = column.by_preference(groups[column.is_free(groups, takers, spread=spread)], taker)
        givers = column.owners[groups]
        chosen = groups[rank_within(givers) < gives[givers]][:wanted]
        column.put(chosen, np.full(len(chosen), taker, dtype=np.int32))
