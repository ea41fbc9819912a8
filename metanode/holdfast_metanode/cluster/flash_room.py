"""How much flash a change of redundancy may take before writers would suffer."""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping

from holdfast_kvstore.cluster.cluster_map import ClusterMap
from holdfast_kvstore.cluster.redundancy import Redundancy
from holdfast_kvstore.placement import loads as group_counts
from holdfast_metanode.cluster.context import MemberContext
from holdfast_proto import meta_pb2 as meta

FILL_PERCENT = 90
"""A change fills no data node further. The rest is kept for writers."""
SHRINKING_FILL_PERCENT = 97
"""A change that frees flash in the end may be the only way out for a nearly full cluster."""
PAUSED = "it has paused, because the remaining flash of some data node is kept for writers"
"""How the problem of a change that has no room begins."""
_UNLIMITED = 1 << 62
_REPORT_DELAY_MS = 250
"""A heartbeat may have been on its way for this long."""


def room_bytes(
    cluster_map: ClusterMap,
    loads: Mapping[int, meta.NodeLoad],
    redundancy: Redundancy,
    fill_percent: int = FILL_PERCENT,
) -> int:
    """Returns the flash that further chunks may take on all nodes together, until one is at its
    limit. Keys are hashed to groups, so each node gets its share of the groups."""
    owners = cluster_map.owners[:, : redundancy.owners]
    counts = group_counts(owners, len(cluster_map.nodes))[-1].tolist() if cluster_map.nodes else []
    found, total = _UNLIMITED, sum(counts)
    for node, groups in zip(cluster_map.nodes, counts, strict=True):
        load = loads.get(node.id)
        if groups and node.is_asked and load is not None and load.durable_capacity_bytes:
            free = load.durable_capacity_bytes * fill_percent // 100 - load.durable_used_bytes
            found = min(found, max(0, free) * total // groups)
    return found


class UnreportedCopies:
    """Counts the flash that copies have taken since the data nodes' last heartbeats."""

    def __init__(self, member: MemberContext) -> None:
        self._member = member
        self._steps: deque[tuple[int, int]] = deque()
        """When each step ended, and its bytes."""

    def add(self, nbytes: int) -> None:
        """Notes a step that has just ended."""
        self._steps.append((self._member.clock.monotonic_ms(), nbytes))

    def total(self, cluster_map: ClusterMap) -> int:
        """Returns the bytes that some running node may not have reported yet."""
        heard = (self._member.detector.heard_from(it.id) for it in cluster_map.nodes if it.is_asked)
        oldest_ms = min((it.at_ms for it in heard if it), default=self._member.clock.monotonic_ms())
        while self._steps and self._steps[0][0] < oldest_ms - _REPORT_DELAY_MS:
            self._steps.popleft()
        return sum(nbytes for _, nbytes in self._steps)
