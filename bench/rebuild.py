"""Making the chunks of a lost data node anew: six nodes, blocks of 1 MiB under ec:4+2."""

from __future__ import annotations

import json
import time
from typing import Any

import numpy as np

import holdfast
from bench import native
from bench.batches import BATCH_BYTES, BLOCK_BYTES, IN_FLIGHT, all_hit, fastest_stream, places
from bench.bed import BATCH, SET_BYTES, bed, keys, load_set
from bench.figure import Bound, Figure
from bench.pairs import Sample, alternate
from bench.raw_peer import SEED, raw_peer
from holdfast.local_cluster.daemon_process import DaemonProcess

DATA, PARITY = 4, 2
SET = SET_BYTES
ARENA_MIB = 640
DEADLINE_S = 120.0
BEGUN, DONE = "chunks missing", "chunks rebuilt"
"""What a node says in its log."""
WARM_UP = 16
"""Batches after which the client has found the node again."""
HARDLY = "\n[workers]\nrebuild_mib_per_s = 1\nrebuild_step_mib = 1\n"
UNBOUNDED = "\n[workers]\nrebuild_mib_per_s = 1048576\nrebuild_step_mib = 256\n"


def measure(pairs: int, sample_bytes: int, latencies: int) -> list[Figure]:
    """How fast one lost node is filled again, and what callers notice of it."""
    with (
        raw_peer(SET_BYTES) as peer,
        bed(transport="tcp", data_nodes=DATA + PARITY, arena_mib=ARENA_MIB) as here,
    ):
        space = here.cluster.space(
            "rebuild", block_bytes=BLOCK_BYTES, redundancy=f"ec:{DATA}+{PARITY}", create=True
        )
        blocks = load_set(space, BLOCK_BYTES, SET, SEED)
        victim = here.local.data_nodes[0]
        beside = _beside(_Reader(space, blocks), victim, pairs, latencies)
        config = victim.config_path.read_text()
        victim.config_path.write_text(config + UNBOUNDED)
        probe, memory = native.RawProbe(peer.address), np.zeros(BATCH_BYTES, np.uint8).data
        raw = fastest_stream(probe.receive, memory, sample_bytes)

        def ours() -> Sample:
            return _filled_again(victim)

        def limit() -> Sample:
            seconds = raw()
            return Sample(sample_bytes, seconds)

        taken = alternate(ours, limit, pairs)
    # For each byte that is made, k are read, and it is written.
    ratios = [ratio * (DATA + 1) for ratio in taken.rate_ratios()]
    rates = taken.rates_beside("GB/s", 1e-9)
    return [Figure("repair_vs_limit", "", ratios, Bound(0.5, 0.8), rates), beside]


class _Loss:
    """A node that was killed and started again, empty."""

    def __init__(self, victim: DaemonProcess) -> None:
        victim.kill()
        self._victim = victim
        self._log_from = victim.log_path.stat().st_size
        self._until_s = time.monotonic() + DEADLINE_S
        victim.restart()

    def find(self, event: str) -> dict[str, Any] | None:
        """What the node says of an event in its log since then; None as long as it says nothing."""
        if time.monotonic() >= self._until_s:
            raise RuntimeError(f"no {event!r} within {DEADLINE_S} s: see {self._victim.log_path}")
        with self._victim.log_path.open("rb") as log:
            log.seek(self._log_from)
            lines = log.read().splitlines()
        return next((json.loads(line) for line in lines if event.encode() in line), None)

    def wait_for(self, event: str) -> dict[str, Any]:
        """The same, once it is there."""
        while (found := self.find(event)) is None:
            time.sleep(0.02)
        return found


def _filled_again(victim: DaemonProcess) -> Sample:
    done = _Loss(victim).wait_for(DONE)
    return Sample(done["bytes"], done["seconds"])


class _Reader:
    """Reads random batches, one after the other."""

    def __init__(self, space: holdfast.Space, blocks: int) -> None:
        self._space = space
        self._place = places(space, np.zeros(IN_FLIGHT * BATCH_BYTES, np.uint8))[0]
        self._keys = keys(0, blocks)
        self._random = np.random.default_rng(SEED)

    def p99_s(self, batches: int) -> float:
        """99th percentile over so many batches."""
        seconds = np.empty(batches)
        for turn in range(batches):
            wanted = self._keys[self._random.integers(0, len(self._keys), BATCH)]
            begin = time.perf_counter()
            all_hit(self._space.get(wanted, self._place))
            seconds[turn] = time.perf_counter() - begin
        return float(np.quantile(seconds, 0.99))


def _beside(reader: _Reader, victim: DaemonProcess, pairs: int, latencies: int) -> Figure:
    """What callers notice of a node that is filled again at the default pace, beside one that stays
    empty for as long."""
    config = victim.config_path.read_text()

    def p99_s(pace: str) -> float:
        victim.config_path.write_text(config + pace)
        _Loss(victim).wait_for(BEGUN)
        reader.p99_s(WARM_UP)
        return reader.p99_s(latencies)

    pairs_s = [(p99_s(""), p99_s(HARDLY)) for _ in range(pairs)]
    victim.config_path.write_text(config)
    busy_s, quiet_s = zip(*pairs_s, strict=True)
    beside = {
        "ours": f"{np.median(busy_s) * 1e3:.1f} ms",
        "quiet": f"{np.median(quiet_s) * 1e3:.1f} ms",
    }
    ratios = [busy / quiet for busy, quiet in pairs_s]
    return Figure("ec_get_p99_repairing_vs_quiet", "", ratios, Bound(1.3, 1.1, False), beside)
