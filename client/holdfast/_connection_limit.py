"""The warning that a data node has refused this client at its limit on connections."""

from __future__ import annotations

import contextlib
import logging
from threading import Lock

from holdfast_native import Client, NativeError

_LOG = logging.getLogger("holdfast")
_REFUSAL = "no connection slot is free"
"""The start of the message with which a data node refuses a connection at its limit."""


class ConnectionLimitWarning:
    """Warns once per client that a data node has no free connection slot. A client that one node
    refuses is often refused repeatedly by hundreds of nodes. Thread-safe."""

    def __init__(self, native: Client) -> None:
        self._native = native
        self._failures_seen = 0
        self._warned = Lock()
        """Acquired by the thread that logs the warning, and never released."""

    def check(self) -> None:
        """Warns if a connection has failed since the last check because a node is full."""
        if self._warned.locked():
            return
        with contextlib.suppress(NativeError):  # The client may be closing.
            failures = dict(self._native.stats())["lanes_failed"]
            if failures == self._failures_seen:
                return
            self._failures_seen = failures
            full = (it for it in self._native.node_stats() if _REFUSAL in str(it["last_error"]))
            if (node := next(full, None)) and self._warned.acquire(blocking=False):
                _LOG.warning(
                    "data node %s at %s has refused a connection (%s). Without one, this client "
                    "cannot reach the node's blocks, and keeps trying. Raise the node's limit of "
                    "open files or serving.connections_max, or lower connections_per_node. This "
                    "is logged once: Cluster.node_errors() and `holdfast doctor` show all nodes",
                    node["node"],
                    node["tcp_address"],
                    node["last_error"],
                )
