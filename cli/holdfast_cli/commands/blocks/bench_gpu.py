"""`holdfast bench gpu`: checks and measures round trips between a GPU and a cluster."""

from __future__ import annotations

import contextlib
import importlib.util
import os
import time
from collections.abc import Callable, Iterator
from dataclasses import asdict, dataclass
from typing import Annotated, Any, cast, get_args

import numpy as np
import typer

from holdfast import Cluster, Gpu, Plane, Region, Segments, Space, Transport
from holdfast.errors import Corrupt, HoldfastError, InvalidArgument, Unavailable, Unsupported
from holdfast_cli.connection import connection_of
from holdfast_cli.options import AsJson
from holdfast_cli.output.console import inform, print_listing
from holdfast_kvstore.settings.option_parsers import size_option

_BLOCK_BYTES = 1 << 20
_KEY_BYTES = 16
_LAYERS = 32
_BUSY_FILLS = 32
"""How many kernels are queued to keep the CUDA stream busy before each put or get. If the put or
get fails to wait for them, it transfers wrong bytes, which the benchmark detects."""
_DEADLINE_S = 120.0
_TORCH_TYPES = ("bfloat16", "float8_e4m3fn")


def gpu(
    context: typer.Context,
    index: Annotated[int, typer.Option("--gpu", help="The GPU's number.", metavar="N")] = 0,
    mib: Annotated[
        int,
        size_option(
            "Size of the array, such as 1GiB; a plain number is MiB.",
            "MiB",
            1,
            65536,
            names=["--size"],
        ),
    ] = 128,
    redundancy: Annotated[str, typer.Option(help="single, mirror:N or ec:K+M.")] = "single",
    transport: Annotated[str, typer.Option(help="auto, tcp, shm or rdma.")] = "auto",
    rdma_device: Annotated[str, typer.Option(help="RDMA ports, such as mlx5_0:1:3.")] = "",
    as_json: AsJson = False,
) -> None:
    """Move arrays between a GPU and the cluster, check every byte, and show path and bandwidth.

    It needs CuPy. It creates spaces and a volume, and deletes them afterwards.

    Example: [bold]holdfast bench gpu --size 1GiB --transport rdma[/]
    """
    if transport not in get_args(Transport):
        raise InvalidArgument(f"transport is {transport!r}, it must be auto, tcp, shm or rdma")
    rows: list[_Row] = []
    with connection_of(context).cluster(cast(Transport, transport), 2, rdma_device) as cluster:
        for direct in _paths(index, rdma_device):
            with Gpu(index, direct=direct) as opened:
                rows += _RoundTrips(cluster, opened, mib, redundancy).rows()
    columns = ("case", "path", "put GB/s", "get GB/s")
    print_listing(columns, map(_Row.cells, rows), map(asdict, rows), as_json)


def _paths(index: int, rdma_device: str) -> list[bool]:
    """Returns the values of `direct` to test: [True, False] if GPUDirect works, else [False]."""
    with Gpu(index, staging_bytes=_BLOCK_BYTES) as opened:
        try:
            inform(f"GPUDirect RDMA works, through {opened.check_direct(rdma_device)}")
        except Unsupported as error:
            inform(f"GPUDirect RDMA is not available: {error}")
            return [False]
    return [True, False]


@dataclass(frozen=True, slots=True)
class _Row:
    case: str
    path: str
    put_bytes_per_s: float
    get_bytes_per_s: float

    def cells(self) -> tuple[str, ...]:
        rates = (self.put_bytes_per_s, self.get_bytes_per_s)
        return (self.case, self.path, *(f"{rate / 1e9:.2f}" for rate in rates))


