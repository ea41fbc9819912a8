"""Divides a host's cores among its data nodes, and keeps each node near its drive."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Set
from dataclasses import dataclass
from pathlib import Path

import structlog

from holdfast_datanode.config import FlashConfig
from holdfast_datanode.host.topology import Topology
from holdfast_kvstore.runtime.numa import prefer_for_thread

_log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class CoreShare:
    """The cores and the NUMA node on which one data node runs."""

    cores: frozenset[int]
    numa_node: int | None
    """The preferred NUMA node for its memory. None leaves the choice to the kernel."""


def core_share(flash: FlashConfig, allowed: Set[int], topology: Topology) -> CoreShare:
    """Returns a node's part of the `allowed` cores. Nodes get disjoint parts if there are enough.

    The nodes whose drives are on one NUMA node divide its cores. A node whose drive is on no known
    NUMA node, or on one without allowed cores, takes its part of all cores.
    """
    if flash.path not in flash.host_drives:
        return CoreShare(frozenset(allowed), None)
    assert flash.path is not None
    numa_node = topology.numa_node(flash.path)
    near = frozenset() if numa_node is None else topology.cores(numa_node) & allowed
    drives = [it for it in flash.host_drives if not near or topology.numa_node(it) == numa_node]
    cores = topology.in_physical_order(near or allowed)
    position = drives.index(flash.path)
    first, end = (len(cores) * it // len(drives) for it in (position, position + 1))
    return CoreShare(frozenset(cores[first : max(end, first + 1)]), numa_node if near else None)


def take_core_share(flash: FlashConfig, topology: Topology) -> None:
    """Moves this process to its share. Call it before the arena and the node's threads exist."""
    if not flash.host_drives:
        return
    share = core_share(flash, os.sched_getaffinity(0), topology)
    try:
        for thread in Path("/proc/self/task").iterdir():
            with contextlib.suppress(ProcessLookupError):
                os.sched_setaffinity(int(thread.name), share.cores)
        if share.numa_node is not None:
            prefer_for_thread(share.numa_node)
    except OSError as error:
        _log.warning("cannot keep the node on its drive's NUMA node", why=str(error))
    else:
        _log.info("took a share of the host", cores=sorted(share.cores), numa_node=share.numa_node)
