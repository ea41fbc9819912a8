"""Whether a metadata member's cost grows with a volume's snapshots or a file's overwrites.

Both figures compare CPU time of the member, because the client's share would hide a difference.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial

import numpy as np

import holdfast
from bench.figure import Bound, Figure
from bench.peers.volumes.creates import CONTENT, metadata_cluster

SNAPSHOTS, FILES, PASSES = 200, 1000, 10
EARLIER_WRITES, SAMPLED_WRITES = 4000, 48
STRIDE_BYTES = 1 << 20
"""Compaction leaves ranges alone that lie this far apart."""
BLOCK = bytes(4096)
BOUND = Bound(2, 1.2, at_least=False)
_Cost = Callable[[Callable[[], object]], float]


def measure(rounds: int) -> list[Figure]:
    """Returns the figure of snapshots and that of overwrites."""
    with metadata_cluster(1) as local, local.connect() as cluster:
        clock = (~local.leader().pid << 3) | 2  # what clock_getcpuclockid returns on Linux

        def cost_s(work: Callable[[], object]) -> float:
            began_s = time.clock_gettime(clock)
            work()
            return time.clock_gettime(clock) - began_s

        return [_stats(cluster, cost_s, rounds), _overwrites(cluster, cost_s, rounds)]


def _stats(cluster: holdfast.Cluster, cost_s: _Cost, rounds: int) -> Figure:
    """Each snapshot follows a change of a different file, and the volume has changed since."""
    paths = [f"train/part-{number // 100}/f{number}" for number in range(FILES)]
    deep, flat = (cluster.volume(name, create=True) for name in ("deep", "flat"))
    for volume in (deep, flat):
        volume.batch.put(dict.fromkeys(paths, CONTENT))
        for number in range(SNAPSHOTS):
            volume.put(f"notes/{number}", CONTENT)
            if volume is deep:
                volume.snapshot(f"day-{number}")
        volume.put("notes/today", CONTENT)
    samples = [
        [cost_s(partial(volume.batch.stat, paths)) / FILES for volume in (deep, flat)]
        for _ in range(rounds * PASSES)
    ]
    times_s = np.median(np.reshape(samples, (rounds, PASSES, 2)), axis=1)
    return _figure("stat_200_snapshots_vs_none", times_s, "200 snapshots", "none")


def _overwrites(cluster: holdfast.Cluster, cost_s: _Cost, rounds: int) -> Figure:
    volume = cluster.volume("images", create=True)
    volume.put("old", b"")
    earlier = [holdfast.FileWrite(n * STRIDE_BYTES, BLOCK) for n in range(EARLIER_WRITES)]
    volume.posix.update(holdfast.FileRef("old"), earlier).close()
    step_bytes = EARLIER_WRITES // SAMPLED_WRITES * STRIDE_BYTES
    times_s = np.zeros((rounds, 2))
    for number in range(rounds):
        volume.put("new", b"")
        for index in range(SAMPLED_WRITES):
            offset = index * step_bytes + 2 * (number + 1) * len(BLOCK)
            for side, path in enumerate(("old", "new")):
                times_s[number, side] += cost_s(partial(volume.write, path, offset, BLOCK))
    return _figure("overwrite_4000th_vs_first", times_s / SAMPLED_WRITES, "after 4,000", "first")


def _figure(name: str, times_s: np.ndarray, *labels: str) -> Figure:
    """`times_s` has a row for each round, with the time of the grown case and of the plain one."""
    medians_s = np.median(times_s, axis=0)
    beside = {label: f"{s * 1e6:.0f} us" for label, s in zip(labels, medians_s, strict=True)}
    return Figure(name, "", (times_s[:, 0] / times_s[:, 1]).tolist(), BOUND, beside)
