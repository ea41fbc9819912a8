"""Computes how much flash a change of redundancy may use without starving writers."""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping

from holdfast_kvstore.cluster.cluster_map import ClusterMap
from holdfast_kvstore.cluster.redundancy import Redundancy
from holdfast_kvstore.placement import loads as group_counts
from holdfast_metanode.cluster.context import MemberContext
from holdfast_proto import meta_pb2 as meta

FILL_PERCENT = 90
"""A change of redundancy fills no node's flash beyond this. The rest is kept for writers."""
SHRINKING_FILL_PERCENT = 97
"""The limit for a change that frees flash in the end, which a nearly full cluster may need."""
PAUSED = "it has paused, because the remaining flash of some data node is kept for writers"
"""The start of the problem text for a change that has run out of room."""
_UNLIMITED = 1 << 62
_REPORT_DELAY_MS = 250
"""The longest time that a heartbeat is assumed to spend in transit."""


def room_bytes(
    cluster_map: ClusterMap,
    loads: Mapping[int, meta.NodeLoad],
    redundancy: Redundancy,
    fill_percent: int = FILL_PERCENT,
) -> int:
    """Returns the bytes that can be added across all nodes before one of them reaches its limit.
    Each node receives bytes in proportion to the placement groups that it owns."""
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
    """Counts the bytes that re-encoding has written to flash since the nodes' last heartbeats."""

    def __init__(self, member: MemberContext) -> None:
        self._member = member
        self._steps: deque[tuple[int, int]] = deque()
        """The end time of each copy step, and the bytes that it wrote."""

    def add(self, nbytes: int) -> None:
        self._steps.append((self._member.clock.monotonic_ms(), nbytes))

    def total(self, cluster_map: ClusterMap) -> int:
        heard = (self._member.detector.heard_from(it.id) for it in cluster_map.nodes if it.is_asked)
        oldest_ms = min((it.at_ms for it in heard if it), default=self._member.clock.monotonic_ms())
        while self._steps and self._steps[0][0] < oldest_ms - _REPORT_DELAY_MS:
            self._steps.popleft()
        return sum(nbytes for _, nbytes in self._steps)
