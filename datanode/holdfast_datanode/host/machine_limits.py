"""Checks at startup what the machine offers: its kernel, memory, descriptors and RDMA ports."""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import dataclass
from ipaddress import ip_address
from pathlib import Path

import structlog

from holdfast_datanode.config import MIB, DataNodeConfig
from holdfast_kvstore.errors import ConfigInvalid, FailedPrecondition
from holdfast_kvstore.runtime.cores import default_reactors, usable_cores
from holdfast_kvstore.runtime.memfd import has_write_seals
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
_DESCRIPTORS_SPARE = 4096
"""Descriptors that the default `connections_max` leaves for handshakes and outgoing connections."""
_REGION_DESCRIPTORS_MAX = 1024
"""The most descriptors for the shared-memory regions of all clients."""
_CONNECTIONS_MIN, _CONNECTIONS_MAX = 1024, 65_536
_CONNECTION_BYTES = 32 << 10
"""The memory that is planned for a connection, including its socket and its TLS session."""
_REACTOR_PAIRS_MIN, _NODE_PAIRS_MAX = 512, 32_768
"""Bounds on queue pairs. Completion queues are preallocated at 10 KiB for each allowed pair."""
_PAIR_BYTES = 512 << 10
_log = structlog.get_logger(__name__)
_NO_PORT = "no active port with an address matches rdma.device yet; `holdfast doctor` lists them"


@dataclass(frozen=True, slots=True)
class ServingLimits:
    """The settings whose defaults follow from the machine."""

    reactors: int
    connections_max: int
    rdma_pairs_max: int


def serving_limits(
    config: DataNodeConfig, descriptors: int, available_bytes: int | None
) -> ServingLimits:
    """Returns the configured limits, or else those that the machine allows.

    `descriptors` is the limit of open files, and `available_bytes` the free memory before the arena
    is allocated, if known. Raises ConfigInvalid if there are too few descriptors.
    """
    serving, nodes = config.serving, max(1, len(config.flash.host_drives))
    spare_bytes = ((available_bytes or 0) - config.arena_bytes) // nodes
    own = config.arena_mib // config.extent_mib + _DESCRIPTORS_BESIDE
    fitting = min(
        descriptors - own - _REGION_DESCRIPTORS_MAX - _DESCRIPTORS_SPARE,
        _CONNECTIONS_MAX if available_bytes is None else spare_bytes // _CONNECTION_BYTES,
        _CONNECTIONS_MAX,
    )
    connections = serving.connections_max or max(_CONNECTIONS_MIN, fitting)
    needed = own + connections + min(connections, _REGION_DESCRIPTORS_MAX)
    if descriptors < needed:
        raise ConfigInvalid(
            f"this node needs {needed} file descriptors for its extents and {connections} "
            f"connections, but the limit is {descriptors}: raise it (ulimit -Hn, LimitNOFILE=), "
            "enlarge extent_mib, or lower serving.connections_max"
        )
    reactors = serving.reactors or default_reactors(usable_cores())
    pairs = min(connections, spare_bytes // 2 // _PAIR_BYTES, _NODE_PAIRS_MAX)
    pairs_max = config.rdma.pairs_max or max(_REACTOR_PAIRS_MIN, pairs // reactors)
    return ServingLimits(reactors, connections, pairs_max)


def check_kernel() -> None:
    """Raises ConfigInvalid if the kernel is too old for the arena. The feature decides, and not the
    release, because distributions backport it."""
    if not has_write_seals():
        raise ConfigInvalid(
            f"Linux {os.uname().release} is too old for a data node, because it lacks "
            "F_SEAL_FUTURE_WRITE: upgrade to Linux 5.10 or newer"
        )


def check_memory(
    config: DataNodeConfig,
    memory: Path = MEMINFO,
    groups: Path = CONTROL_GROUPS,
    own_groups: Path = OWN_CONTROL_GROUPS,
) -> None:
    """Raises FailedPrecondition if the arena exceeds free memory, to avoid an out-of-memory kill.

    The error is not ConfigInvalid, because a retry can succeed: right after a restart, the memory
    may become free a moment later.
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

    `devices` pairs each device with the reason why it could not be opened, if any. `choice` is the
    setting `rdma.device`, and `host` is the host of `listen`.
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
    """Returns an IP address without its IPv6 zone, as in a GID, or None for a name or wildcard."""
    host = host.partition("%")[0]
    try:
        return None if ip_address(host).is_unspecified else host
    except ValueError:
        return None
