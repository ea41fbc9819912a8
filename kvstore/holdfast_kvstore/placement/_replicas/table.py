"""The table that is being balanced: the owners of each group, and each node's load by index."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from holdfast_kvstore.cluster.cluster_map import HOLE, Int32Array
from holdfast_kvstore.placement._domains import BoolArray, Domains, Int64Array

SLACK = 0.02
"""The fraction by which a node's load may miss its goal in a live table before groups move."""


@dataclass(frozen=True, slots=True)
class Behind:
    """The current table at its full width, including the owners beyond the third.

    It lets changes to the first three owners avoid displacing the later ones.
    """

    domains: Domains
    rows: Int32Array
    """int32[groups, width]."""
    settled: int
    """The number of leading places that are being recomputed."""

    def drives_out(self, group: int) -> BoolArray:
        """Returns bool[nodes]: the nodes outside the row that share a domain with a later owner.

        Putting such a node in a leading place would displace that owner, which costs another move.
        """
        row = self.rows[group]
        out = np.zeros(self.domains.node_count, dtype=np.bool_)
        for kind, places in self.domains.distinct_places:
            behind = row[self.settled : places]
            out |= np.isin(kind, kind[behind[behind != HOLE]])
        out[row[row != HOLE]] = False
        return out

    def driven_out_by(self, node: int, groups: Int64Array) -> BoolArray:
        """Returns bool[groups]: the rows in which `node` would displace a later owner."""
        rows = self.rows[groups]
        out = np.zeros(len(groups), dtype=np.bool_)
        for kind, places in self.domains.distinct_places:
            behind = rows[:, self.settled : places]
            out |= ((kind[behind] == kind[node]) & (behind != HOLE)).any(axis=1)
        out &= ~(rows == node).any(axis=1)
        return out


class Table:
    """Rows of node indices with running loads and goals. Rows change only through its methods."""

    def __init__(
        self,
        domains: Domains,
        rows: Int32Array,
        before: Int32Array | None,
        goals: Int64Array,
        behind: Behind | None = None,
    ) -> None:
        self.domains = domains
        self.rows = rows
        self.before = before
        """The previous rows, which show what has moved already. None for a new table."""
        self.goals = goals
        """int64[width, nodes]: groups that each node should have among the first w + 1 owners."""
        self.behind = behind
        """The owners beyond these places, or None if there are none."""
        self.place_loads = place_loads(domains, rows)

    @property
    def prefix_loads(self) -> Int64Array:
        """int64[width, nodes]: groups with the node among the first w + 1 owners."""
        return np.cumsum(self.place_loads, axis=0)

    @property
    def spare(self) -> Int64Array:
        """int64[width, nodes]: each node's surplus in each prefix. A deficit is negative."""
        return self.prefix_loads - self.goals

    @property
    def set_spare(self) -> Int64Array:
        """int64[nodes]: each node's surplus over whole rows. A deficit is negative."""
        spare: Int64Array = self.place_loads.sum(axis=0) - self.goals[-1]
        return spare

    @property
    def slack(self) -> Int64Array:
        """int64[width, nodes]: groups by which a node may be off before anything moves for it."""
        part = 0.0 if self.before is None else SLACK
        slack: Int64Array = (self.goals * part).astype(np.int64)
        return slack

    def put(self, groups: Int64Array, place: int, node: int) -> None:
        """Makes `node` the owner at `place` of `groups`, which must not contain duplicates."""
        before = self.rows[groups, place]
        np.subtract.at(self.place_loads[place], before[before != HOLE], 1)
        self.rows[groups, place] = node
        self.place_loads[place, node] += len(groups)

    def put_rows(self, groups: Int64Array, rows: Int32Array) -> None:
        """Replaces the rows of `groups`, which must not contain duplicates."""
        for place in range(self.domains.width):
            old, new = self.rows[groups, place], rows[:, place]
            np.subtract.at(self.place_loads[place], old[old != HOLE], 1)
            np.add.at(self.place_loads[place], new[new != HOLE], 1)
        self.rows[groups] = rows

    def swap(self, group: int, first: int, second: int) -> None:
        a, b = int(self.rows[group, first]), int(self.rows[group, second])
        self.rows[group, first], self.rows[group, second] = b, a
        self.place_loads[first, a] -= 1
        self.place_loads[first, b] += 1
        self.place_loads[second, b] -= 1
        self.place_loads[second, a] += 1

    def is_free_swap(self, groups: Int64Array, leaves: int, enters: int, prefix: int) -> BoolArray:
        """Returns bool[groups]: whether swapping two places moves no more data in `prefix`."""
        if self.before is None:
            return np.ones(len(groups), dtype=np.bool_)
        was = was_among(self.before[groups, : prefix + 1], self.rows[groups][:, [leaves, enters]])
        free: BoolArray = ~was[:, 0] | was[:, 1]
        return free

    def fresh(self) -> BoolArray:
        """Returns bool[groups, width]: the new owners, which can be replaced at no extra cost."""
        if self.before is None:
            return np.ones(self.rows.shape, dtype=np.bool_)
        return ~was_among(self.before, self.rows)


def was_among(before: Int32Array, nodes: Int32Array) -> BoolArray:
    """Returns, for each entry of `nodes` [groups, n], whether it is in its row of `before`."""
    found: BoolArray = (before[:, None, :] == nodes[:, :, None]).any(axis=2)
    return found


def place_loads(domains: Domains, rows: Int32Array) -> Int64Array:
    """Returns int64[width, nodes]: the number of groups that have each node at each place."""
    found = [np.bincount(column[column != HOLE], minlength=domains.node_count) for column in rows.T]
    return np.array(found, dtype=np.int64)
