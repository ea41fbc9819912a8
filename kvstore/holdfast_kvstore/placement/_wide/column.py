"""One column of the placement table: the owner at one index of every group.

It also computes which nodes can replace those owners, and at what cost. The columns beyond the
third are computed from left to right, so the earlier columns are already final.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import pairwise

import numpy as np

from holdfast_kvstore.cluster.cluster_map import HOLE, Int32Array
from holdfast_kvstore.placement._domains import BoolArray, Domains, Int64Array
from holdfast_kvstore.placement._scores import scores
from holdfast_kvstore.placement._shares import FloatArray

_TIGHT = 1e-9
_CELLS_AT_ONCE = 1 << 21
CHAINS_MAX = 512
"""The most chains in one balancing pass, so that it ends even if balance is impossible."""


@dataclass(slots=True)
class Column:
    """The column that is being computed. Its owners change only through `put`."""

    domains: Domains
    place: int
    rows: Int32Array
    """int32[groups, width]: the table. Columns before `place` are final; later ones are empty."""
    before: Int32Array | None
    """The previous rows, or None for a new table."""
    goal: Int64Array
    """int64[nodes]: in how many groups a node should be among the first place + 1 owners."""
    loads: Int64Array
    """int64[nodes]: in how many groups a node is among the first place + 1 owners now."""
    slack: Int64Array
    """int64[nodes]: the tolerated difference between `loads` and `goal`, in groups."""
    limits: list[tuple[Int64Array, Int64Array]]
    """One pair for racks and one for hosts: (the rack or host of each node, the most owners that
    each rack or host should have in one group)."""
    needed: BoolArray
    """bool[nodes]: the nodes whose rack or host must have an owner in every group."""
    urgent: BoolArray
    """bool[groups]: the groups that must take a `needed` node in this column, because the later
    columns are too few for the racks or hosts that they still lack."""

    @classmethod
    def of(
        cls,
        domains: Domains,
        place: int,
        rows: Int32Array,
        before: Int32Array | None,
        goal: Int64Array,
        shares: FloatArray,
        slack: float,
        end: int,
    ) -> Column:
        """Creates the empty column with index `place`, in a table that will have `end` columns.

        `shares` [width, nodes] holds each node's share of the groups.
        """
        settled = rows[:, :place]
        loads = np.bincount(settled[settled != HOLE], minlength=domains.node_count)
        limits = [
            (kind, _most(kind, shares[place], len(rows)))
            for kind, places in domains.distinct_places
            if places <= place
        ]
        needed, lacking = _needed(domains, settled, shares[end - 1], end)
        column = cls(
            domains=domains,
            place=place,
            rows=rows,
            before=before,
            goal=goal,
            loads=loads.astype(np.int64),
            slack=(goal * slack).astype(np.int64),
            limits=limits,
            needed=needed,
            urgent=np.zeros(len(rows), dtype=np.bool_),
        )
        for groups in column.pieces(np.flatnonzero(lacking >= end - place)):
            able = column.free_nodes(groups, spread=False)[:, needed].any(axis=1)
            column.urgent[groups[able]] = True
        return column

    def pieces(self, groups: Int64Array) -> Iterator[Int64Array]:
        """Splits `groups` into batches, to limit the size of arrays of shape [groups, nodes]."""
        at_once = max(1, _CELLS_AT_ONCE // self.domains.node_count)
        for start in range(0, len(groups), at_once):
            yield groups[start : start + at_once]

    @property
    def owners(self) -> Int32Array:
        return self.rows[:, self.place]

    @property
    def spare(self) -> Int64Array:
        """int64[nodes]: each node's load minus its goal. It is negative if underloaded."""
        return self.loads - self.goal

    def put(self, groups: Int64Array, nodes: Int32Array) -> None:
        """Makes nodes[i] the owner of groups[i]. `groups` must not contain duplicates."""
        old = self.rows[groups, self.place]
        np.subtract.at(self.loads, old[old != HOLE], 1)
        np.add.at(self.loads, nodes[nodes != HOLE], 1)
        self.rows[groups, self.place] = nodes

    def free_nodes(self, groups: Int64Array, *, spread: bool) -> BoolArray:
        """Returns bool[groups, nodes]: which nodes can be each group's owner in this column.

        With `spread`, a rack or host that already has its share of a group's owners is excluded.
        """
        settled = self.rows[groups, : self.place]
        distinct = self.domains.kind_at(self.place)
        free: BoolArray = (_present(distinct, settled) == 0)[:, distinct]
        free &= ~self.urgent[groups][:, None] | self.needed
        if spread:
            for kind, most in self.limits:
                free &= (_present(kind, settled) < most)[:, kind]
        return free

    def is_free(self, groups: Int64Array, nodes: Int64Array, *, spread: bool) -> BoolArray:
        """Like `free_nodes`, but returns bool[n] for the pairs of groups[i] and nodes[i]."""
        settled = self.rows[groups, : self.place]
        present = settled != HOLE
        kind = self.domains.kind_at(self.place)
        free: BoolArray = ~((kind[settled] == kind[nodes][:, None]) & present).any(axis=1)
        free &= ~self.urgent[groups] | self.needed[nodes]
        if spread:
            for domain, most in self.limits:
                same = (domain[settled] == domain[nodes][:, None]) & present
                free &= same.sum(axis=1) < most[domain[nodes]]
        return free

    def costs_of_all(self, groups: Int64Array) -> Int64Array:
        """Returns int64[groups, nodes]: the cost of making each node the owner in this column.

        The cost is 0 if the node owned the group in this or an earlier column, and 1 if in a later
        column. It is 4 for a new owner, or 8 if the new owner shares a rack or host with a later
        owner, which would then have to move too.
        """
        shape = (len(groups), self.domains.node_count)
        if self.before is None:
            return np.zeros(shape, dtype=np.int64)
        found = np.full(shape, 4, dtype=np.int64)
        old = self.before[groups]
        for kind, places in self.domains.distinct_places:
            found[(_present(kind, old[:, self.place + 1 : places]) > 0)[:, kind]] = 8
        for cost, nodes in ((1, old[:, self.place + 1 :]), (0, old[:, : self.place + 1])):
            for column in nodes.T:
                known = np.flatnonzero(column != HOLE)
                found[known, column[known]] = cost
        return found

    def costs(self, groups: Int64Array, nodes: Int64Array) -> Int64Array:
        """Returns int64[n]: the cost of nodes[i] in groups[i], as `costs_of_all` defines it."""
        if self.before is None:
            return np.zeros(len(groups), dtype=np.int64)
        old = self.before[groups]
        same = old == nodes[:, None]
        found = np.full(len(groups), 4, dtype=np.int64)
        for kind, places in self.domains.distinct_places:
            behind = old[:, self.place + 1 : places]
            clash = (kind[behind] == kind[nodes][:, None]) & (behind != HOLE)
            found[clash.any(axis=1)] = 8
        found[same.any(axis=1)] = 1
        found[same[:, : self.place + 1].any(axis=1)] = 0
        return found

    def by_preference(self, groups: Int64Array, node: int) -> Int64Array:
        """Sorts `groups` by how cheaply `node` can take them over from their owners."""
        costs = self.costs(groups, np.full(len(groups), node, dtype=np.int64))
        costs -= self.costs(groups, self.owners[groups].astype(np.int64))
        order = np.lexsort((scores(self.domains, groups, np.array(node)), costs))
        return groups[order]


