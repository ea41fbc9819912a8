"""The time of a diff of 100 changes in a large volume, against the same in a small one."""

from __future__ import annotations

import itertools
import random
import time
from concurrent.futures import ThreadPoolExecutor

import numpy as np

import holdfast
from bench.figure import Bound, Figure
from bench.peers.volumes.creates import BATCH_THREADS, CONTENT, metadata_cluster

SMALL_FILES, LARGE_FILES = 1_000, 1_000_000
DIRECTORY_FILES = 100
CHANGES = 100
BATCH_FILES = 128
DIFFS_PER_SAMPLE = 5


def measure(rounds: int) -> list[Figure]:
    """Each diff is of a new clone, whose changes are scattered over the whole tree."""
    numbers, choices = itertools.count(), random.Random(0)
    with metadata_cluster(1) as local, local.connect() as cluster:
        sizes = {files: _filled(cluster, files) for files in (LARGE_FILES, SMALL_FILES)}

        def diff_s(files: int) -> float:
            clone = sizes[files].clone(f"clone-{next(numbers)}")
            _change(clone, [_path(it) for it in choices.sample(range(files), CHANGES)])
            began_s = time.perf_counter()
            found = len(list(clone.diff()))
            elapsed_s = time.perf_counter() - began_s
            if found != CHANGES:
                raise RuntimeError(f"the diff has {found} changes instead of {CHANGES}")
            return elapsed_s

        samples = [
            [list(map(diff_s, sizes)) for _ in range(DIFFS_PER_SAMPLE)] for _ in range(rounds)
        ]
    large_s, small_s = np.median(np.array(samples), axis=1).T
    beside = {
        "1 million": f"{np.median(large_s) * 1e3:.1f} ms",
        "1,000": f"{np.median(small_s) * 1e3:.1f} ms",
    }
    bound = Bound(2, 1.1, at_least=False)
    return [Figure("diff_large_vs_small", "", (large_s / small_s).tolist(), bound, beside)]


def _path(number: int) -> str:
    directory = number // DIRECTORY_FILES
    return f"part-{directory // DIRECTORY_FILES:02}/shard-{directory:04}/file-{number:07}"


def _filled(cluster: holdfast.Cluster, files: int) -> holdfast.Volume:
    volume = cluster.volume(f"files-{files}", create=True)

    def put(first: int) -> None:
        numbers = range(first, min(first + BATCH_FILES, files))
        volume.batch.put([(_path(number), CONTENT) for number in numbers])

    with ThreadPoolExecutor(BATCH_THREADS) as pool:
        list(pool.map(put, range(0, files, BATCH_FILES)))
    return volume


def _change(clone: holdfast.Volume, paths: list[str]) -> None:
    """Makes equally many changes of five kinds."""
    for replaced, edited, deleted, renamed, beside in zip(*[iter(paths)] * 5, strict=True):
        clone.put(replaced, b"replaced")
        clone.write(edited, 0, b"edited")
        clone.delete(deleted)
        clone.rename(renamed, f"{renamed}.moved")
        clone.put(f"{beside}.new", b"added")
