"""A GPU's kernels, streams and events, through CuPy.

Every call of CUDA is made inside `on_gpu`, and names its stream. CuPy's arrays, streams and events
are not used: they depend on the thread's current stream, which CuPy does not always restore, and
they call CUDA on whichever thread drops them.
"""

from __future__ import annotations

import contextlib
import os
import weakref
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import cache, lru_cache
from pathlib import Path
from threading import Lock
from typing import Any, TypeVar

import numpy as np
import numpy.typing as npt

from holdfast._gpu import crc_tables
from holdfast._gpu.tiles import Layout, tiled_bytes, tiles_of
from holdfast._memory import cuda_driver
from holdfast._memory.device_arrays import order_behind
from holdfast.errors import ForkedError, InvalidArgument, Unavailable, Unsupported
from holdfast_native import crc32c

BLOCKS_MAX = 256
"""The most blocks that one kernel launch handles. It must match paged_copy.cu."""
INDEX_MAX = 2**31 - 1
"""The largest block index, because the kernels use 32-bit indices."""
UNREGISTERED_MEMORY, DEVICE_MEMORY = 0, 2
"""Values of CUDA's enum `cudaMemoryType`."""
_SOURCE = Path(__file__).with_name("paged_copy.cu")
_THREADS = 256
_THREAD_BLOCKS = 16
"""The number of thread blocks per kernel launch. With 2 KiB tiles, 256 KiB are then in flight,
which saturates the bus and leaves most of the GPU's multiprocessors free."""
_MOVES = np.dtype([("block", np.int32, (BLOCKS_MAX,)), ("slot", np.int32, (BLOCKS_MAX,))])
"""The layout of the struct `Moves` in paged_copy.cu."""
_PORTABLE_AND_MAPPED = 3
_INFER_DIRECTION = 4
"""cudaMemcpyDefault."""
_WRITES_ORDERING = 118
"""cudaDevAttrGPUDirectRDMAWritesOrdering."""
_NON_BLOCKING = 1
"""cudaStreamNonBlocking."""
_SLEEPING_WITHOUT_TIMING = 3
"""cudaEventBlockingSync and cudaEventDisableTiming."""
_INITIALIZATION_ERROR = 3
_LAYOUTS_MAX = 1_024
"""The number of layouts whose tables one stream caches on the GPU."""

Numbers = Sequence[int] | npt.NDArray[np.int64]
T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Slots:
    """Slots for blocks in pinned host memory."""

    address: int
    """The address of slot 0, as the GPU sees it."""
    slot_bytes: int
    numbers: Numbers


class Mark:
    """A CUDA event that marks a position in a stream."""

    def __init__(self, device: CudaDevice, stream: int) -> None:
        """Marks the work queued in `stream` so far. `device` must be this thread's current GPU."""
        self._device = device
        runtime, spare = device.cupy.cuda.runtime, device.spare_events
        try:
            self.event = spare.pop()
        except IndexError:
            self.event = runtime.eventCreateWithFlags(_SLEEPING_WITHOUT_TIMING)
        weakref.finalize(self, spare.append, self.event)
        runtime.eventRecord(self.event, stream)

    @property
    def done(self) -> bool:
        """Whether the work before the mark has completed. Always false on a failed GPU."""
        with contextlib.suppress(Unsupported), self._device.current():
            return bool(self._device.cupy.cuda.runtime.eventQuery(self.event) == 0)
        return False


class CudaDevice:
    """One GPU and its kernels. It queues only events, never work, in a caller's CUDA stream."""

    def __init__(self, cupy: Any, index: int) -> None:
        self.cupy = cupy
        self.index = index
        self.spare_events: list[int] = []
        with self.current():
            try:
                _load_compiler()
                # This is the newest standard that the compiler of CUDA 12 knows.
                module = cupy.RawModule(code=_SOURCE.read_text(), options=("--std=c++20",))
                self.copy_kernel = module.get_function("paged_copy")
                self.checksum_kernel = module.get_function("paged_sum")
                # Use a private pool, because memory that is free in CuPy's default pool may still
                # be in use by the application's streams.
                self.pool = cupy.cuda.MemoryPool()
                self.control = CudaStream(self)
                """The stream for work that a caller's thread waits for."""
            except Exception as error:  # The compiler, driver and runtime share no error type.
                raise Unsupported(
                    f"CuPy failed to prepare the copy kernel for GPU {index}: {error}"
                ) from error

    def current(self) -> contextlib.AbstractContextManager[None]:
        """Returns a context in which this thread can make CUDA calls on this GPU."""
        return on_gpu(self.cupy, self.index)

    def mark(self, arrays: Iterable[Any] = (), stream: int | None = None) -> Mark:
        """Returns a mark after the work queued in `stream`, or else in the arrays' streams."""
        runtime = self.cupy.cuda.runtime
        try:
            with self.current():
                if stream is not None:
                    return self._mark_callers(stream)
                # A new stream, so that this call does not wait for the streams of other calls.
                with temporary_stream(self.cupy) as joined:
                    for other in {order_behind(array, joined) for array in arrays}:
                        if other is not None:
                            mark = self._mark_callers(other)
                            runtime.streamWaitEvent(joined, mark.event)
                    return self._mark_callers(joined)
        except runtime.CUDARuntimeError as error:
            raise Unavailable(
                f"failed to record an event in the caller's stream on GPU {self.index}: {error}"
            ) from error

    def _mark_callers(self, stream: int) -> Mark:
        if self.cupy.cuda.runtime.streamIsCapturing(stream):
            raise InvalidArgument(
                "the array's stream is being captured into a CUDA graph, and a get or put cannot "
                "be part of one: make the call before or after the capture"
            )
        return Mark(self, stream)

    def flush_remote_writes(self) -> None:
        """Makes the data that NICs wrote visible to kernels, if the GPU does not ensure that."""
        with self.current():
            ordering = self.cupy.cuda.runtime.deviceGetAttribute(_WRITES_ORDERING, self.index)
            if ordering < cuda_driver.FLUSH_TO_OWNER:
                cuda_driver.flush_remote_writes(self.index)

    def pin(self, address: int, nbytes: int) -> int:
        """Pins host memory and returns the address at which kernels find it."""
        runtime = self.cupy.cuda.runtime
        with self.current():
            try:
                runtime.hostRegister(address, nbytes, _PORTABLE_AND_MAPPED)
                return int(runtime.pointerGetAttributes(address).devicePointer)
            except runtime.CUDARuntimeError as error:
                raise Unsupported(
                    f"failed to pin a staging buffer of {nbytes} bytes ({error}): lower "
                    "staging_bytes, or raise this process's locked memory limit"
                ) from error

    def unpin(self, address: int) -> None:
        with self.current():
            self.cupy.cuda.runtime.hostUnregister(address)


