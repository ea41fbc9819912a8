"""Files of 64 to 400 KiB under ec:4+2: the flash that they take, and how fast they are read.

The baseline is the same files in the standard size classes, on the same six data nodes.
"""

from __future__ import annotations

import random
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path

import holdfast
from bench.figure import Bound, Figure
from bench.pairs import Sample, alternate
from holdfast._volumes.data.slicing import Slicing
from holdfast_kvstore.objects.slices import STANDARD_CLASSES

ROOT = Path(__file__).resolve().parents[1]
KIB = 1024
REDUNDANCY = "ec:4+2"
LAYOUT = holdfast.LocalLayout(data_nodes=6, arena_mib=512, flash_mib=1024, down_after_ms=60_000)
BATCH = 64
TABLE_KIB = (4, 16, 32, 64, 65, 100, 128, 200, 256, 300, 400, 700, 1024, 4096)
"""The sizes of the table in the guide to volumes."""
SEED = 2026


def measure(pairs: int, files: int) -> list[Figure]:
    """Returns the bytes of flash for a byte, and the rates of reads over the baseline's."""
    draw = random.Random(SEED)
    sizes = [draw.randint(64 * KIB, 400 * KIB) for _ in range(files)]
    with (
        tempfile.TemporaryDirectory(dir=ROOT / "build") as folder,
        holdfast.LocalCluster(LAYOUT, folder) as local,
        local.connect(transport="tcp") as cluster,
    ):
        fitted, standard, table = (
            cluster.volume(name, create=True, redundancy=REDUNDANCY)
            for name in ("fitted", "standard", "table")
        )
        standard._writer.slicing = Slicing(STANDARD_CLASSES, REDUNDANCY)
        ratio = _flash_per_byte(local, fitted, sizes)
        beside = {"standard classes": f"{_flash_per_byte(local, standard, sizes):.2f}"}
        reads = [
            _reads(name, _reader(fitted, sizes, batch), _reader(standard, sizes, batch), pairs)
            for name, batch in (("small_file_get", 1), ("small_file_batch_get", BATCH))
        ]
        for kib in TABLE_KIB:
            beside[f"{kib} KiB"] = f"{_flash_per_byte(local, table, [kib * KIB] * BATCH):.2f}"
    bound = Bound(1.8, 1.6, at_least=False)
    return [Figure("small_file_space", "bytes/byte", [ratio], bound, beside), *reads]


def _flash_per_byte(
    local: holdfast.LocalCluster, volume: holdfast.Volume, sizes: Sequence[int]
) -> float:
    """Puts files, and counts what the nodes append to their logs on flash, headers included."""
    data, before = random.Random(SEED).randbytes(max(sizes)), _written_bytes(local)
    files = [(str(index), data[:size]) for index, size in enumerate(sizes)]
    for first in range(0, len(files), BATCH):
        volume.batch.put(files[first : first + BATCH])
    # A put waits for all owners but one. A read of every file gives the last one time.
    if volume.batch.get(path for path, _ in files) != [content for _, content in files]:
        raise RuntimeError("the files were not read back as they were put")
    return (_written_bytes(local) - before) / sum(sizes)


def _written_bytes(local: holdfast.LocalCluster) -> int:
    """Returns what the kernel has counted as written to disks by the data nodes."""
    words = [Path(f"/proc/{node.pid}/io").read_text().split() for node in local.data_nodes]
    return sum(int(each[each.index("write_bytes:") + 1]) for each in words)


def _reader(volume: holdfast.Volume, sizes: Sequence[int], batch: int) -> Callable[[], Sample]:
    paths = [str(index) for index in range(len(sizes))]

    def read() -> Sample:
        began_s = time.perf_counter()
        if batch == 1:
            for path in paths:
                volume.get(path)
        else:
            for first in range(0, len(paths), batch):
                volume.batch.get(paths[first : first + batch])
        return Sample(len(paths), time.perf_counter() - began_s)

    return read


def _reads(
    name: str, fitted: Callable[[], Sample], standard: Callable[[], Sample], pairs: int
) -> Figure:
    found = alternate(fitted, standard, pairs)
    beside = found.rates_beside("files/s", 1)
    return Figure(f"{name}_vs_standard", "ratio", found.rate_ratios(), Bound(0.95, 1.1), beside)
