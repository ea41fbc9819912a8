"""Measures each data node with blocks that only it holds, and finds those that are much slower."""

from __future__ import annotations

import os
import statistics
import time
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from typing import TypeVar

from holdfast import Cluster, Space, Status
from holdfast.errors import Corrupt, HoldfastError, Unavailable
from holdfast_cli.output.console import human_bytes

_SMALL_BYTES, _LARGE_BYTES = 4096, 1 << 20
_BATCH = 8
"""The number of large blocks in one call."""
_SEARCH_ROUNDS = 12
_SEARCH_BATCH = 64
_SMALL_GETS = 20
_T = TypeVar("_T")
_COMPARED = {
    "put_bytes_per_s": "put throughput",
    "get_bytes_per_s": "get throughput",
    "get_p50_ms": "get latency",
    "durable_put_p50_ms": "durable put latency",
}
_NOISE_MS = 0.25
"""Latency differences below this are ignored, because scheduling alone can cause them."""


@dataclass(slots=True)
class NodeSamples:
    """The measurements of one node."""

    put_bytes_per_s: list[float] = field(default_factory=list)
    get_bytes_per_s: list[float] = field(default_factory=list)
    get_s: list[float] = field(default_factory=list)
    durable_put_s: list[float] = field(default_factory=list)
    used_rdma: bool = False
    error: str = ""

    def summary(self) -> dict[str, float | None]:
        """Returns the medians, and the p99 of the get latency. A value without samples is None."""
        gets = sorted(self.get_s)
        return {
            "put_bytes_per_s": _median(self.put_bytes_per_s),
            "get_bytes_per_s": _median(self.get_bytes_per_s),
            "get_p50_ms": _median(gets, 1e3),
            "get_p99_ms": 1e3 * gets[int(0.99 * len(gets))] if gets else None,
            "durable_put_p50_ms": _median(self.durable_put_s, 1e3),
        }


class NodeMeter:
    """Measures the `nodes` in rotation, so that a temporary slowdown affects all of them equally.

    `cluster` is the scratch tenant's client. `durable` says whether all nodes have flash.
    """

    def __init__(self, cluster: Cluster, nodes: Sequence[int], durable: bool) -> None:
        self._cluster = cluster
        self._durable = durable
        self.samples = {node: NodeSamples() for node in nodes}

    def measure(self, seconds_per_node: float) -> None:
        """Fills `samples`. If a node fails, records its error and continues with the others."""
        with ExitStack() as stack:
            large = _Probe(self._cluster, stack, "large", _LARGE_BYTES, _BATCH)
            small = _Probe(self._cluster, stack, "small", _SMALL_BYTES, 1)
            durable = (
                _Probe(self._cluster, stack, "durable", _SMALL_BYTES, 1) if self._durable else None
            )
            for probe in filter(None, (small, large, durable)):
                for node in probe.find_keys(self._working()):
                    self._fail(node, f"stored none of the blocks of the space {probe.name!r}")
            end = time.monotonic() + seconds_per_node * len(self._working())
            rounds = 0
            while self._working() and (rounds < 3 or time.monotonic() < end):
                rounds += 1
                for node in self._working():
                    try:
                        self._turn(node, large, small, durable)
                    except HoldfastError as error:
                        self._fail(node, error.message)

    def _turn(self, node: int, large: _Probe, small: _Probe, durable: _Probe | None) -> None:
        samples = self.samples[node]
        by_rdma = self._cluster.stats()["rdma_requests"]
        nbytes = len(large.keys[node]) * _LARGE_BYTES
        samples.put_bytes_per_s.append(nbytes / large.put(node))
        samples.get_bytes_per_s.append(nbytes / large.get(node))
        samples.used_rdma |= self._cluster.stats()["rdma_requests"] > by_rdma
        small.put(node)
        samples.get_s += [small.get(node) for _ in range(_SMALL_GETS)]
        if durable is not None:
            samples.durable_put_s.append(durable.put(node))
            durable.get(node)

    def _working(self) -> list[int]:
        return [node for node, samples in self.samples.items() if not samples.error]

    def _fail(self, node: int, message: str) -> None:
        cause = self._cluster.node_errors().get(node)
        self.samples[node].error = f"{message}: {cause}" if cause else message