class CudaStream:
    """A non-blocking CUDA stream. Every method blocks until its work has completed, and may raise
    CuPy's errors. No method waits for a caller's stream; use `CudaDevice.mark` for that."""

    def __init__(self, device: CudaDevice) -> None:
        self.device = device
        self._runtime = device.cupy.cuda.runtime
        self._lock = Lock()
        self._tiles = lru_cache(_LAYOUTS_MAX)(self._upload_tiles)
        self._factors = lru_cache(_LAYOUTS_MAX)(self._upload_factors)
        with device.current():
            self.ptr: int = self._runtime.streamCreateWithFlags(_NON_BLOCKING)
        with self._completed():
            self._steps = self._upload(crc_tables.steps())
            self._checksums = device.pool.malloc(4 * BLOCKS_MAX)

    def copy(self, layout: Layout, blocks: Numbers, slots: Slots, *, into_pages: bool) -> None:
        """Copies up to BLOCKS_MAX blocks between their pages and one slot each."""
        with self._completed():
            self._launch(
                self.device.copy_kernel,
                *self._blocks(layout, blocks, slots.numbers),
                np.int64(slots.address),
                np.int64(slots.slot_bytes),
                np.int32(into_pages),
            )

    def checksums(self, layout: Layout, blocks: Numbers) -> list[int]:
        """Returns the CRC-32C of up to BLOCKS_MAX blocks, after making NIC writes visible."""
        self.device.flush_remote_writes()
        with self._completed():
            factors, checksum_of_zeros = self._factors(layout)
            found = np.full(len(blocks), checksum_of_zeros, np.uint32)
            self._copy_bytes(self._checksums.ptr, found.ctypes.data, found.nbytes)
            tables = (np.int64(it.ptr) for it in (self._steps, factors, self._checksums))
            self._launch(self.device.checksum_kernel, *self._blocks(layout, blocks, ()), *tables)
            self._synchronize()  # Sleep here, because the copy below would busy-wait.
            self._copy_bytes(found.ctypes.data, self._checksums.ptr, found.nbytes)
        return list(found.tolist())

    def allocate(self, nbytes: int) -> Any:
        """Returns GPU memory that no stream uses. Its `ptr` is valid while it is referenced."""
        with self.device.current():
            return self.device.pool.malloc(nbytes)

    def read(self, address: int, nbytes: int) -> bytes:
        found = np.empty(nbytes, np.uint8)
        with self._completed():
            self._copy_bytes(found.ctypes.data, address, nbytes)
        return found.tobytes()

    def write(self, address: int, data: bytes | memoryview) -> None:
        source = np.frombuffer(data, np.uint8)
        with self._completed():
            self._copy_bytes(address, source.ctypes.data, len(source))

    def close(self) -> None:
        self._tiles.cache_clear()
        self._factors.cache_clear()
        with self.device.current():
            self._runtime.streamDestroy(self.ptr)

    @contextlib.contextmanager
    def _completed(self) -> Iterator[None]:
        """Locks the stream, and waits on exit until its queued work has completed."""
        with self._lock, self.device.current():
            try:
                yield
            finally:
                self._synchronize()

    def _synchronize(self) -> None:
        mark = Mark(self.device, self.ptr)
        self._runtime.eventSynchronize(mark.event)

    def _launch(self, kernel: Any, *arguments: Any) -> None:
        kernel((_THREAD_BLOCKS,), (_THREADS,), arguments, stream=self)

    def _copy_bytes(self, target: int, source: int, nbytes: int) -> None:
        """Queues a copy. CUDA has finished with any pageable memory when this returns."""
        self._runtime.memcpyAsync(target, source, nbytes, _INFER_DIRECTION, self.ptr)

    def _blocks(self, layout: Layout, blocks: Numbers, slots: Numbers) -> tuple[Any, ...]:
        """Returns the first four arguments of both kernels."""
        moves = np.zeros(1, _MOVES)
        moves["block"][0, : len(blocks)] = blocks
        moves["slot"][0, : len(slots)] = slots
        table, count = self._tiles(layout)
        return np.int64(table.ptr), np.int32(count), moves, np.int32(len(blocks))

    def _upload(self, values: npt.NDArray[Any]) -> Any:
        values = np.ascontiguousarray(values)
        memory = self.device.pool.malloc(values.nbytes)
        self._copy_bytes(memory.ptr, values.ctypes.data, values.nbytes)
        return memory

    def _upload_tiles(self, layout: Layout) -> tuple[Any, int]:
        tiles = tiles_of(layout)
        return self._upload(tiles), len(tiles)

    def _upload_factors(self, layout: Layout) -> tuple[Any, int]:
        tiles = tiles_of(layout)
        return self._upload(crc_tables.factors(tiles)), crc32c(bytes(tiled_bytes(tiles)))


