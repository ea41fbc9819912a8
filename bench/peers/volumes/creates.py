"""File creates on three metadata members, beside puts on three members of etcd."""

from __future__ import annotations

import itertools
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import numpy as np

import holdfast
from bench.figure import Bound, Figure
from bench.pairs import SAMPLE_S, Sample
from bench.peers.volumes.etcd import MEMBERS, etcd_cluster

CONTENT = b"x" * 256
"""Of each file, and as long as each of etcd's values. It is stored with the metadata."""
ATTRIBUTES: holdfast.Attributes = {"mode": 0o640, "uid": 1000, "gid": 1000, "mtime_ns": 1 << 60}
"""What a mount, or a program that unpacks an archive, gives each new file."""
CLIENTS = 64
BATCH_FILES = 512
BATCH_THREADS = 2


class Creator:
    """Creates files in one directory, under new names that come in no particular order."""

    def __init__(self, volume: holdfast.Volume, first: int = 0) -> None:
        self.volume = volume
        self._numbers = itertools.count(first)

    def create(self) -> int:
        """Creates one file, and returns 1."""
        self.volume.put(self._path(), CONTENT, if_absent=True, **ATTRIBUTES)
        return 1

    def create_batch(self, files: int = BATCH_FILES) -> int:
        """Creates files in one call, and returns their number."""
        batch = [(self._path(), CONTENT) for _ in range(files)]
        return len(self.volume.batch.put(batch, if_absent=True, **ATTRIBUTES))

    def _path(self) -> str:
        # Multiplying by an odd number permutes the 64-bit integers.
        return f"files/{next(self._numbers) * 0x9E3779B97F4A7C15 % 2**64:016x}"


def metadata_cluster(members: int) -> holdfast.LocalCluster:
    """Returns a cluster with the one data node that a volume needs."""
    layout = holdfast.LocalLayout(metadata_nodes=members, arena_mib=16, flash_mib=64)
    return holdfast.LocalCluster(layout)


def measure(rounds: int) -> list[Figure]:
    """Returns the figures of many callers, of one caller, and of many threads without batches."""
    with etcd_cluster() as etcd, metadata_cluster(MEMBERS) as local, local.connect() as cluster:
        creator = Creator(cluster.volume("creates", create=True))
        loads: dict[str, Callable[[], Sample]] = {
            "serial": lambda: repeat(creator.create, 1),
            "etcd serial": lambda: etcd.put(1, SAMPLE_S, len(CONTENT)),
            "batched": lambda: repeat(creator.create_batch, BATCH_THREADS),
            "etcd": lambda: etcd.put(CLIENTS, SAMPLE_S, len(CONTENT)),
            "threads": lambda: repeat(creator.create, CLIENTS),
        }
        samples: dict[str, list[Sample]] = {name: [] for name in loads}
        for _ in range(1 + rounds):  # the first round warms up
            for name, load in loads.items():
                samples[name].append(load())
        created = sum(s.amount for name in ("serial", "batched", "threads") for s in samples[name])
        if (found := creator.volume.info().files) != created:
            raise RuntimeError(f"{created:.0f} files were created, but the volume has {found}")
    rates = {name: [sample.rate for sample in taken[1:]] for name, taken in samples.items()}
    return [
        _figure("metadata_batched_vs_etcd", rates["batched"], rates["etcd"], Bound(1.5, 4)),
        _figure("metadata_serial_vs_etcd", rates["serial"], rates["etcd serial"], Bound(0.4, 1)),
        _figure("metadata_threads_vs_etcd", rates["threads"], rates["etcd"], None),
    ]


def repeat(call: Callable[[], int], threads: int) -> Sample:
    """Repeats `call` on each thread for the time of one sample, and adds up what it returns."""

    def run(_: int) -> int:
        done = 0
        while time.perf_counter() < began_s + SAMPLE_S:
            done += call()
        return done

    with ThreadPoolExecutor(threads) as pool:
        began_s = time.perf_counter()
        return Sample(sum(pool.map(run, range(threads))), time.perf_counter() - began_s)


def _figure(name: str, ours: list[float], etcd: list[float], bound: Bound | None) -> Figure:
    ratios = [mine / its for mine, its in zip(ours, etcd, strict=True)]
    beside = {"Holdfast": f"{np.median(ours):.0f}/s", "etcd": f"{np.median(etcd):.0f}/s"}
    return Figure(name, "", ratios, bound, beside)
