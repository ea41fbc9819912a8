"""What a data node says of its RDMA devices when it starts."""

from __future__ import annotations

from collections.abc import Sequence

import structlog

from holdfast_native import rdma_ports

_log = structlog.get_logger(__name__)
_NO_PORT = "no active port with an address fits rdma.device so far; `holdfast doctor` lists them"


def log_rdma_ports(devices: Sequence[tuple[str, str | None]], choice: str) -> None:
    """devices: each with why it could not be opened, if so. choice: `rdma.device`."""
    usable = rdma_ports(choice) if devices else []
    for device, why in sorted(devices):
        ports = [f"{name}:{port}:{index}" for name, port, index, _ in usable if name == device]
        if ports and why is None:
            _log.info("payload may move by RDMA", ports=ports)
        else:
            _log.warning("payload does not move by RDMA", device=device, why=why or _NO_PORT)