def _most(kind: Int64Array, share: FloatArray, group_count: int) -> Int64Array:
    """Returns the most owners that each rack or host needs in one group, with an even spread."""
    totals = np.bincount(kind, share, int(kind.max()) + 1) / group_count
    most: Int64Array = np.ceil(totals - _TIGHT).astype(np.int64)
    return most


def _present(kind: Int64Array, rows: Int32Array) -> Int64Array:
    """Returns int64[groups, domains]: each group's number of owners in each failure domain."""
    count = int(kind.max()) + 1
    group, place = np.nonzero(rows != HOLE)
    cells = group * count + kind[rows[group, place]]
    return np.bincount(cells, minlength=len(rows) * count).reshape(len(rows), count)


def _needed(
    domains: Domains, settled: Int32Array, share: FloatArray, end: int
) -> tuple[BoolArray, Int64Array]:
    """Returns a mask of the nodes whose failure domain must have an owner in every group, and for
    each group the number of such domains that it still lacks."""
    kind = domains.kind_at(end - 1)
    needed = np.bincount(kind, share) / len(settled) > 1 - _TIGHT
    # A row has at most one owner in each domain, so counting owners counts domains.
    present = (needed[kind[settled]] & (settled != HOLE)).sum(axis=1)
    return needed[kind], int(needed.sum()) - present


