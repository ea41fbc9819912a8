"""Reports the RDMA ports that fail or return while the node runs."""

from __future__ import annotations

from typing import Any

import structlog

from holdfast_kvstore.runtime.jobs import Jobs
from holdfast_native import Node

_LOOK_S = 0.1
_STOP_S = 2.0
_log = structlog.get_logger(__name__)


class RdmaPortWatch:
    """While it is entered, reads the events of the node's devices for the log and the metrics."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._jobs = Jobs()
        self._down: dict[tuple[str], int] = {}
        self._failures = 0

    def __enter__(self) -> RdmaPortWatch:
        if self._node.rdma_devices:
            self._jobs.every("rdma_ports", self._look, _LOOK_S)
        return self

    def __exit__(self, *_: object) -> None:
        self._jobs.stop(_STOP_S)

    def _look(self) -> None:
        for device, number, why in self._node.take_rdma_events():
            port = f"{device}:{number}" if number else device
            # A new dictionary, because a scrape may be reading the old one.
            self._down = {**self._down, (port,): int(why is not None)}
            if why is None:
                _log.info("RDMA port is active again", port=port)
            else:
                self._failures += 1
                _log.error("RDMA port failed", port=port, why=why)

    def metric_values(self) -> dict[str, Any]:
        return {"rdma_port_down": self._down, "rdma_port_failures": self._failures}
