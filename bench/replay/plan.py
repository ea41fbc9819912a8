"""Sizes of a replay, derived from the trace and the machine."""

from __future__ import annotations

import os
import shutil
import tempfile
from dataclasses import dataclass

from bench.replay.trace import Trace
from holdfast import Timeouts
from holdfast.engines._core.settings import EngineSettings
from holdfast_kvstore.cluster.redundancy import AUTOMATIC, Redundancy

BLOCK_KIB_MAX = 256
ARENAS_BYTES = 1536 << 20
"""The default memory of all arenas together. With the processes, a replay stays under 3 GB."""
DATA_NODES_MIN = 8
AUTOMATIC_AT_MOST = "ec:4+2"
"""On that many nodes, the engines' default takes no more room than this."""
EXTENT_MIB = 16
FLASH_SPARE_MIB = 256


class PlanError(ValueError):
    """The trace does not fit this machine at any block size, or an override is out of range."""


@dataclass(frozen=True)
class Plan:
    """What a replay runs with.

    block_bytes: size of one block.
    engine: the settings of the engine that the replay stands for.
    arena_mib: memory of each data node.
    flash_mib: flash of each data node below it, 0 where the disk has no room for it.
    data_nodes, metadata_nodes: processes.
    requests_in_flight: requests served at once.
    kill: whether a data node and the metadata leader are killed on the way.
    """

    block_bytes: int
    engine: EngineSettings
    arena_mib: int
    flash_mib: int
    data_nodes: int
    metadata_nodes: int
    requests_in_flight: int
    kill: bool

    @property
    def timeouts(self) -> Timeouts:
        """For the calls around the replay, which a busy machine must not fail."""
        wait_s = 30.0
        return Timeouts(get_s=wait_s, put_s=wait_s, metadata_s=wait_s, connect_s=wait_s)


def plan_for(
    trace: Trace,
    *,
    block_kib: int | None,
    arena_mib: int | None,
    kill: bool,
    engine: EngineSettings,
    metadata_nodes: int = 3,
    requests_in_flight: int = 24,
) -> Plan:
    """Returns the plan. By default, blocks are as large as fits in `ARENAS_BYTES`.

    Raises:
        PlanError: not even 1 KiB fits, or an override is out of range.
    """
    is_automatic = engine.redundancy in AUTOMATIC
    redundancy = Redundancy.parse(AUTOMATIC_AT_MOST if is_automatic else engine.redundancy)
    data_nodes = max(DATA_NODES_MIN, redundancy.owners)
    half = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") // 2
    if block_kib is None:
        block_kib = BLOCK_KIB_MAX
        while block_kib > 1 and _arena_mib(trace, block_kib << 10, redundancy, data_nodes) << 20 > (
            min(half, ARENAS_BYTES) // data_nodes
        ):
            block_kib //= 2
    if not 1 <= block_kib <= 16 << 10:
        raise PlanError(f"blocks of {block_kib} KiB: from 1 to {16 << 10} is possible")
    if arena_mib is None:
        arena_mib = _arena_mib(trace, block_kib << 10, redundancy, data_nodes)
        if arena_mib << 20 > half // data_nodes:
            raise PlanError(
                f"{trace.distinct_blocks} blocks of {block_kib} KiB do not fit in half of this "
                f"machine's memory ({half >> 20} MiB): take a shorter trace, or set ARENA_MIB"
            )
    if arena_mib < 2 * EXTENT_MIB or arena_mib % EXTENT_MIB:
        raise PlanError(
            f"an arena of {arena_mib} MiB: a multiple of {EXTENT_MIB}, at least {2 * EXTENT_MIB}, "
            "is needed"
        )
    return Plan(
        block_bytes=block_kib << 10,
        engine=engine,
        arena_mib=arena_mib,
        flash_mib=_flash_mib(arena_mib, data_nodes),
        data_nodes=data_nodes,
        metadata_nodes=metadata_nodes,
        requests_in_flight=requests_in_flight,
        kill=kill,
    )


def _flash_mib(arena_mib: int, data_nodes: int) -> int:
    """A quarter over what memory holds, if that leaves half of the free disk alone."""
    flash_mib = arena_mib * 5 // 4 + FLASH_SPARE_MIB
    free_mib = shutil.disk_usage(tempfile.gettempdir()).free >> 20
    return flash_mib if 2 * flash_mib * data_nodes <= free_mib else 0


def _arena_mib(trace: Trace, block_bytes: int, redundancy: Redundancy, data_nodes: int) -> int:
    """Room for a node's share, a quarter over it for uneven groups, in whole extents."""
    stored = redundancy.chunk_bytes(block_bytes) * redundancy.owners
    share = trace.distinct_blocks * stored / data_nodes * 1.25
    extents = int(share / (EXTENT_MIB << 20)) + 3
    return extents * EXTENT_MIB