class _Probe:
    """A test space without redundancy. For each node, it finds up to `count` keys stored there."""

    def __init__(
        self, cluster: Cluster, stack: ExitStack, name: str, block_bytes: int, count: int
    ) -> None:
        self.name = name
        self.keys: dict[int, list[bytes]] = defaultdict(list)
        self._cluster = cluster
        self._count = count
        is_durable = name == "durable"
        self._space: Space = cluster.space(
            name,
            block_bytes=block_bytes,
            storage_class="durable" if is_durable else "cache",
            create=True,
            force=is_durable,  # Accept a durable space without redundancy.
        )
        self._content = os.urandom(block_bytes)
        self._source = stack.enter_context(self._space.allocate(block_bytes))
        self._source.memory[:block_bytes] = self._content
        self._target = stack.enter_context(self._space.allocate(count * block_bytes))

    def find_keys(self, nodes: Sequence[int]) -> list[int]:
        """Finds keys for each node by putting random ones. Returns the nodes that got no key."""
        batch = _SEARCH_BATCH if self._count == 1 else 2 * self._count
        timeouts = 0
        for _ in range(_SEARCH_ROUNDS * len(nodes)):
            keys = [os.urandom(16) for _ in range(batch)]
            result = self._space.put(keys, self._source.blocks(indices=[0] * batch))
            stored = [
                key for index, key in enumerate(keys) if result.status(index) is Status.STORED
            ]
            if stored:
                for key, block in zip(stored, self._space.stat(stored).blocks, strict=True):
                    if block is not None and len(self.keys[block.node]) < self._count:
                        self.keys[block.node].append(key)
                self._space.delete(stored)
            lacking = {node for node in nodes if len(self.keys[node]) < self._count}
            timeouts += result.count_of(Status.TIMED_OUT) + result.count_of(Status.UNKNOWN) > 0
            # Stop once only failed nodes lack keys, because more puts would only time out again.
            failed = set(self._cluster.node_errors()) if timeouts else set()
            if lacking <= failed or timeouts >= _SEARCH_ROUNDS:
                break
        return [node for node in nodes if not self.keys[node]]

    def put(self, node: int) -> float:
        """Stores the node's blocks again, and returns the seconds that it took."""
        keys = self.keys[node]
        self._space.delete(keys)
        segments = self._source.blocks(indices=[0] * len(keys))
        result, seconds = _timed(lambda: self._space.put(keys, segments))
        if result.stored < len(keys):
            raise Unavailable(f"put to the space {self.name!r} returned {result}")
        return seconds

    def get(self, node: int) -> float:
        """Reads and compares the node's blocks, and returns the seconds that the read took."""
        keys = self.keys[node]
        segments = self._target.blocks(indices=range(len(keys)))
        self._target.memory[:8] = bytes(8)
        result, seconds = _timed(lambda: self._space.get(keys, segments))
        if not result.all_hit:
            raise Unavailable(f"get from the space {self.name!r} returned {result}")
        # Comparing the first block is enough, as the client has verified every block's checksum.
        if bytes(self._target.memory[: len(self._content)]) != self._content:
            raise Corrupt("a block differs from what was written")
        return seconds


def _timed(call: Callable[[], _T]) -> tuple[_T, float]:
    start = time.perf_counter()
    result = call()
    return result, time.perf_counter() - start


def _median(values: Sequence[float], scale: float = 1.0) -> float | None:
    return scale * statistics.median(values) if values else None


def format_value(metric: str, value: float | None) -> str:
    """Formats a throughput or a latency with its unit."""
    if value is None:
        return "-"
    return f"{value:.2f} ms" if metric.endswith("_ms") else f"{human_bytes(value)}/s"


def find_outliers(
    summaries: Mapping[int, Mapping[str, float | None]], factor: float
) -> dict[int, list[str]]:
    """Returns, by node, the metrics that are `factor` times worse than the other nodes' median."""
    outliers: dict[int, list[str]] = {}
    for metric, label in _COMPARED.items():
        values = {node: it for node, found in summaries.items() if (it := found[metric])}
        for node, value in values.items() if len(values) > 1 else ():
            typical = statistics.median(it for other, it in values.items() if other != node)
            is_slow = (
                value > max(factor * typical, typical + _NOISE_MS)
                if metric.endswith("_ms")
                else value < typical / factor
            )
            if is_slow:
                shown, usual = format_value(metric, value), format_value(metric, typical)
                outliers.setdefault(node, []).append(f"{label} {shown} (others: {usual})")
    return outliers
