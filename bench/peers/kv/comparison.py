"""Runs all KV stores at once, samples them in turns, and compares Holdfast with the best peer."""

from __future__ import annotations

import os
import select
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import numpy as np

from bench.figure import Bound, Figure
from bench.pairs import sample_seconds
from bench.peers.folders import PEERS, ROOT
from tests.support.servers import HUGE_PAGES

OURS, SAME_HOST = "Holdfast", "Holdfast on one host"
ERASURE_CODED = "Holdfast with ec:4+2"
STORES = {
    OURS: (Path(sys.prefix), "holdfast_store:HoldfastTcp"),
    SAME_HOST: (Path(sys.prefix), "holdfast_store:HoldfastSameHost"),
    ERASURE_CODED: (Path(sys.prefix), "holdfast_store:HoldfastErasureCoded"),
    "Mooncake": (PEERS, "mooncake_store:Mooncake"),
    "LMCache": (PEERS, "lmcache_store:LMCacheServer"),
    "InfiniStore": (PEERS, "infinistore_store:InfiniStore"),
    "Redis (redis-py)": (PEERS, "redis_store:RedisPy"),
    "Redis (C++ client)": (PEERS, "redis_store:RedisNative"),
}
"""The Python environment and the class of each store."""
ENVIRONMENT = {
    **HUGE_PAGES,
    "PYTHONPATH": str(ROOT),
    "DO_NOT_TRACK": "1",
    "LMCACHE_TRACK_USAGE": "false",
    "LMCACHE_LOG_LEVEL": "WARNING",
    "MC_LOG_LEVEL": "WARNING",
    "MC_TCP_BIND_ADDRESS": "127.0.0.1",
    "GLOG_minloglevel": "1",
}
TIMEOUT_S = 300

Samples = Mapping[str, Sequence[float]]
"""One value per round for each store."""


def measure(rounds: int) -> list[Figure]:
    """Returns the KV figures.

    Those with the engines' default redundancy have no bound: the peers keep one copy on one server,
    so a put of Holdfast moves 1.5 times their bytes, to six servers on the same cores.
    """
    large = sample_stores(list(STORES), 1 << 20, ("put", "get"), rounds)
    over_tcp = [name for name in STORES if name not in (SAME_HOST, ERASURE_CODED)]
    small = sample_stores(over_tcp, 64 << 10, ("latency",), rounds)
    same_host = {name: large["put"][name] for name in (SAME_HOST, OURS)}
    get, put = ({name: large[call][name] for name in over_tcp} for call in ("get", "put"))
    coded = [ERASURE_CODED, *(name for name in over_tcp if name != OURS)]
    ec_get, ec_put = ({name: large[call][name] for name in coded} for call in ("get", "put"))
    return [
        compare("kv_get_vs_best_peer", get, Bound(1.25, 2.0)),
        compare("kv_put_vs_best_peer", put, Bound(1.2, 2.0)),
        compare("kv_ec_get_vs_best_peer", ec_get, None),
        compare("kv_ec_put_vs_best_peer", ec_put, None),
        compare("kv_small_get_vs_best_peer", small["latency"], Bound(0.7, 0.5, at_least=False)),
        compare("kv_put_same_host_vs_tcp", same_host, Bound(1.0, 1.5)),
    ]


def compare(name: str, samples: Samples, bound: Bound | None) -> Figure:
    """Divides the first store's samples, round by round, by those of the best other store.

    The best store is the one with the best median. Samples are seconds if the bound is an upper
    bound, and bytes per second otherwise.
    """
    are_rates = bound is None or bound.at_least
    medians = {store: float(np.median(values)) for store, values in samples.items()}
    first, *others = samples
    best = (max if are_rates else min)(others, key=medians.__getitem__)
    ratios = [ours / theirs for ours, theirs in zip(samples[first], samples[best], strict=True)]
    beside = {
        store: f"{value / 1e9:.2f} GB/s" if are_rates else f"{value * 1e6:.0f} us"
        for store, value in medians.items()
    }
    return Figure(name, "", ratios, bound, beside)


def sample_stores(
    names: Sequence[str], block_bytes: int, operations: Sequence[str], rounds: int
) -> dict[str, Samples]:
    """Returns the samples of each operation. Each round begins with another store."""
    samples: dict[str, dict[str, list[float]]] = {
        operation: {name: [] for name in names} for operation in operations
    }
    with ExitStack() as stack:
        workers = {name: stack.enter_context(_worker(name, block_bytes)) for name in names}
        for turn in range(rounds):
            first = turn % len(names)
            for operation in operations:
                for name in [*names[first:], *names[:first]]:
                    value = workers[name].sample(operation, sample_seconds(rounds))
                    samples[operation][name].append(value)
    return dict(samples)


class _Worker:
    def __init__(self, name: str, process: subprocess.Popen[str], log: Path) -> None:
        self._name, self._process, self._log = name, process, log

    def sample(self, operation: str, seconds: float) -> float:
        print(operation, seconds, file=self._process.stdin, flush=True)
        return self.result()

    def result(self) -> float:
        output = self._process.stdout
        assert output is not None
        line = output.readline() if select.select([output], [], [], TIMEOUT_S)[0] else ""
        if not line:
            log = self._log.read_text(errors="replace")[-3000:]
            raise RuntimeError(f"{self._name} failed or took more than {TIMEOUT_S} s:\n{log}")
        return float(line)


@contextmanager
def _worker(name: str, block_bytes: int) -> Iterator[_Worker]:
    environment, store = STORES[name]
    command = [str(environment / "bin" / "python"), "-m", "bench.peers.kv.worker"]
    with tempfile.TemporaryDirectory() as folder, Path(folder, "log").open("w") as log:
        process = subprocess.Popen(
            [*command, f"bench.peers.kv.{store}", str(block_bytes)],
            cwd=folder,
            env={**os.environ, **ENVIRONMENT},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=log,
            text=True,
            start_new_session=True,
        )
        try:
            worker = _Worker(name, process, Path(log.name))
            worker.result()
            yield worker
        finally:
            with suppress(subprocess.TimeoutExpired):
                process.communicate(timeout=30)
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait(30)
