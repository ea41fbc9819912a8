"""Puts and gets of small and large objects through S3."""

from __future__ import annotations

import itertools
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial

import numpy as np

from bench.figure import Bound, Figure
from bench.pairs import SAMPLE_S
from bench.peers.gateways.s3_client import Endpoint, Request, send
from bench.peers.gateways.store import (
    BUCKET,
    HOLDFAST,
    UNSYNCED,
    Measurement,
    Results,
    Store,
    compare,
    in_turns,
)
from bench.peers.gateways.stores import STORES, ScopedHoldfast
from tests.support.servers import START_TIMEOUT_S

SMALL_BYTES, SMALL_CONNECTIONS = 4 << 10, 64
LARGE_BYTES, LARGE_CONNECTIONS = 64 << 20, 4
LARGE_ROUNDS_MAX = 7
"""Each round leaves one more large object per connection in every store."""
BOUNDS = {
    "put_small": Bound(1.5, 3),
    "get_small": Bound(1.1, 2),
    "put_large": Bound(1.0, 1.5),
    "get_large": Bound(1.0, 2),
    "get_large_scoped": Bound(1.0, 1.5),
}
SCOPED = "holdfast-scoped"
ALL_STORES = {**STORES, SCOPED: ScopedHoldfast}
GROUPS = ("small", "large")
_OFFSETS = 1 << 20


@dataclass
class Bed:
    """A store with a bucket. No two objects have a block in common, which Garage would notice."""

    store: Store
    endpoint: Endpoint
    source: bytes
    objects: int = 0

    def create_bucket(self) -> None:
        """Waits until the store takes objects, which is later than it listens."""
        deadline_s = time.monotonic() + START_TIMEOUT_S
        for request in (Request("PUT", f"/{BUCKET}"), self._request("PUT", SMALL_BYTES, -1)):
            while True:
                try:
                    send(self.endpoint, iter([request]), 1)
                    break
                except RuntimeError:
                    if time.monotonic() > deadline_s:
                        raise
                    time.sleep(0.2)

    def small(self) -> dict[str, Measurement]:
        """Puts new small objects, and then gets them again and again."""
        first = self.objects
        numbers = _for_a_sample(itertools.count(first), at_least=2 * SMALL_CONNECTIONS)
        put = self._sample("PUT", SMALL_BYTES, numbers)
        numbers = _for_a_sample(itertools.cycle(range(first, self.objects)), self.objects - first)
        return {"put_small": put, "get_small": self._sample("GET", SMALL_BYTES, numbers)}

    def large(self) -> dict[str, Measurement]:
        """Puts one new large object on each connection, and then gets them again and again."""
        numbers = range(self.objects, self.objects + LARGE_CONNECTIONS)
        put = self._sample("PUT", LARGE_BYTES, numbers)
        again = _for_a_sample(itertools.cycle(numbers), len(numbers))
        return {"put_large": put, "get_large": self._sample("GET", LARGE_BYTES, again)}

    def _sample(self, method: str, size: int, numbers: Iterable[int]) -> Measurement:
        is_large = size == LARGE_BYTES

        def load() -> tuple[float, float]:
            requests = map(partial(self._request, method, size), numbers)
            connections = LARGE_CONNECTIONS if is_large else SMALL_CONNECTIONS
            count, seconds = send(self.endpoint, requests, connections)
            self.objects += count if method == "PUT" else 0
            return count * (size if is_large else 1), seconds

        return self.store.sample(load)

    def _request(self, method: str, size: int, number: int) -> Request:
        # Multiplying by an odd number permutes the 64-bit integers.
        path = f"/{BUCKET}/objects/{number * 0x9E3779B97F4A7C15 % 2**64:016x}"
        return Request(method, path, self.source, number % _OFFSETS, size)


def _for_a_sample(numbers: Iterator[int], at_least: int) -> Iterator[int]:
    end_s = time.perf_counter() + SAMPLE_S
    yield from itertools.islice(numbers, at_least)
    while time.perf_counter() < end_s:
        yield next(numbers)


def sample(names: Sequence[str], rounds: int, groups: Sequence[str] = GROUPS) -> Results:
    """Returns the samples of the named stores, after a round that warms them up."""
    source = np.random.default_rng(1).bytes(LARGE_BYTES + _OFFSETS)
    results: Results = {}
    with ExitStack() as stack:
        stores = {name: stack.enter_context(ALL_STORES[name]()) for name in names}
        beds = {name: Bed(store, store.serve_s3(), source) for name, store in stores.items()}
        for bed in beds.values():
            bed.store.wait_until_usable()
            bed.create_bucket()
        for group, take, turns in (
            ("small", Bed.small, rounds),
            ("large", Bed.large, min(rounds, LARGE_ROUNDS_MAX)),
        ):
            if group in groups:
                in_turns(beds, 1, take)
                results = {**results, **in_turns(beds, turns, take)}
    return results


def measure(rounds: int) -> list[Figure]:
    """Returns two figures for each load."""
    figures = []
    for load, samples in sample(list(ALL_STORES), rounds).items():
        is_put, is_bytes = load.startswith("put"), load.endswith("large")
        peers = [name for name in STORES if name != HOLDFAST and not (is_put and name == UNSYNCED)]
        figures.append(compare(f"s3_{load}_vs_best_peer", samples, peers, BOUNDS[load], is_bytes))
        if is_put:
            figures.append(compare(f"s3_{load}_vs_unsynced", samples, [UNSYNCED], None, is_bytes))
        else:
            name, bound = f"s3_{load}_scoped_vs_best_peer", BOUNDS.get(f"{load}_scoped")
            figures.append(compare(name, samples, peers, bound, is_bytes, ours=SCOPED))
    return figures
