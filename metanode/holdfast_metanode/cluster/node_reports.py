"""Collects what the data nodes know after a restore, and decides when the cluster can resume.

A node drops data only when a map that it has stored says so. The newest reported map therefore
names the holders of all data, once most nodes of that map have reported and none has a newer one.
"""

from __future__ import annotations

from holdfast_kvstore.cluster.cluster_map import ClusterMap
from holdfast_kvstore.cluster.map_codec import decode_map
from holdfast_proto.recovery_pb2 import NodeKnowledge

_WAIT_FOR_ALL_MS = 10_000
"""This long after the first report, reports from a majority of the nodes are enough."""
_COUNTERS = ("view_version", "generation", "space_last", "tenant_last")


class NodeReports:
    """The nodes' reports, kept in memory. Nodes repeat them until the cluster resumes."""

    def __init__(self) -> None:
        self.clear()

    def clear(self) -> None:
        """Forgets the reports, which say nothing about a later recovery."""
        self.highest = NodeKnowledge()
        """The newest map and pools, and the highest value of each counter."""
        self._map: ClusterMap | None = None
        self._nodes: set[int] = set()
        self._first_at_ms: int | None = None

    def add(self, report: NodeKnowledge, now_ms: int) -> None:
        """Notes one node's report. Raises HoldfastError for a map that cannot be read."""
        if report.map and report.map != self.highest.map:
            reported = decode_map(report.map)
            if self._map is None or reported.epoch > self._map.epoch:
                self._map, self.highest.map = reported, report.map
        if report.view_version > self.highest.view_version:
            del self.highest.pools[:]
            self.highest.pools.extend(report.pools)
        self.highest.dropped_pools[:] = sorted({*self.highest.dropped_pools, *report.dropped_pools})
        for name in _COUNTERS:
            setattr(self.highest, name, max(getattr(self.highest, name), getattr(report, name)))
        self._nodes.add(report.node)
        if self._first_at_ms is None:
            self._first_at_ms = now_ms

    def are_enough(self, restored: ClusterMap, restored_epoch: int, now_ms: int) -> bool:
        """Returns whether the cluster may resume. `restored_epoch` is the epoch in the backup."""
        newest = self._map if self._map and self._map.epoch > restored_epoch else restored
        expected = {node.id for node in newest.nodes if node.may_hold}
        has_waited = self._first_at_ms is not None and now_ms - self._first_at_ms > _WAIT_FOR_ALL_MS
        heard = len(expected & self._nodes)
        return heard == len(expected) or (has_waited and 2 * heard > len(expected))