def exchange_by_chains(
    column: Column, taker_slack: Int64Array, giver_slack: Int64Array, *, spread: bool
) -> None:
    """Moves groups along shortest chains from nodes with too many to nodes with too few.

    Node A takes a group from B, which takes another group from C. A chain is needed when no row
    lets an underloaded node replace an overloaded one directly.
    """
    ways: _Ways | None = None
    for _ in range(CHAINS_MAX):
        spare = column.spare
        takers = np.flatnonzero(spare < -taker_slack).tolist()
        givers = spare > giver_slack
        if not takers or not givers.any():
            return
        ways = ways or _Ways.of(column, spread=spread)
        chain = next((c for taker in takers if (c := ways.shortest(taker, givers))), None)
        if chain is None:
            return
        ways.apply(chain, min(-int(spare[chain[0]]), int(spare[chain[-1]])))


@dataclass(slots=True)
class _Ways:
    """The number of groups that each node could take from each other node."""

    column: Column
    spread: bool
    counts: Int64Array
    """int64[takers, givers]: how many groups one node can take from another. No self-pairs."""

    @classmethod
    def of(cls, column: Column, *, spread: bool) -> _Ways:
        nodes = column.domains.node_count
        ways = cls(column, spread, np.zeros((nodes, nodes), dtype=np.int64))
        for groups in column.pieces(np.flatnonzero(column.owners != HOLE)):
            ways._count(groups, 1)
        return ways

    def _count(self, groups: Int64Array, times: int) -> None:
        free = self.column.free_nodes(groups, spread=self.spread)
        np.add.at(self.counts.T, self.column.owners[groups], times * free)

    def shortest(self, taker: int, givers: BoolArray) -> list[int]:
        """Returns the shortest chain of nodes from `taker` to a giver, or an empty list."""
        parents = {taker: taker}
        frontier = [taker]
        while frontier:
            reached = []
            for node in frontier:
                for giver in np.flatnonzero(self.counts[node]).tolist():
                    if giver in parents:
                        continue
                    parents[giver] = node
                    reached.append(giver)
                    if givers[giver]:
                        return _way_back(parents, giver)
            frontier = reached
        return []

    def apply(self, chain: list[int], wanted: int) -> None:
        """Moves up to `wanted` groups along `chain`, or as many as every step allows."""
        links = list(pairwise(chain))
        count = min(wanted, *(int(self.counts[link]) for link in links))
        for taker, giver in links:
            groups = self._free(np.flatnonzero(self.column.owners == giver), taker)
            chosen = self.column.by_preference(groups, taker)[:count]
            self._count(chosen, -1)
            self.column.put(chosen, np.full(len(chosen), taker, dtype=np.int32))
            self._count(chosen, 1)

    def _free(self, groups: Int64Array, node: int) -> Int64Array:
        nodes = np.full(len(groups), node, dtype=np.int64)
        return groups[self.column.is_free(groups, nodes, spread=self.spread)]


def _way_back(parents: dict[int, int], end: int) -> list[int]:
    chain = [end]
    while parents[chain[-1]] != chain[-1]:
        chain.append(parents[chain[-1]])
    return chain[::-1]
