"""Flash below a data node: against the same disk read and written plainly, and restarts.

Limits are taken from a twin of the node's own flash file, in places that were last written
when ours were: the host of a virtual disk may have the newest in its memory, and be three times as
fast there. Plain reads and writes are examples in bench/native. The wire is measured again
beside each of them: it takes processor time, which other work takes away, too.
"""

from __future__ import annotations

import itertools
import os
import struct
import tempfile
import time
from collections import deque
from collections.abc import Callable
from pathlib import Path

import numpy as np
import numpy.typing as npt

import holdfast
from bench import native
from bench.batches import (
    BATCH_BYTES,
    BLOCK_BYTES,
    IN_FLIGHT,
    all_hit,
    all_stored,
    fastest_stream,
    pipelined,
    places,
)
from bench.bed import BATCH, MIB, Bed, keys, load_set, source
from bench.eviction.hit_rates import BLOCKS, read_requests
from bench.examples import ROOT, run_example
from bench.figure import Bound, Figure
from bench.pairs import Pairs, Sample, alternate
from bench.raw_peer import SEED, raw_peer

TIMEOUT_S = 900
ARENA_MIB = 512
TB_PER_TIB = 2**40 / 1e12
AHEAD_BYTES = ARENA_MIB * MIB // 4
"""Put and not written yet: a block that memory evicts before its turn is not written at all."""
LOOK_S = 0.001
LULL_S = 0.25
"""A node that has written nothing for so long has nothing left to write."""
_SAMPLES_A_FILE = 4
"""Puts go round the file several times, so that they pay for reclaiming segments."""
_SEGMENT_BYTES_AT = 64
"""The offset of the segment size in a store's superblock."""


def measure(pairs: int, sample_bytes: int) -> list[Figure]:
    """Figures of cold gets, of puts through to flash, of restarts and of what is written."""
    file_mib = _SAMPLES_A_FILE * sample_bytes // MIB
    with tempfile.TemporaryDirectory(dir=ROOT / "build") as folder, raw_peer(512 * MIB) as peer:
        flash, twin = Path(folder) / "data-1" / "flash", Path(folder) / "twin"
        flash.parent.mkdir()
        _write_side_by_side(flash, twin, file_mib)
        probe = native.RawProbe(peer.address)
        layout = holdfast.LocalLayout(arena_mib=ARENA_MIB, flash_mib=file_mib)
        with holdfast.LocalCluster(layout, folder) as local:
            with local.connect(transport="tcp", connections_per_node=1) as cluster:
                space = cluster.space("bench-flash", block_bytes=BLOCK_BYTES, create=True)
                (node,) = Bed(local, cluster).node_pids
                load_set(space, BLOCK_BYTES, sample_bytes, SEED, _disk_keeps_up(node))
            write = _plain(twin, "write", _SAMPLES_A_FILE, sample_bytes)
            write(_segment_mib(flash))
            read = _plain(twin, "read", 1, sample_bytes)
            get = _get_pairs(local, lambda: read(0), probe, pairs, sample_bytes)
            with local.connect(transport="tcp", connections_per_node=1) as cluster:
                # Its blocks were used: they would be written anew, and count as put.
                cluster.delete_space("bench-flash")
                put = _put_figures(Bed(local, cluster), flash, write, probe, pairs, sample_bytes)
    return [
        _ratio("flash_get_vs_raw_disk", get, Bound(0.75, 0.95)),
        *put,
        _restart(),
        *_amplification(),
    ]


def _ratio(name: str, pairs: Pairs, bound: Bound | None) -> Figure:
    return Figure(name, "", pairs.rate_ratios(), bound, pairs.rates_beside("GB/s", 1e-9))


def _write_side_by_side(flash: Path, twin: Path, file_mib: int) -> None:
    """Makes both files whole, so that no measured write has to find room."""
    some = source(MIB, SEED)
    with flash.open("wb") as one, twin.open("wb") as other:
        for place in range(file_mib):
            for file in (one, other):
                # Nobody's store yet.
                file.write(some.data if place else bytes(MIB))
        for file in (one, other):
            file.flush()
            os.fsync(file.fileno())
            # A store writes past the page cache, and waits for the kernel to drop what is there.
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def _limit(disk: Callable[[], float], wire: Callable[[], float], nbytes: int) -> Sample:
    """The slower of the disk and the wire, each alone on the machine."""
    return Sample(nbytes, max(disk(), wire()))


def _plain(path: Path, what: str, parts: int, nbytes: int) -> Callable[[int], float]:
    """Seconds to read or write the next of the file's first `parts`, as many blocks at a time as
    the batches under way have. The function takes the MiB between two syncs, or 0 for no syncs."""
    count = nbytes // MIB
    firsts = itertools.cycle(range(0, parts * count, count))

    def seconds(sync_mib: int) -> float:
        numbers = (next(firsts), count, IN_FLIGHT * BATCH, sync_mib)
        taken = float(run_example("raw_disk", what, str(path), *map(str, numbers)))
        # The next sample must not pay for what this one left in the drive's cache.
        _sync(path)
        return taken

    return seconds


def _segment_mib(flash: Path) -> int:
    with flash.open("rb", buffering=0) as file:
        (segment_bytes,) = struct.unpack("<Q", os.pread(file.fileno(), 8, _SEGMENT_BYTES_AT))
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    return int(segment_bytes) // MIB


def _sync(path: Path) -> None:
    with path.open("rb") as file:
        os.fdatasync(file.fileno())


