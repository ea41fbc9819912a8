"""Signals whether this node has caught up, so that a rolling upgrade can stop the next node."""

from __future__ import annotations

from pathlib import Path

from holdfast_datanode.cluster.trust import Trust
from holdfast_datanode.cluster.view import View
from holdfast_datanode.workers.rebuild import RebuildWorker
from holdfast_kvstore.runtime.jobs import Job

_INTERVAL_S = 0.5


class LagFile(Job):
    """Maintains a file that exists while the node has not caught up, and that gives the reason."""

    name = "lag"

    def __init__(self, path: Path, view: View, trust: Trust, rebuild: RebuildWorker) -> None:
        """Writes the file, which must exist before the ready file does."""
        super().__init__()
        self._path = path
        self._view = view
        self._trust = trust
        self._rebuild = rebuild
        self._show("the node is starting")

    def work(self) -> float:
        if (reason := self._reason()) != self._shown:
            self._show(reason)
        return _INTERVAL_S

    def _reason(self) -> str:
        assignment = self._view.assignment
        if assignment is None or not self._trust.has_lease:
            return "the node has no contact with the metadata leader"
        if not self._trust.is_current:
            return "the node is fetching the durable writes that it missed"
        if assignment.pending:
            return "placement groups of the node are moving"
        if self._rebuild.passed_epoch < self._trust.needed_epoch:
            return "the node is rebuilding its cache blocks, for which its peers must be up"
        # Check the redundancy only until this node first becomes ready. If another node's failure
        # made ready nodes unready, it would block the rollout that is meant to fix that failure.
        is_ready = not self._shown
        return "" if is_ready else self._missing_redundancy()

    def _missing_redundancy(self) -> str:
        """Describes a loss of redundancy that the pods' statuses do not show, or returns "". An
        example is a replaced node whose old id still owns groups."""
        cluster_map, spaces = self._view.map, self._view.spaces
        assert cluster_map is not None, "an assignment comes from a map"
        owners = [cluster_map.nodes[slot] for slot in sorted(cluster_map.owning_slots)]
        own_address = {it.tcp_address for it in cluster_map.nodes if it.id == self._view.node}
        for node in owners:
            is_replaced = node.id != self._view.node and node.tcp_address in own_address
            if is_replaced or not node.is_asked:
                return f"node {node.id} is down and still owns placement groups"
        needed = max((count for *_, count, is_durable in spaces.values() if is_durable), default=0)
        if (found := sum(node.takes_durable for node in owners)) < needed:
            return f"durable data needs {needed} nodes with flash, and {found} have it"
        return ""

    def _show(self, reason: str) -> None:
        if reason:
            self._path.write_text(f"{reason}\n", encoding="utf-8")
        else:
            self._path.unlink(missing_ok=True)
        self._shown = reason
