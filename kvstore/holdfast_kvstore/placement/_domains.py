"""The racks and hosts of the nodes that may own groups, and the rules for valid lists of owners.

A group's list of owners, its row, is valid if its first `rack_places` nodes are in distinct racks,
its first `host_places` are on distinct hosts, and all its nodes differ. Those counts are capped by
the number of racks and hosts, so a small cluster falls back to hosts and then to nodes.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

import numpy as np
import numpy.typing as npt

from holdfast_kvstore.cluster.cluster_map import HOLE, Int32Array, Node

Int64Array = npt.NDArray[np.int64]
BoolArray = npt.NDArray[np.bool_]


@dataclass(frozen=True, slots=True)
class Domains:
    """The nodes that own groups, sorted by id. Every array uses that order as its node index."""

    ids: npt.NDArray[np.uint64]
    weights: npt.NDArray[np.float64]
    racks: Int64Array
    hosts: Int64Array
    slots: Int64Array
    """int64[nodes]: index of the node in the list that the caller gave."""
    width: int
    """The owners per group: the requested width, or the number of nodes if that is less."""
    rack_places: int
    host_places: int

    @classmethod
    def of(cls, nodes: Sequence[Node], width: int) -> Domains:
        order = sorted((node.id, slot) for slot, node in enumerate(nodes) if node.owns)
        slots = [slot for _, slot in order]
        racks: dict[str, int] = {}
        hosts: dict[tuple[str, str | int], int] = {}
        for slot in slots:
            node = nodes[slot]
            racks.setdefault(node.rack, len(racks))
            hosts.setdefault(node.failure_host, len(hosts))
        found = [nodes[slot] for slot in slots]
        return cls(
            ids=np.array([node.id for node in found], dtype=np.uint64),
            weights=np.array([node.weight for node in found], dtype=np.float64),
            racks=np.array([racks[node.rack] for node in found], dtype=np.int64),
            hosts=np.array([hosts[node.failure_host] for node in found], dtype=np.int64),
            slots=np.array(slots, dtype=np.int64),
            width=min(width, len(found)),
            rack_places=min(width, len(racks), len(found)),
            host_places=min(width, len(hosts), len(found)),
        )

    @property
    def node_count(self) -> int:
        return len(self.ids)

    @property
    def order_matters(self) -> bool:
        """Whether reordering a group's valid owners can violate the rack or host rules."""
        return 1 < self.rack_places < self.width or 1 < self.host_places < self.width

    @property
    def distinct_places(self) -> list[tuple[Int64Array, int]]:
        """[(rack of each node, `rack_places`), (host of each node, `host_places`)]. The counts say
        how many of a group's first owners must be in distinct racks, and on distinct hosts."""
        return [(self.racks, self.rack_places), (self.hosts, self.host_places)]

    def kind_at(self, place: int) -> Int64Array:
        """Returns each node's failure domain for the owner at index `place`: its rack, its host, or
        the node itself. That owner's domain must differ from those of all earlier owners."""
        if place < self.rack_places:
            return self.racks
        return self.hosts if place < self.host_places else np.arange(self.node_count)

    def are_valid_at(self, rows: Int32Array, places: Iterable[int]) -> BoolArray:
        """Returns bool[n]: whether each row's owners at the indexes `places` have no conflict."""
        valid = np.ones(len(rows), dtype=np.bool_)
        for place in places:
            valid &= ~self.conflicts(rows, place, rows[:, place].astype(np.int64))
        return valid

    def conflicts(self, rows: Int32Array, place: int, nodes: Int64Array) -> BoolArray:
        """Returns bool[n]: whether putting nodes[i] at `place` would make rows[i] invalid.

        The current owner of `place` is ignored. `nodes` is int64[n] or a single node.
        """
        found = np.zeros(len(rows), dtype=np.bool_)
        racks, hosts = self.racks[nodes], self.hosts[nodes]
        for other in range(rows.shape[1]):
            if other == place:
                continue
            theirs = rows[:, other]
            taken = theirs == nodes
            if max(place, other) < self.host_places:
                taken |= self.hosts[theirs] == hosts
            if max(place, other) < self.rack_places:
                taken |= self.racks[theirs] == racks
            found |= taken & (theirs != HOLE)
        return found

    def free_of(self, row: Int32Array, place: int) -> BoolArray:
        """Returns bool[nodes]: which nodes can be the owner at index `place` of this row."""
        free = np.ones(self.node_count, dtype=np.bool_)
        for other, node in enumerate(row.tolist()):
            if other == place or node == HOLE:
                continue
            free[node] = False
            if max(place, other) < self.host_places:
                free &= self.hosts != self.hosts[node]
            if max(place, other) < self.rack_places:
                free &= self.racks != self.racks[node]
        return free

    def is_valid(self, row: list[int]) -> bool:
        """Returns whether one group's owners obey the rack and host rules. `HOLE` is ignored."""
        for kind, places in (*self.distinct_places, (None, len(row))):
            head = [node for node in row[:places] if node != HOLE]
            distinct = set(head) if kind is None else {int(kind[node]) for node in head}
            if len(distinct) < len(head):
                return False
        return True