def _get_pairs(
    local: holdfast.LocalCluster,
    disk: Callable[[], float],
    probe: native.RawProbe,
    pairs: int,
    sample_bytes: int,
) -> Pairs:
    """After a restart each block is read once, in the order in which it was written."""
    destination = np.zeros(IN_FLIGHT * BATCH_BYTES, np.uint8)

    def ours() -> Sample:
        local.restart()
        with local.connect(transport="tcp", connections_per_node=1) as cluster:
            space = cluster.space("bench-flash")
            blocks_of = places(space, destination)

            def start(turn: int) -> holdfast.Pending[holdfast.GetResult]:
                return space.futures.get(keys(turn * BATCH, BATCH), blocks_of[turn % IN_FLIGHT])

            return pipelined(start, sample_bytes, (), all_hit)

    wire = fastest_stream(probe.receive, destination.data, sample_bytes)
    return alternate(ours, lambda: _limit(disk, wire, sample_bytes), pairs)


def _put_figures(
    here: Bed,
    flash: Path,
    write: Callable[[int], float],
    probe: native.RawProbe,
    pairs: int,
    sample_bytes: int,
) -> list[Figure]:
    """Puts against direct writes that sync once a segment, and against those that never sync."""
    memory = source(IN_FLIGHT * BATCH_BYTES, SEED)
    ours = _puts(here, flash, memory, sample_bytes)
    wire = fastest_stream(probe.send, memory.data, sample_bytes)
    segment_mib = _segment_mib(flash)
    synced = alternate(ours, lambda: _limit(lambda: write(segment_mib), wire, sample_bytes), pairs)
    unsynced = tuple(_limit(lambda: write(0), wire, sample_bytes) for _ in range(pairs))
    return [
        _ratio("flash_put_vs_raw_disk", synced, Bound(0.75, 0.9)),
        _ratio("flash_put_vs_unsynced_disk", Pairs(synced.ours, unsynced), None),
    ]


def _puts(
    here: Bed, flash: Path, memory: npt.NDArray[np.uint8], sample_bytes: int
) -> Callable[[], Sample]:
    """New blocks are put as fast as the disk takes them, counted from the first write on: memory
    takes some before. Faster ones would be stored all the same, but in memory alone. A sample ends
    with a sync, as the baseline's does."""
    space = here.cluster.space("bench-flash-put", block_bytes=BLOCK_BYTES, create=True)
    blocks_of = places(space, memory)
    (node,) = here.node_pids
    put = 0

    def ours() -> Sample:
        nonlocal put
        at_rest, first = _written_bytes_at_rest(node), put
        uncounted, begun = 0, time.perf_counter()
        pending: deque[holdfast.Pending[holdfast.PutResult]] = deque()
        while (written := _written_bytes(node) - at_rest) < uncounted + sample_bytes:
            if written and not uncounted:
                uncounted, begun = written, time.perf_counter()
            if (put - first) * BLOCK_BYTES - written > AHEAD_BYTES:
                time.sleep(LOOK_S)
                continue
            if len(pending) == IN_FLIGHT:
                all_stored(pending.popleft().result())
            pending.append(space.futures.put(keys(put, BATCH), blocks_of[put // BATCH % IN_FLIGHT]))
            put += BATCH
        _sync(flash)
        seconds = time.perf_counter() - begun
        for last in pending:
            all_stored(last.result())
        _written_bytes_at_rest(node)
        _sync(flash)
        return Sample(written - uncounted, seconds)

    return ours


def _disk_keeps_up(node: int) -> Callable[[int], None]:
    """Waits until the disk has all but a little of what was put. The newest blocks are written
    first, so under a lasting backlog memory would evict the oldest unwritten."""
    before = _written_bytes(node)

    def wait(put_bytes: int) -> None:
        until = time.monotonic() + TIMEOUT_S
        while put_bytes - (_written_bytes(node) - before) > BATCH_BYTES // 2:
            if time.monotonic() > until:
                raise RuntimeError(f"a disk has not taken {put_bytes} bytes within {TIMEOUT_S} s")
            time.sleep(LOOK_S)

    return wait


def _written_bytes_at_rest(process: int) -> int:
    """As `_written_bytes`, once nothing is left that is written behind the answers: it would go on
    beside what is measured next."""
    until = time.monotonic() + TIMEOUT_S
    written, before = _written_bytes(process), -1
    while written != before and time.monotonic() < until:
        time.sleep(LULL_S)
        written, before = _written_bytes(process), written
    return written


def _written_bytes(process: int) -> int:
    """What a process has sent to disks since its start."""
    lines = Path(f"/proc/{process}/io").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("write_bytes"))


def _restart() -> Figure:
    """Seconds to open a store, as the slope between two sizes, so that other costs drop out."""
    with tempfile.TemporaryDirectory(dir=ROOT / "build") as folder:
        text = run_example("restart_time", folder)
    slopes = [line.split() for line in text.splitlines() if "slope" in line]
    per_tb = float(slopes[0][2]) / TB_PER_TIB
    beside = {"a million records": f"{slopes[0][4]} s", "of 64 KiB": f"{slopes[1][4]} s"}
    return Figure("restart_s_per_tb", "s", [per_tb], Bound(1, 0.3, at_least=False), beside)


def _amplification() -> list[Figure]:
    """Bytes written for each one admitted, and hits, with room for a fifth of the trace."""
    with tempfile.NamedTemporaryFile("w", dir=ROOT / "build", suffix=".jsonl") as trace:
        for request in read_requests(BLOCKS):
            trace.write(f'{{"hash_ids": [{", ".join(map(str, request))}]}}\n')
        trace.flush()
        last = run_example("replay_flash", trace.name, "20").splitlines()[-1].split()
    beside = {"a byte put": last[4]}
    bound = Bound(1.3, 1.1, at_least=False)
    return [
        Figure("flash_write_amplification", "", [float(last[3])], bound, beside),
        Figure("flash_hit_rate_vs_memory", "", [float(last[2])], Bound(0.98, 1.0), {}),
    ]
