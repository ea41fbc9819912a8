"""Checks at startup what the machine offers: memory, file descriptors and RDMA ports."""

from __future__ import annotations

import resource
from collections.abc import Sequence
from ipaddress import ip_address
from pathlib import Path

import structlog

from holdfast_datanode.config import MIB, DataNodeConfig
from holdfast_kvstore.errors import ConfigInvalid, FailedPrecondition
from holdfast_kvstore.runtime.memory_room import (
    CONTROL_GROUPS,
    MEMINFO,
    OWN_CONTROL_GROUPS,
    group_rooms,
    meminfo,
)
from holdfast_native import rdma_ports

_DESCRIPTORS_BESIDE = 256
"""Files, sockets and event descriptors of the daemon itself."""
_log = structlog.get_logger(__name__)
_NO_PORT = "no active port with an address matches rdma.device yet; `holdfast doctor` lists them"


def descriptors_needed(config: DataNodeConfig) -> int:
    """One for each extent, two for each connection (a mapped region each), and the daemon's."""
    extents = config.arena_mib // config.extent_mib
    return extents + 2 * config.serving.connections_max + _DESCRIPTORS_BESIDE


def raise_descriptor_limit(config: DataNodeConfig) -> None:
    """Lets this process open what it needs. Raises ConfigInvalid if the hard limit is lower."""
    needed = descriptors_needed(config)
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if hard != resource.RLIM_INFINITY and hard < needed:
        raise ConfigInvalid(
            f"this node needs {needed} file descriptors (one per extent, two per connection), but "
            f"the limit is {hard}: raise it (ulimit -Hn, LimitNOFILE=), enlarge extent_mib, or "
            "lower serving.connections_max"
        )
    if soft != resource.RLIM_INFINITY and soft < needed:
        resource.setrlimit(resource.RLIMIT_NOFILE, (needed, hard))


def check_memory(
    config: DataNodeConfig,
    memory: Path = MEMINFO,
    groups: Path = CONTROL_GROUPS,
    own_groups: Path = OWN_CONTROL_GROUPS,
) -> None:
    """Raises FailedPrecondition if the arena cannot fit now; the kernel would kill the node later.

    Not ConfigInvalid: right after a restart others may still hold what is free a moment later.
    """
    free_bytes = meminfo(memory).get("MemAvailable")
    if free_bytes is None:
        return
    available_bytes = max(0, min([free_bytes, *group_rooms(groups, own_groups)]))
    if config.arena_bytes > available_bytes:
        whose = "machine" if available_bytes == free_bytes else "process's control group"
        raise FailedPrecondition(
            f"arena_mib is {config.arena_mib}, this {whose} has "
            f"{available_bytes // MIB} MiB available: lower it, or free memory"
        )


def log_rdma_ports(devices: Sequence[tuple[str, str | None]], choice: str, host: str) -> None:
    """Logs which RDMA devices and ports the node can use.

    devices: each with why it could not be opened, if so. choice: `rdma.device`. host: of
    `listen`.
    """
    if not devices:
        return
    address = None if choice else _one_address(host)
    try:
        usable = rdma_ports(choice, address)
    except OSError as error:
        _log.warning("RDMA is unavailable", why=str(error))
        return
    for device, why in sorted(devices):
        ports = [f"{name}:{port}:{index}" for name, port, index, _ in usable if name == device]
        if ports and why is None:
            _log.info("RDMA is available", ports=ports)
        elif why or address is None:
            _log.warning("RDMA is unavailable", device=device, why=why or _NO_PORT)


def _one_address(host: str) -> str | None:
    """Without its IPv6 zone, which GIDs lack; None for a name, and for all addresses."""
    host = host.partition("%")[0]
    try:
        return None if ip_address(host).is_unspecified else host
    except ValueError:
        return None
