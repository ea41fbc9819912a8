"""The cost of TLS and of encrypted flash: a cluster with it against the same cluster without."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import replace

import numpy as np

import holdfast
from bench.batches import (
    BATCH_BYTES,
    BLOCK_BYTES,
    IN_FLIGHT,
    all_hit,
    all_stored,
    pipelined,
    places,
)
from bench.bed import BATCH, MIB, Bed, keys, load_set, source
from bench.cpu import cpu_seconds
from bench.figure import Bound, Figure
from bench.pairs import Sample, alternate
from bench.raw_peer import SEED

SET_BYTES = 512 * MIB
SMALL_BYTES = 64 << 10
SMALL_GETS = 2_000
BOUNDS = {"encrypted_put_cpu_vs_plain": Bound(2.3, 1.8, at_least=False)}
Workload = Callable[[Bed], Callable[[], Sample]]


def measure_tls(pairs: int) -> list[Figure]:
    """Figures of gets and puts of memory over TCP."""
    plain = holdfast.LocalLayout(arena_mib=768)
    workloads = {"tls_get": _gets, "tls_get_64kib": _small_gets, "tls_put": _puts}
    return _compare(replace(plain, tls=True), plain, workloads, pairs)


def measure_flash(pairs: int) -> list[Figure]:
    """Figures of durable blocks, whose set is four times as large as the node's memory. CPU time
    is the node's alone."""
    plain = holdfast.LocalLayout(arena_mib=128, flash_mib=2048)
    workloads = {"encrypted_get": _durable_gets, "encrypted_put": _durable_puts}
    figures = _compare(replace(plain, encryption=True), plain, workloads, pairs)
    return [replace(figure, bound=BOUNDS.get(figure.name)) for figure in figures]


def _compare(
    secure: holdfast.LocalLayout,
    plain: holdfast.LocalLayout,
    workloads: Mapping[str, Workload],
    pairs: int,
) -> list[Figure]:
    figures = []
    with ExitStack() as stack:
        beds = [stack.enter_context(_bed(layout)) for layout in (secure, plain)]
        for name, workload in workloads.items():
            taken = alternate(workload(beds[0]), workload(beds[1]), pairs)
            rates = taken.rates_beside("GB/s", 1e-9)
            figures.append(Figure(f"{name}_vs_plain", "", taken.rate_ratios(), None, rates))
            if taken.limit[0].cpu_s:
                figures.append(Figure(f"{name}_cpu_vs_plain", "", taken.cpu_ratios(), None, {}))
    return figures


@contextmanager
def _bed(layout: holdfast.LocalLayout) -> Iterator[Bed]:
    with (
        holdfast.LocalCluster(layout) as local,
        local.connect(transport="tcp", connections_per_node=1) as cluster,
    ):
        yield Bed(local, cluster)


def _gets(here: Bed, storage_class: str = "cache") -> Callable[[], Sample]:
    space = here.cluster.space(
        "gets", block_bytes=BLOCK_BYTES, storage_class=storage_class, create=True, force=True
    )
    load_set(space, BLOCK_BYTES, SET_BYTES, SEED)
    blocks_of = places(space, source(IN_FLIGHT * BATCH_BYTES, SEED))

    def start(turn: int) -> holdfast.Pending[holdfast.GetResult]:
        return space.futures.get(keys(turn * BATCH, BATCH), blocks_of[turn % IN_FLIGHT])

    return lambda: pipelined(start, SET_BYTES, here.node_pids, all_hit)


def _durable_gets(here: Bed) -> Callable[[], Sample]:
    return _with_node_cpu(here, _gets(here, "durable"))


def _small_gets(here: Bed) -> Callable[[], Sample]:
    space = here.cluster.space("small", block_bytes=SMALL_BYTES, create=True)
    load_set(space, SMALL_BYTES, SMALL_GETS * SMALL_BYTES, SEED)
    place, all_keys = space.register(np.zeros(SMALL_BYTES, np.uint8)).blocks(), keys(0, SMALL_GETS)

    def sample() -> Sample:
        begin = time.perf_counter()
        for block in range(SMALL_GETS):
            all_hit(space.get(all_keys[block : block + 1], place))
        return Sample(SMALL_GETS * SMALL_BYTES, time.perf_counter() - begin)

    return sample


def _puts(here: Bed, storage_class: str = "cache") -> Callable[[], Sample]:
    """Each sample stores the set again, after an untimed delete."""
    space = here.cluster.space(
        "puts", block_bytes=BLOCK_BYTES, storage_class=storage_class, create=True, force=True
    )
    blocks_of = places(space, source(IN_FLIGHT * BATCH_BYTES, SEED))

    def start(turn: int) -> holdfast.Pending[holdfast.PutResult]:
        return space.futures.put(keys(turn * BATCH, BATCH), blocks_of[turn % IN_FLIGHT])

    def sample() -> Sample:
        space.delete(keys(0, SET_BYTES // BLOCK_BYTES))
        return pipelined(start, SET_BYTES, here.node_pids, all_stored)

    return sample


def _durable_puts(here: Bed) -> Callable[[], Sample]:
    return _with_node_cpu(here, _puts(here, "durable"))


def _with_node_cpu(here: Bed, take: Callable[[], Sample]) -> Callable[[], Sample]:
    """Leaves out the client's CPU time, which encryption at rest does not change."""

    def sample() -> Sample:
        before = sum(map(cpu_seconds, here.node_pids))
        taken = take()
        return replace(taken, cpu_s=sum(map(cpu_seconds, here.node_pids)) - before)

    return sample
