"""Agents' usable hits on a cluster of four nodes, against an exact LRU with the same room.

The nodes have their default settings, and the space has the redundancy that engines get. The size
of the blocks sets how many of them fit.
"""

from __future__ import annotations

import json
import re
import urllib.request
from array import array
from collections.abc import Sequence
from dataclasses import dataclass
from statistics import mean

import holdfast
from bench import native
from bench.agent_sessions import agent_requests
from bench.bed import MIB
from bench.figure import Bound, Figure
from holdfast.local_cluster.waiting import wait_for
from holdfast_kvstore.cluster.redundancy import Redundancy

NODES, ARENA_MIB, FLASH_MIB = 4, 16, 128
REDUNDANCY = Redundancy.parse("ec:3+1")
"""What "auto" chooses for four nodes."""
COARSENESS = 8
# Each list gives room for about an eighth, a quarter and a half of the trace's distinct blocks.
MEMORY_CHUNK_KIB = (4, 2, 1)
FLASH_CHUNK_KIB = (28, 16, 8)
TRAILER_BYTES_MAX = 64
BACKLOG_BYTES_MAX = 8 * MIB
"""Puts wait for the disks after so many bytes. A replay is far faster than the sessions, and memory
would otherwise evict blocks before they are written."""
DEADLINE_S = 120.0
_OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))

Prompts = Sequence[Sequence[int]]


@dataclass(frozen=True)
class Replayed:
    """The blocks that were found as a prefix, and the blocks that had room."""

    hits: int
    room_blocks: int


def measure() -> list[Figure]:
    """Returns the worst ratio of all capacities in memory and on flash, with each beside it."""
    prompts = [request.blocks for request in agent_requests(coarseness=COARSENESS)]
    ratios = {}
    for tier, sizes in (("memory", MEMORY_CHUNK_KIB), ("flash", FLASH_CHUNK_KIB)):
        for chunk_kib in sizes:
            found = replay(prompts, chunk_kib << 10, has_flash=tier == "flash")
            name = f"{tier}, {found.room_blocks} blocks"
            ratios[name] = found.hits / lru_hits(prompts, found.room_blocks)
    beside = {name: f"{ratio:.3f}" for name, ratio in ratios.items()}
    return [Figure("agent_hits_vs_lru", "", [min(ratios.values())], Bound(0.96, 1.05), beside)]


def lru_hits(prompts: Prompts, room_blocks: int) -> int:
    """Returns the hits of one exact LRU cache."""
    blocks = array("Q", (block for prompt in prompts for block in prompt))
    return native.Trace(blocks, array("Q", map(len, prompts))).lru_hits(room_blocks)


def replay(prompts: Prompts, chunk_bytes: int, *, has_flash: bool) -> Replayed:
    """Looks up, uses and completes each prompt as an engine does, on a new cluster.

    The room is counted in chunks, so chunks whose block is incomplete do not lower the baseline.
    On flash it is the mean since the first eviction, because the number of free segments varies.
    """
    block_bytes = (chunk_bytes - TRAILER_BYTES_MAX) * (REDUNDANCY.owners - REDUNDANCY.failures)
    put_blocks = BACKLOG_BYTES_MAX // block_bytes
    with holdfast.local(NODES, arena_mib=ARENA_MIB, flash_mib=FLASH_MIB * has_flash) as local:
        flash = _Flash(local) if has_flash else None
        with local.connect() as cluster:
            space = cluster.space("kv", block_bytes=block_bytes, redundancy="auto", create=True)
            assert space.redundancy == str(REDUNDANCY), space.redundancy
            region = space.allocate(put_blocks * block_bytes)
            hits = backlog = 0
            for prompt in prompts:
                keys = [block.to_bytes(8, "little") for block in prompt]
                found = space.match(keys, prefetch=False, deadline=DEADLINE_S)
                if has_flash:
                    # Flash counts a touch like a get, which would read a hundred times its size.
                    found = space.touch(keys[:found], deadline=DEADLINE_S).prefix
                else:
                    found = _read(space, region, keys[:found])
                hits += found
                for first in range(found, len(keys), put_blocks):
                    some = keys[first : first + put_blocks]
                    blocks = region.blocks(indices=range(len(some)))
                    backlog += space.put(some, blocks, first, deadline=DEADLINE_S).stored
                    if flash and backlog >= put_blocks:
                        flash.drain()
                        backlog = 0
    chunks = (
        round(mean(flash.chunks_when_full)) if flash else NODES * ARENA_MIB * MIB // chunk_bytes
    )
    return Replayed(hits, chunks // REDUNDANCY.owners)


def _read(space: holdfast.Space, region: holdfast.Region, keys: list[bytes]) -> int:
    """Returns how many of the blocks could be read before the first that could not."""
    step = region.nbytes // space.block_bytes
    for first in range(0, len(keys), step):
        some = keys[first : first + step]
        read = space.get(some, region.blocks(indices=range(len(some))), deadline=DEADLINE_S)
        if not read.all_hit:
            return first + read.prefix
    return len(keys)


class _Flash:
    """Watches the nodes' flash through their metrics, which it turns on."""

    def __init__(self, local: holdfast.LocalCluster) -> None:
        for node in local.data_nodes:
            with node.config_path.open("a") as config:
                config.write('\n[metrics]\nlisten = "127.0.0.1:0"\n')
            node.restart()
        local.wait_for_nodes(NODES)
        files = [node.config_path.parent / "state" / "ready.json" for node in local.data_nodes]
        wait_for("the nodes", lambda: all(it.exists() for it in files), DEADLINE_S)
        self._addresses = [json.loads(it.read_text())["metrics_address"] for it in files]
        self.chunks_when_full: list[int] = []

    def drain(self) -> None:
        """Waits until every block is written."""
        wait_for("the writes to flash", self._is_drained, DEADLINE_S)

    def _is_drained(self) -> bool:
        text = ""
        for address in self._addresses:
            with _OPENER.open(f"http://{address}/metrics", timeout=DEADLINE_S) as response:
                text += response.read().decode()

        def total(name: str) -> int:
            values = re.findall(rf"^holdfast_datanode_{name} (\S+)$", text, re.MULTILINE)
            assert len(values) == NODES, name
            return round(sum(map(float, values)))

        is_drained = total("flash_write_queue") + total("flash_write_queue_bytes") == 0
        if is_drained and total("flash_evictions_total"):
            self.chunks_when_full.append(total("flash_blocks"))
        return is_drained
