"""`holdfast bench`: measures throughput and latency between this machine and a cluster."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from dataclasses import asdict, dataclass
from typing import Annotated, cast, get_args

import numpy as np
import numpy.typing as npt
import typer

from holdfast import Space, Status, Transport
from holdfast.errors import InvalidArgument, Unavailable
from holdfast_cli.commands.blocks.bench_gpu import gpu
from holdfast_cli.connection import connection_of
from holdfast_cli.options import AsJson
from holdfast_cli.output.console import inform, print_listing, progress_bars
from holdfast_kvstore.checks import check_integer
from holdfast_kvstore.settings.option_parsers import size_option, time_option

app = typer.Typer(help="Run quick benchmarks against a cluster.")
KEY_BYTES = 32
EXISTS_BATCH = 256
_COLUMNS = ("call", "GB/s", "keys/s", "p50", "p99", "served")


@app.command("kv")
def kv(
    context: typer.Context,
    block_kib: Annotated[
        int, size_option("Block size, such as 1MiB; a plain number is KiB.", "KiB", 1, 16384)
    ] = 1024,
    batch: Annotated[int, typer.Option(help="Blocks in one call, from 1 to 4096.")] = 32,
    mib: Annotated[
        int,
        size_option(
            "Size of the data set, such as 1GiB; a plain number is MiB.",
            "MiB",
            1,
            names=["--size"],
        ),
    ] = 256,
    seconds: Annotated[
        float,
        time_option("Duration of each read test, such as 10s.", 0.1, names=["--duration"]),
    ] = 3.0,
    transport: Annotated[str, typer.Option(help="auto, tcp, shm or rdma.")] = "auto",
    connections_per_node: Annotated[int, typer.Option(help="From 1 to 16.", metavar="N")] = 2,
    rdma_device: Annotated[str, typer.Option(help="RDMA ports, such as mlx5_0:1:3.")] = "",
    as_json: AsJson = False,
) -> None:
    """Measure the throughput and latency of put, get and exists, one call at a time.

    It creates a space and deletes it afterwards. In a full cluster it may evict other blocks.

    Example: [bold]holdfast bench kv --block-kib 64 --size 1GiB --transport tcp[/]
    """
    check_integer("--batch", batch, 1, 4096)
    if transport not in get_args(Transport):
        raise InvalidArgument(f"transport is {transport!r}, it must be auto, tcp, shm or rdma")
    blocks = max(batch, (mib << 10) // block_kib)
    name = f"holdfast-bench-{os.getpid()}"
    with connection_of(context).cluster(
        cast(Transport, transport), connections_per_node, rdma_device
    ) as cluster:
        space = cluster.space(name, block_bytes=block_kib << 10, create=True)
        try:
            rows = _Measurement(space, blocks, batch, seconds).rows()
            by_rdma = cluster.stats()["rdma_requests"]
            inform(f"{by_rdma:.0f} requests went by RDMA")
            if transport == "rdma" and not by_rdma:
                raise Unavailable("all payload went over TCP: see above, and `holdfast doctor`")
        finally:
            for node, why in cluster.node_errors().items():
                inform(f"data node {node}: {why}")
            cluster.delete_space(name)
    print_listing(_COLUMNS, map(_Result.cells, rows), map(asdict, rows), as_json)


app.command("gpu")(gpu)


@dataclass(frozen=True, slots=True)
class _Result:
    call: str
    bytes_per_s: float | None
    keys_per_s: float
    p50_ms: float
    p99_ms: float
    served_ratio: float

    def cells(self) -> tuple[str, ...]:
        return (
            self.call,
            "-" if self.bytes_per_s is None else f"{self.bytes_per_s / 1e9:.2f}",
            f"{self.keys_per_s:,.0f}",
            f"{self.p50_ms:.2f} ms",
            f"{self.p99_ms:.2f} ms",
            f"{100 * self.served_ratio:.1f} %",
        )


class _Measurement:
    def __init__(self, space: Space, blocks: int, batch: int, seconds: float) -> None:
        self._space = space
        self._batch = batch
        self._seconds = seconds
        self._blocks = blocks
        self._random = np.random.default_rng()
        self._keys = self._random.integers(0, 256, (blocks, KEY_BYTES), dtype=np.uint8)
        self._region = space.allocate(batch * space.block_bytes)
        memory = np.frombuffer(self._region.memory, np.uint8)
        memory[:] = self._random.integers(0, 256, len(memory), dtype=np.uint8)

    def rows(self) -> list[_Result]:
        inform(f"writing {self._blocks} blocks of {self._space.block_bytes} bytes")
        rows = [self._row("put", self._space.block_bytes, self._put())]
        self._warn_if_it_does_not_fit()
        rows.append(self._row("get", self._space.block_bytes, self._repeat("get", self._get)))
        rows.append(self._row("exists", 0, self._repeat("exists", self._exists)))
        self._region.close()
        return rows

    def _warn_if_it_does_not_fit(self) -> None:
        starts = range(0, self._blocks, EXISTS_BATCH)
        stored = sum(
            self._space.exists(self._keys[first : first + EXISTS_BATCH]).count for first in starts
        )
        if stored < self._blocks:
            inform(
                f"the data set does not fit: only {stored} of its {self._blocks} blocks are still "
                "stored, so get will miss the others. Choose a smaller --size; `holdfast status` "
                "shows the capacity",
            )

    def _put(self) -> list[tuple[float, int, int]]:
        calls = []
        with progress_bars() as progress:
            for first in progress.track(range(0, self._blocks, self._batch), description="put"):
                keys = self._keys[first : first + self._batch]
                segments = self._region.blocks(indices=range(len(keys)))
                start = time.perf_counter()
                result = self._space.put(keys, segments, first)
                calls.append((time.perf_counter() - start, len(keys), result.kept))
        if not any(kept for _, _, kept in calls) and result.mask_of(Status.UNREACHABLE).any():
            raise Unavailable("no block reached a data node: see above, and `holdfast doctor`")
        return calls

    def _repeat(
        self, name: str, call: Callable[[], tuple[float, int, int]]
    ) -> list[tuple[float, int, int]]:
        begin = time.perf_counter()
        with progress_bars() as progress:
            task = progress.add_task(name, total=self._seconds)
            calls = [call()]
            while (passed := time.perf_counter() - begin) < self._seconds:
                progress.update(task, completed=passed)
                calls.append(call())
        return calls

    def _get(self) -> tuple[float, int, int]:
        keys = self._some(self._batch)
        segments = self._region.blocks(indices=range(len(keys)))
        start = time.perf_counter()
        result = self._space.get(keys, segments)
        return time.perf_counter() - start, len(keys), result.hits

    def _exists(self) -> tuple[float, int, int]:
        keys = self._some(EXISTS_BATCH)
        start = time.perf_counter()
        result = self._space.exists(keys)
        return time.perf_counter() - start, len(keys), result.count

    def _some(self, count: int) -> npt.NDArray[np.uint8]:
        return self._keys[self._random.integers(0, self._blocks, count)]

    @staticmethod
    def _row(name: str, nbytes: int, calls: list[tuple[float, int, int]]) -> _Result:
        times = np.array([call[0] for call in calls])
        keys, served = sum(call[1] for call in calls), sum(call[2] for call in calls)
        seconds = float(times.sum())
        return _Result(
            call=name,
            bytes_per_s=served * nbytes / seconds if nbytes else None,
            keys_per_s=keys / seconds,
            p50_ms=float(np.percentile(times, 50)) * 1e3,
            p99_ms=float(np.percentile(times, 99)) * 1e3,
            served_ratio=served / keys,
        )
