"""Changes the owners of two groups together, so that all loads stay equal and less data moves.

In such a trade, the change to the second group cancels the effect of the first on the nodes' loads.
The earlier passes balance the first N owners for one N at a time. With few racks or hosts, a good
choice for a large N can force extra moves for a small N. A trade considers every N at once.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import permutations
from math import factorial

import numpy as np

from holdfast_kvstore.cluster.cluster_map import HOLE, Int32Array
from holdfast_kvstore.placement._domains import BoolArray, Domains, Int64Array
from holdfast_kvstore.placement._replicas.table import Table, place_loads, was_among

WORTH = 1.02
"""Trades are tried only if more groups would move than this multiple of the necessary minimum."""
OFFERS_MAX = 4_000_000
"""The most alternative owner lists to consider. A cluster with more skips the trades. It needs them
less, because its many nodes give the earlier passes more choice."""
ROUNDS_MAX = 64


@dataclass(frozen=True, slots=True)
class _Offers:
    """The alternative owner lists of all groups, sorted by effect on the loads and then by cost.

    Each pair of node and index has a random 64-bit number, and a list's hash is their sum modulo
    2**64. An offer's effect is the change of that hash, so two offers that cancel out add up to 0.
    """

    effects: Int64Array
    costs: Int64Array
    """Each offer's data movement: the extra new owners among the first N, summed over all N."""
    groups: Int64Array
    rows: Int32Array


def trade(table: Table) -> None:
    """Changes pairs of rows while that reduces the number of new owners. Loads do not change."""
    if table.before is None or not _is_worth_it(table, table.before):
        return
    width = table.domains.width
    if len(table.rows) * table.domains.node_count * width * factorial(width) > OFFERS_MAX:
        return
    for _ in range(ROUNDS_MAX):
        if not _settle(table, _offers(table, table.before)):
            return


def _is_worth_it(table: Table, before: Int32Array) -> bool:
    """Returns whether, for some N, the first N owners change noticeably more than necessary."""
    had = np.cumsum(place_loads(table.domains, before), axis=0)
    least = np.maximum(table.goals - had, 0).sum(axis=1)
    moved = [int(_new(before, table.rows, prefix).sum()) for prefix in range(table.domains.width)]
    return bool((np.array(moved) > least * WORTH + 1).any())


def _new(before: Int32Array, rows: Int32Array, prefix: int) -> Int64Array:
    """Returns int64[groups]: the number of owners that are new among the first prefix + 1."""
    head = rows[:, : prefix + 1]
    new: Int64Array = (~was_among(before[:, : prefix + 1], head) & (head != HOLE)).sum(axis=1)
    return new


def _moved(before: Int32Array, rows: Int32Array) -> Int64Array:
    """Returns int64[groups]: the number of new owners among the first N, summed over every N."""
    moved: Int64Array = np.sum([_new(before, rows, each) for each in range(rows.shape[1])], axis=0)
    return moved


def _offers(table: Table, before: Int32Array) -> _Offers:
    whole = np.flatnonzero((table.rows != HOLE).all(axis=1))
    rows, before = table.rows[whole], before[whole]
    moved = _moved(before, rows)
    shape = (table.domains.width, table.domains.node_count)
    random = np.random.default_rng(shape[1])
    numbers = random.integers(-(2**63), 2**63, shape, dtype=np.int64)
    present = _effect(numbers, rows)
    effects, costs, groups, others = [], [], [], []
    for other, able in _others(table.domains, rows):
        found = other[able]
        effects.append(_effect(numbers, found) - present[able])
        costs.append(_moved(before[able], found) - moved[able])
        groups.append(whole[able])
        others.append(found)
    effect, cost = np.concatenate(effects), np.concatenate(costs)
    order = np.lexsort((cost, effect))
    return _Offers(
        effect[order], cost[order], np.concatenate(groups)[order], np.concatenate(others)[order]
    )


def _effect(numbers: Int64Array, rows: Int32Array) -> Int64Array:
    """Returns int64[groups]: the hash of each row, as a sum that wraps around."""
    effect: Int64Array = np.sum(
        [numbers[place, rows[:, place]] for place in range(rows.shape[1])], axis=0, dtype=np.int64
    )
    return effect


def _others(domains: Domains, rows: Int32Array) -> Iterator[tuple[Int32Array, BoolArray]]:
    """Yields each alternative to `rows`, with a mask of the groups for which it is valid. An
    alternative reorders the owners, replaces one of them, or does both."""
    identity = tuple(range(domains.width))
    for order in permutations(identity):
        ordered = rows[:, list(order)]
        reordered = order != identity
        if reordered:
            yield ordered, _are_valid(domains, ordered)
        for place in range(domains.width):
            for node in range(domains.node_count):
                able = ~(ordered == node).any(axis=1)
                able &= ~domains.conflicts(ordered, place, np.array(node))
                other = ordered.copy()
                other[:, place] = node
                if reordered and domains.order_matters:
                    able &= _are_valid(domains, other)
                yield other, able


def _are_valid(domains: Domains, rows: Int32Array) -> BoolArray:
    valid = np.ones(len(rows), dtype=np.bool_)
    for place in range(1, rows.shape[1]):
        head = rows[:, : place + 1]
        valid &= ~domains.conflicts(head, place, head[:, place].astype(np.int64))
    return valid


def _settle(table: Table, offers: _Offers) -> int:
    """Applies the pairs of offers that leave all loads unchanged and move less data. Each group
    changes at most once. Returns the number of offers applied."""
    effects, first = np.unique(offers.effects, return_index=True)
    behind = np.append(first[1:], len(offers.effects))
    partner = np.minimum(np.searchsorted(effects, -effects), len(effects) - 1)
    gain = offers.costs[first] + offers.costs[first[partner]]
    matched = np.flatnonzero((effects[partner] == -effects) & (effects <= 0) & (gain < 0))
    used = np.zeros(len(table.rows), dtype=np.bool_)
    taken: list[int] = []
    for one in matched[np.argsort(gain[matched], kind="stable")].tolist():
        other = int(partner[one])
        ways = [iter(range(first[each], behind[each])) for each in (one, other)]
        while pair := _cheapest_pair(offers, ways if one != other else ways[:1], used):
            taken += pair
            used[offers.groups[pair]] = True
    table.put_rows(offers.groups[taken], offers.rows[taken])
    return len(taken)


def _cheapest_pair(offers: _Offers, ways: list[Iterator[int]], used: BoolArray) -> list[int]:
    """Takes from each iterator its next offer for a group that has not changed yet. Returns those
    offers if together they move less data, and otherwise []."""
    chosen: list[int] = []
    for way in ways:
        mine = [int(offers.groups[each]) for each in chosen]
        step = next(
            (at for at in way if not used[offers.groups[at]] and offers.groups[at] not in mine),
            None,
        )
        if step is None:
            return []
        chosen.append(step)
    return chosen if offers.costs[chosen].sum() < 0 else []