class _RoundTrips:
    """The benchmark cases for one GPU array. Each case first runs while the CUDA stream is busy, to
    check its bytes. It then runs on an idle stream, to measure its speed."""

    def __init__(self, cluster: Cluster, opened: Gpu, blocks: int, redundancy: str) -> None:
        import cupy

        self._cupy = cupy
        self._cluster = cluster
        self._gpu = opened
        self._blocks = blocks
        self._redundancy = redundancy
        self._name = f"holdfast-bench-gpu-{os.getpid()}"
        self._expected = np.frombuffer(np.random.default_rng().bytes(blocks << 20), np.uint8)
        with cupy.cuda.Device(opened.index):
            self._stream = cupy.cuda.Stream(non_blocking=True)
            with self._stream:
                self._source = cupy.asarray(self._expected)
                self._array = cupy.empty(len(self._expected), np.uint8)

    def rows(self) -> list[_Row]:
        """Runs every case. Raises Corrupt at the first wrong byte."""
        with self._cupy.cuda.Device(self._gpu.index), self._stream:
            rows = [
                self._blocks_case("blocks", self._array, Region.blocks),
                self._blocks_case(f"pages of {_LAYERS} layers", self._array, self._paged),
            ]
            rows += [self._blocks_case(*each, Region.blocks) for each in self._torch_tensors()]
            return [*rows, *self._file_case()]

    def _paged(self, region: Region) -> Segments:
        page_bytes = _BLOCK_BYTES // _LAYERS
        starts = range(0, region.nbytes, self._blocks * page_bytes)
        planes = [Plane(region, start, page_bytes, page_bytes) for start in starts]
        return Segments.paged(planes, range(self._blocks)[::-1])

    def _torch_tensors(self) -> Iterator[tuple[str, Any]]:
        """Yields the array as PyTorch tensors, and keeps PyTorch on the array's CUDA stream."""
        if importlib.util.find_spec("torch") is None:
            return
        import torch

        if torch.cuda.is_available():
            with torch.cuda.stream(torch.cuda.ExternalStream(self._stream.ptr, self._gpu.index)):
                for name in _TORCH_TYPES:
                    yield f"torch.{name}", torch.from_dlpack(self._array).view(getattr(torch, name))

    def _blocks_case(self, case: str, array: Any, lay_out: Callable[[Region], Segments]) -> _Row:
        keys = np.empty((self._blocks, _KEY_BYTES), np.uint8)
        with self._space() as space, self._gpu.register(array, _BLOCK_BYTES) as region:
            segments = lay_out(space.preregister(region))

            def put() -> None:
                keys[:] = np.random.default_rng().integers(0, 256, keys.shape)
                if not (result := space.put(keys, segments, deadline=_DEADLINE_S)).all_kept:
                    raise Unavailable(f"{case}: not every block was stored: {result}")

            def get() -> None:
                if not (result := space.get(keys, segments, deadline=_DEADLINE_S)).all_hit:
                    raise Unavailable(f"{case}: {result}; if blocks were evicted, lower --size")

            return self._measure(case, put, get)

    def _file_case(self) -> list[_Row]:
        try:
            volume = self._cluster.volume(self._name, create=True)
        except HoldfastError as error:
            inform(f"files are left out, because no volume can be created: {error}")
            return []
        try:
            with self._gpu.register(self._array) as region:
                volume.preregister(region)
                return [
                    self._measure(
                        "file",
                        lambda: volume.put("array", region),
                        lambda: volume.read_into("array", region),
                    )
                ]
        finally:
            self._cluster.delete_volume(self._name, force=True)

    @contextlib.contextmanager
    def _space(self) -> Iterator[Space]:
        space = self._cluster.space(
            self._name, block_bytes=_BLOCK_BYTES, redundancy=self._redundancy, create=True
        )
        try:
            yield space
        finally:
            self._cluster.delete_space(self._name)

    def _measure(self, case: str, put: Callable[[], object], get: Callable[[], object]) -> _Row:
        self._round_trip(case, put, get, is_busy=True)
        before = self._gpu.stats()
        put_s, get_s = self._round_trip(case, put, get, is_busy=False)
        moved = {name: count - before[name] for name, count in self._gpu.stats().items()}
        direct, staged = moved["direct_blocks"], moved["staged_blocks"]
        path = "GPUDirect" if direct else "staged"
        if direct and staged:
            path = f"{direct} blocks by GPUDirect, {staged} staged"
        return _Row(case, path, len(self._expected) / put_s, len(self._expected) / get_s)

    def _round_trip(
        self, case: str, put: Callable[[], object], get: Callable[[], object], *, is_busy: bool
    ) -> tuple[float, float]:
        seconds = []
        for call in (put, get):
            for value in range(_BUSY_FILLS):
                self._array.fill(value)
            if call is put:
                self._cupy.copyto(self._array, self._source)
            if not is_busy:
                self._stream.synchronize()
            began_s = time.perf_counter()
            call()
            seconds.append(time.perf_counter() - began_s)
        if not np.array_equal(self._cupy.asnumpy(self._array), self._expected):
            raise Corrupt(f"{case}: the array has wrong bytes after its round trip")
        return seconds[0], seconds[1]
