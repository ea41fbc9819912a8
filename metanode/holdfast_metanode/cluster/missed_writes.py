"""Counts the acknowledged writes that data nodes have missed while they were up.

The writer reports such a write to a node that has stored it. That node informs the leader, and the
leader informs the node that lacks the write. A change of leader loses the counts, so each node runs
a repair once in every term.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Container, Mapping

from holdfast_proto.meta_pb2 import MissedWrites


class MissedWriteCounts:
    """The leader's counts in its present term."""

    def __init__(self) -> None:
        self._term = 0
        self._missed, self._repaired = Counter[int](), Counter[int]()

    def note_heartbeat(
        self,
        term: int,
        node_id: int,
        repaired: MissedWrites,
        reported: Mapping[int, int],
        nodes: Container[int],
    ) -> MissedWrites:
        """Adds a heartbeat's counts, and returns how many writes the sending node has missed."""
        if term != self._term:
            self._term, self._missed, self._repaired = term, Counter(), Counter()
        self._missed.update({node: count for node, count in reported.items() if node in nodes})
        if repaired.term == term:
            self._repaired[node_id] = repaired.count
        return MissedWrites(term=term, count=self._missed[node_id])

    def unrepaired(self, term: int, node_id: int) -> int:
        """Returns how many writes a node may still lack."""
        return max(0, self._missed[node_id] - self._repaired[node_id]) if term == self._term else 0