@contextlib.contextmanager
def on_gpu(cupy: Any, index: int | None) -> Iterator[None]:
    """Prepares this thread for CUDA calls on GPU `index`, and restores its state on exit.

    None keeps the current GPU. Raises ForkedError or Unsupported if CUDA cannot be used.
    """
    runtime = cupy.cuda.runtime
    try:
        current = runtime.getDevice()
    except runtime.CUDARuntimeError as error:
        if error.status == _INITIALIZATION_ERROR:
            raise ForkedError(
                f"CUDA cannot be used ({error}), as happens in a child that was forked after CUDA "
                'had started: start processes with the method "spawn"'
            ) from error
        raise Unsupported(f"CUDA cannot be used: {error}") from error
    with cuda_driver.relaxed_capture_mode():
        if index is None or index == current:
            yield
            return
        if index >= (count := runtime.getDeviceCount()):
            raise Unsupported(f"there is no GPU {index}: this process sees {count}")
        with cuda_driver.primary_context(index):
            yield


def off_thread(call: Callable[[], T]) -> T:
    """Runs `call` on a new thread, so that the caller's thread keeps its CUDA state.

    CuPy calls `cudaSetDevice` when a thread first loads or launches a kernel. `on_gpu` cannot undo
    that on a thread that had no CUDA context before.
    """
    with ThreadPoolExecutor(1, "holdfast-cuda") as thread:
        return thread.submit(call).result()


@contextlib.contextmanager
def temporary_stream(cupy: Any) -> Iterator[int]:
    """Yields a new stream of the current GPU. Work queued in it continues after the exit."""
    stream = cupy.cuda.runtime.streamCreateWithFlags(_NON_BLOCKING)
    try:
        yield stream
    finally:
        cupy.cuda.runtime.streamDestroy(stream)


def cuda_device(index: int) -> CudaDevice:
    """Returns the GPU with this number. Raises ForkedError or Unsupported."""
    return _opened(load_cupy(), index, os.getpid())


def locate(cupy: Any, address: int, index: int | None = None) -> tuple[int, int]:
    """Returns the GPU that an address belongs to and its `cudaMemoryType`. Raises Unsupported.

    `index` is the GPU that the array claims to be on, if it names one.
    """
    if index is None:
        with on_gpu(cupy, None):
            try:
                index = cuda_driver.gpu_of(address)
            except Unsupported:
                return 0, UNREGISTERED_MEMORY
    runtime = cupy.cuda.runtime
    try:
        with on_gpu(cupy, index):
            attributes = runtime.pointerGetAttributes(address)
    except runtime.CUDARuntimeError as error:
        raise Unsupported(f"CUDA failed to look up the address {address:#x}: {error}") from error
    return attributes.device, attributes.type


@cache
def _opened(cupy: Any, index: int, _process: int) -> CudaDevice:
    """Opens a GPU. `_process` is in the cache key, as a forked child needs its own streams."""
    return off_thread(lambda: CudaDevice(cupy, index))


def _load_compiler() -> None:
    """Preloads NVRTC, because CuPy 13 cannot find it when it is installed as a wheel. A failure is
    ignored here, because CuPy reports it later."""
    with contextlib.suppress(ImportError, RuntimeError):
        from cuda.pathfinder import load_nvidia_dynamic_lib

        load_nvidia_dynamic_lib("nvrtc")


def load_cupy() -> Any:
    """Imports and returns CuPy. Raises Unsupported if it is not installed."""
    try:
        import cupy
    except ImportError as error:
        raise Unsupported(
            "GPU memory requires CuPy: install cupy-cuda13x (cupy-cuda12x for CUDA 12) into this "
            f"environment, best through Holdfast's extra cuda13 or cuda12 ({error})"
        ) from error
    return cupy
