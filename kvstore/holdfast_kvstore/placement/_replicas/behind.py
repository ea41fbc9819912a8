"""Tracks the owners beyond the third, so that changes to the first three rarely displace them."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from holdfast_kvstore.cluster.cluster_map import HOLE, Int32Array
from holdfast_kvstore.placement._domains import BoolArray, Domains, Int64Array


@dataclass(frozen=True, slots=True)
class Behind:
    """The current table at its full width."""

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
        for kind, places in self._distinct():
            behind = row[self.settled : places]
            out |= np.isin(kind, kind[behind[behind != HOLE]])
        out[row[row != HOLE]] = False
        return out

    def driven_out_by(self, node: int, groups: Int64Array) -> BoolArray:
        """Returns bool[groups]: the rows in which `node` would displace a later owner."""
        rows = self.rows[groups]
        out = np.zeros(len(groups), dtype=np.bool_)
        for kind, places in self._distinct():
            behind = rows[:, self.settled : places]
            out |= ((kind[behind] == kind[node]) & (behind != HOLE)).any(axis=1)
        out &= ~(rows == node).any(axis=1)
        return out

    def _distinct(self) -> list[tuple[Int64Array, int]]:
        """Returns the nodes' racks and hosts, each with the number of places that must differ."""
        domains = self.domains
        return [(domains.racks, domains.rack_places), (domains.hosts, domains.host_places)]
