"""Looks for leaks: runs a steady, bounded load on a local cluster, and samples its daemons.

    python -m bench.soak --minutes 120 --out soak.jsonl

With `--minutes 0`, it only summarizes the file. Only anonymous memory can leak. Shared pages are
the arena and file pages are code and the metadata store, and both fill once.
"""

from __future__ import annotations

import argparse
import itertools
import json
import random
import time
from collections import Counter, defaultdict
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np

import holdfast
from bench.bed import keys
from bench.cpu import cpu_seconds
from tests.support.monitored_cluster import scrape_text, serve_metrics

SAMPLE_S = 30.0
BLOCK_BYTES = 64 << 10
BATCH = 16
KEPT = 64
"""The number of files, and of batches of durable blocks, that exist at a time."""
LAYOUT = holdfast.LocalLayout(data_nodes=3, arena_mib=32, flash_mib=256, gc_grace_s=30)
_STATUS_FIELDS = {
    "anonymous_kib": "RssAnon",
    "shared_kib": "RssShmem",
    "file_kib": "RssFile",
    "threads": "Threads",
}


class Load:
    """What users do. The data that it keeps is bounded, and the cache overflows."""

    def __init__(self, local: holdfast.LocalCluster, metrics_addresses: list[str]) -> None:
        self._local, self._metrics_addresses = local, metrics_addresses
        self._cluster = cluster = local.connect()
        self._cache = cluster.space("cache", block_bytes=BLOCK_BYTES, create=True)
        self._durable = cluster.space(
            "durable", block_bytes=4096, redundancy="mirror:2", storage_class="durable", create=True
        )
        self._volume = cluster.volume("files", create=True)
        self._cache_blocks = self._cache.allocate(BATCH * BLOCK_BYTES).blocks()
        self._durable_blocks = self._durable.allocate(BATCH * 4096).blocks()
        self._random = random.Random(0)
        self.actions: list[tuple[int, Callable[[int], None]]] = [
            (1, self.use_cache),
            (2, self.use_durable),
            (2, self.use_files),
            (5, self.connect_and_leave),
            (15, self.scrape),
            (20, self.create_and_delete_space),
        ]
        """Each action with its period in rounds. It is passed the number of its earlier calls."""

    def use_cache(self, turn: int) -> None:
        self._cache.put(keys(turn * BATCH, BATCH), self._cache_blocks)
        earlier = keys(max(0, turn - self._random.randrange(1_000)) * BATCH, BATCH)
        self._cache.match(earlier)
        self._cache.get(earlier, self._cache_blocks)

    def use_durable(self, turn: int) -> None:
        if turn >= KEPT:
            self._durable.delete(keys((turn - KEPT) * BATCH, BATCH))
        self._durable.put(keys(turn * BATCH, BATCH), self._durable_blocks)
        self._durable.get(keys(turn * BATCH, BATCH), self._durable_blocks)

    def use_files(self, turn: int) -> None:
        self._volume.put(f"file-{turn}", self._random.randbytes(1 << self._random.randrange(8, 20)))
        self._volume.get(f"file-{turn}")
        if turn >= KEPT:
            self._volume.delete(f"file-{turn - KEPT}")

    def connect_and_leave(self, turn: int) -> None:
        with self._local.connect(transport="tcp" if turn % 2 else "shm") as cluster:
            space = cluster.space("cache")
            with space.allocate(BATCH * BLOCK_BYTES) as region:
                space.get(keys(turn * 5 * BATCH, BATCH), region.blocks())

    def scrape(self, turn: int) -> None:
        for address in self._metrics_addresses:
            scrape_text(address)

    def create_and_delete_space(self, turn: int) -> None:
        space = self._cluster.space(f"brief-{turn}", block_bytes=4096, create=True)
        try:
            with space.allocate(BATCH * 4096) as region:
                space.put(keys(0, BATCH), region.blocks())
        finally:
            self._cluster.delete_space(f"brief-{turn}")

    def close(self) -> None:
        self._cluster.close()


def sample(pid: int) -> dict[str, float]:
    """Returns the memory, threads, descriptors and CPU time of a process."""
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    status = dict(line.split(":", 1) for line in lines)
    found = {name: int(status[field].split()[0]) for name, field in _STATUS_FIELDS.items()}
    descriptors = len(list(Path(f"/proc/{pid}/fd").iterdir()))
    return found | {"descriptors": descriptors, "cpu_s": cpu_seconds(pid)}


def soak(minutes: float, rounds_per_s: float, out: Path) -> None:
    """Runs the load and writes the samples. Failed actions are counted, and the load goes on."""
    errors: Counter[str] = Counter()
    with holdfast.LocalCluster(LAYOUT) as local, out.open("w", buffering=1) as file:
        load = Load(local, serve_metrics(local))
        began_s, sample_at_s = time.monotonic(), 0.0
        for number in itertools.count():
            elapsed_s = time.monotonic() - began_s
            if elapsed_s >= min(sample_at_s, 60 * minutes):
                running = [it for it in (*local.members, *local.data_nodes) if it.running]
                daemons = {it.name: sample(it.pid) for it in running}
                row = {"s": round(elapsed_s), "rounds": number, "errors": errors}
                print(json.dumps(row | {"daemons": daemons}), file=file)
                sample_at_s += SAMPLE_S
            if elapsed_s >= 60 * minutes:
                break
            for period, action in load.actions:
                try:
                    if number % period == 0:
                        action(number // period)
                except (holdfast.HoldfastError, OSError) as error:
                    errors[f"{action.__name__}: {type(error).__name__}"] += 1
            time.sleep(max(0, began_s + elapsed_s + 1 / rounds_per_s - time.monotonic()))
        load.close()


def summarize(rows: list[dict[str, Any]]) -> None:
    """Prints each daemon's first and last sample, and its growth over the second half."""
    last = rows[-1]
    print(f"{last['s'] / 60:.0f} minutes, {last['rounds']} rounds, errors: {last['errors']}")
    series = defaultdict(list)
    for row in rows:
        for daemon, values in row["daemons"].items():
            for name in (*_STATUS_FIELDS, "descriptors"):
                series[daemon, name].append((row["s"] / 3600, values[name]))
    print(f"{'':24}{'first':>9}{'last':>9}{'per hour':>10}")
    for (daemon, name), points in series.items():
        late = np.array(points[len(points) // 2 :])
        growth = np.polyfit(late[:, 0], late[:, 1], 1)[0] if len(late) > 1 else float("nan")
        print(f"{daemon:8}{name:16}{points[0][1]:9}{points[-1][1]:9}{growth:+10.0f}")


def main() -> None:
    """Runs the soak, and prints its summary."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=float, default=120)
    parser.add_argument("--rounds-per-s", type=float, default=2, help="the pace of the load")
    parser.add_argument("--out", type=Path, required=True, help="a sample a line, as JSON")
    arguments = parser.parse_args()
    if arguments.minutes:
        soak(arguments.minutes, arguments.rounds_per_s, arguments.out)
    summarize([json.loads(line) for line in arguments.out.read_text().splitlines()])


if __name__ == "__main__":
    main()
