"""Paged KV copied out of a GPU into pinned memory, against one plain copy of as many bytes."""

from __future__ import annotations

import importlib.util
import time
from typing import Any

import numpy as np

from bench.bed import MIB
from bench.figure import Bound, Figure
from bench.pairs import Sample, alternate
from bench.raw_peer import SEED
from holdfast._gpu.cuda_device import BLOCKS_MAX, Slots, cuda_device
from holdfast._gpu.staging import Staging
from holdfast._gpu.tiles import Runs

RUNS_KIB = (16, 64, 256)
"""What one layer has of a block, side by side."""
LAYERS = 32
COPY_BYTES = 256 * MIB
"""As much as the staging of a worker holds each way."""
_TO_HOST = 2


def is_possible() -> bool:
    """Whether this environment has a GPU, and cupy."""
    if importlib.util.find_spec("cupy") is None:
        return False
    import cupy

    try:
        return bool(cupy.cuda.runtime.getDeviceCount())
    except cupy.cuda.runtime.CUDARuntimeError:
        return False


def measure(pairs: int, sample_bytes: int, copy_bytes: int = COPY_BYTES) -> list[Figure]:
    """A figure for each length of runs."""
    return [_figure(run_kib << 10, pairs, sample_bytes, copy_bytes) for run_kib in RUNS_KIB]


def _figure(run_bytes: int, pairs: int, sample_bytes: int, copy_bytes: int) -> Figure:
    import cupy

    block_bytes = LAYERS * run_bytes
    count = max(1, min(BLOCKS_MAX, copy_bytes // block_bytes))
    blocks = 2 * count
    memory: Any = cupy.cuda.alloc(blocks * block_bytes)
    starts = range(memory.ptr, memory.ptr + blocks * block_bytes, blocks * run_bytes)
    layout = tuple(Runs(start, run_bytes, run_bytes) for start in starts)
    device = cuda_device(0)
    staging = Staging(device, count * block_bytes)
    slots = Slots(staging.address, block_bytes, range(count))
    ids = np.random.default_rng(SEED).permutation(blocks)[:count].tolist()
    turns = max(1, sample_bytes // (count * block_bytes))

    def ours() -> Sample:
        begin = time.perf_counter()
        for _ in range(turns):
            device.control.copy(layout, ids, slots, into_pages=False)
        return Sample(turns * count * block_bytes, time.perf_counter() - begin)

    def limit() -> Sample:
        begin = time.perf_counter()
        for _ in range(turns):
            cupy.cuda.runtime.memcpy(staging.address, memory.ptr, count * block_bytes, _TO_HOST)
        return Sample(turns * count * block_bytes, time.perf_counter() - begin)

    taken = alternate(ours, limit, pairs)
    staging.close()
    name = f"gpu_gather_vs_memcpy_{run_bytes >> 10}kib"
    return Figure(name, "", taken.rate_ratios(), Bound(0.8, 0.95), taken.rates_beside("GB/s", 1e-9))
