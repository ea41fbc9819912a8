"""Reads and writes of a 1 GiB file, beside gets and puts of the same bytes as durable blocks."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

import numpy as np

import holdfast
from bench import native
from bench.bed import MIB, keys
from bench.figure import Bound, Figure
from bench.pairs import Pairs, Sample, alternate

BLOCKS = 1024
NBYTES = BLOCKS * MIB
REDUNDANCY, WRITE_QUORUM = "ec:4+2", 5
"""What a volume uses on six nodes."""
LAYOUT = holdfast.LocalLayout(data_nodes=6, arena_mib=640, flash_mib=2048, gc_grace_s=2)
"""The arenas hold the file and the blocks at the same time."""
WRITE_ROUNDS_MAX = 7
_DEADLINE_S = 60.0


class Pipeline(NamedTuple):
    """How the block side makes its calls."""

    blocks_per_call: int
    calls_in_flight: int


PIPELINES = (Pipeline(4, 4), Pipeline(8, 2), Pipeline(16, 4), Pipeline(32, 2), Pipeline(32, 8))
"""Each is tried, and the fastest is the baseline."""


class Bed:
    """A volume and a space on the same nodes, and one region of memory for both."""

    def __init__(self, local: holdfast.LocalCluster, cluster: holdfast.Cluster) -> None:
        self._local = local
        self._volume = cluster.volume("files", create=True, redundancy=REDUNDANCY)
        self._space = cluster.space(
            "blocks",
            block_bytes=MIB,
            redundancy=REDUNDANCY,
            storage_class="durable",
            write_quorum=WRITE_QUORUM,
            create=True,
        )
        self._region = self._space.allocate(NBYTES)
        self._memory = np.frombuffer(self._region.memory, np.uint8)
        native.raw_fill(self._memory.data, 1)
        self._probes = self._memory[:: MIB // 16].copy()
        self._first_key = 0

    def put_file(self) -> Sample:
        """Writes the file."""
        return _timed(lambda: self._volume.put("file", self._region))

    def read_file(self) -> Sample:
        """Reads the file."""
        return self._checked(lambda: _timed(lambda: self._volume.read_into("file", self._region)))

    def put_blocks(self, pipeline: Pipeline) -> Sample:
        """Writes the blocks under new keys."""
        self._first_key += BLOCKS
        return self._move_blocks(self._space.futures.put, holdfast.Status.STORED, pipeline)

    def get_blocks(self, pipeline: Pipeline) -> Sample:
        """Reads the blocks that were written last."""
        get = self._space.futures.get
        return self._checked(lambda: self._move_blocks(get, holdfast.Status.HIT, pipeline))

    def on_empty_nodes(self, write: Callable[[], Sample]) -> Sample:
        """Deletes everything, waits until the nodes report that it is gone, and then writes."""
        self._space.delete(keys(self._first_key, BLOCKS), deadline=_DEADLINE_S)
        if self._volume.exists("file"):
            self._volume.delete("file")
        deadline_s = time.monotonic() + _DEADLINE_S
        while used := sum(n.load.durable_used_bytes for n in self._local.admin.status().nodes):
            if time.monotonic() > deadline_s:
                raise RuntimeError(f"{used} deleted bytes remain after {_DEADLINE_S:g} s")
            time.sleep(0.1)
        return write()

    def _move_blocks(
        self, start: Callable[..., Any], wanted: holdfast.Status, pipeline: Pipeline
    ) -> Sample:
        """Keys and segment lists are made before the clock starts, which favors the blocks."""
        step = pipeline.blocks_per_call
        calls = [
            (keys(self._first_key + at, step), self._region.blocks(MIB, range(at, at + step)))
            for at in range(0, BLOCKS, step)
        ]
        statuses = bytearray()

        def run() -> None:
            pending: deque[Any] = deque()
            for call in calls:
                if len(pending) == pipeline.calls_in_flight:
                    statuses.extend(pending.popleft().result().raw)
                pending.append(start(*call, deadline=_DEADLINE_S))
            for each in pending:
                statuses.extend(each.result().raw)

        sample = _timed(run)
        if others := set(statuses) - {wanted}:
            raise RuntimeError(f"blocks ended as {[holdfast.Status(s).name for s in others]}")
        return sample

    def _checked(self, read: Callable[[], Sample]) -> Sample:
        """Spoils 16 bytes of every block beforehand, and checks that the read restores them."""
        self._memory[:: MIB // 16] = ~self._probes
        sample = read()
        if not np.array_equal(self._memory[:: MIB // 16], self._probes):
            raise RuntimeError("a read returned other bytes than were written")
        return sample


def measure(rounds: int) -> list[Figure]:
    """Returns the figures of reads and of writes."""
    with holdfast.LocalCluster(LAYOUT) as local, local.connect(transport="tcp") as cluster:
        bed = Bed(local, cluster)
        bed.put_file()
        bed.put_blocks(PIPELINES[0])
        bed.get_blocks(PIPELINES[0])
        for_gets = max(PIPELINES, key=lambda each: max(bed.get_blocks(each).rate for _ in range(2)))
        reads = alternate(bed.read_file, partial(bed.get_blocks, for_gets), rounds)

        def put_blocks(pipeline: Pipeline) -> Sample:
            return bed.on_empty_nodes(partial(bed.put_blocks, pipeline))

        for_puts = max(PIPELINES, key=lambda each: put_blocks(each).rate)
        put_file = partial(bed.on_empty_nodes, bed.put_file)
        writes = alternate(put_file, partial(put_blocks, for_puts), min(rounds, WRITE_ROUNDS_MAX))
    return [
        _figure("volume_read_vs_blocks", reads, for_gets, Bound(0.85, 0.95)),
        _figure("volume_write_vs_blocks", writes, for_puts, Bound(0.8, 0.95)),
    ]


def _timed(call: Callable[[], object]) -> Sample:
    began_s = time.perf_counter()
    call()
    return Sample(NBYTES, time.perf_counter() - began_s)


def _figure(name: str, pairs: Pairs, pipeline: Pipeline, bound: Bound) -> Figure:
    calls = f"{pipeline.calls_in_flight} of {pipeline.blocks_per_call} blocks"
    beside = {**pairs.rates_beside("GB/s", 1e-9), "calls in flight": calls}
    return Figure(name, "", pairs.rate_ratios(), bound, beside)
