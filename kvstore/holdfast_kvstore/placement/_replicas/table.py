"""The table that is being balanced: the owners of each group, and each node's load by index."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from holdfast_kvstore.cluster.cluster_map import HOLE, Int32Array
from holdfast_kvstore.placement._domains import BoolArray, Domains, Int64Array

SLACK = 0.02
"""In an existing table, groups move only if a node's load is off target by more than this share."""


@dataclass(frozen=True, slots=True)
class Behind:
    """The current table at its full width, including the owners beyond the third.

    It lets changes to the first three owners avoid displacing the later ones.
    """

    domains: Domains
    rows: Int32Array
    """int32[groups, width]."""
    settled: int
    """The number of leading owners of each group that are being recomputed."""

    def drives_out(self, group: int) -> BoolArray:
        """Returns bool[nodes]: the non-owners that share a rack or host with a later owner.

        If such a node became one of the first owners, that later owner would have to move too.
        """
        row = self.rows[group]
        out = np.zeros(self.domains.node_count, dtype=np.bool_)
        for kind, places in self.domains.distinct_places:
            behind = row[self.settled : places]
            out |= np.isin(kind, kind[behind[behind != HOLE]])
        out[row[row != HOLE]] = False
        return out

    def driven_out_by(self, node: int, groups: Int64Array) -> BoolArray:
        """Returns bool[groups]: where `node` shares a rack or host with a later owner."""
        rows = self.rows[groups]
        out = np.zeros(len(groups), dtype=np.bool_)
        for kind, places in self.domains.distinct_places:
            behind = rows[:, self.settled : places]
            out |= ((kind[behind] == kind[node]) & (behind != HOLE)).any(axis=1)
        out &= ~(rows == node).any(axis=1)
        return out


class Table:
    """The owners of each group (`rows`), with each node's current and target number of groups.
    Change `rows` only through the methods, which keep the counts up to date."""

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
        """The rows before this run, to tell which owners are new. None for a new table."""
        self.goals = goals
        """int64[width, nodes]: in how many groups a node should be among the first w + 1 owners."""
        self.behind = behind
        """The previous table with the owners beyond the third, or None if there are none."""
        self.place_loads = place_loads(domains, rows)

    @property
    def prefix_loads(self) -> Int64Array:
        """int64[width, nodes]: in how many groups a node is among the first w + 1 owners."""
        return np.cumsum(self.place_loads, axis=0)

    @property
    def spare(self) -> Int64Array:
        """int64[width, nodes]: `prefix_loads` minus `goals`. It is negative if underloaded."""
        return self.prefix_loads - self.goals

    @property
    def set_spare(self) -> Int64Array:
        """int64[nodes]: the groups that a node owns at any index, minus its goal for them."""
        spare: Int64Array = self.place_loads.sum(axis=0) - self.goals[-1]
        return spare

    @property
    def slack(self) -> Int64Array:
        """int64[width, nodes]: the tolerated difference between a node's load and its target."""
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
        """Returns bool[groups]: whether swapping the owners at `leaves` and `enters` causes no
        additional data movement for the first `prefix` + 1 owners."""
        if self.before is None:
            return np.ones(len(groups), dtype=np.bool_)
        was = was_among(self.before[groups, : prefix + 1], self.rows[groups][:, [leaves, enters]])
        free: BoolArray = ~was[:, 0] | was[:, 1]
        return free

    def fresh(self) -> BoolArray:
        """Returns bool[groups, width]: which owners are new. Replacing one moves no more data."""
        if self.before is None:
            return np.ones(self.rows.shape, dtype=np.bool_)
        return ~was_among(self.before, self.rows)


def was_among(before: Int32Array, nodes: Int32Array) -> BoolArray:
    """Returns, for each entry of `nodes` [groups, n], whether it is in its row of `before`."""
    found: BoolArray = (before[:, None, :] == nodes[:, :, None]).any(axis=2)
    return found


def place_loads(domains: Domains, rows: Int32Array) -> Int64Array:
    """Returns int64[width, nodes]: in how many groups each node is the owner at each index."""
    found = [np.bincount(column[column != HOLE], minlength=domains.node_count) for column in rows.T]
    return np.array(found, dtype=np.int64)
