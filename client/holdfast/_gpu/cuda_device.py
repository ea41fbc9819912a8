"""A GPU's kernels, streams and events, through CuPy."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import cache, lru_cache
from pathlib import Path
from threading import Lock
from typing import Any

import numpy as np
import numpy.typing as npt

from holdfast._gpu import crc_tables
from holdfast._gpu.tiles import Layout, tiled_bytes, tiles_of
from holdfast._memory import cuda_driver
from holdfast._memory.device_arrays import order_behind
from holdfast.errors import Unavailable, Unsupported
from holdfast_native import crc32c

BLOCKS_MAX = 256
"""Blocks of one kernel launch, as in paged_copy.cu."""
INDEX_MAX = 2**31 - 1
"""The kernels number blocks with 32 bits."""
UNREGISTERED_MEMORY, DEVICE_MEMORY = 0, 2
"""Of `cudaMemoryType`."""
_SOURCE = Path(__file__).with_name("paged_copy.cu")
_THREADS = 256
_THREAD_BLOCKS = 16
"""With tiles of 2 KiB, 256 KiB in flight fill the bus and leave most processors alone."""
_MOVES = np.dtype([("block", np.int32, (BLOCKS_MAX,)), ("slot", np.int32, (BLOCKS_MAX,))])
"""As `Moves` in paged_copy.cu."""
_PORTABLE_AND_MAPPED = 3
_INFER_DIRECTION = 4
"""cudaMemcpyDefault."""
_WRITES_ORDERING = 118
"""cudaDevAttrGPUDirectRDMAWritesOrdering."""
_LAYOUTS_MAX = 256
"""Layouts whose tables one stream keeps on the GPU."""

Numbers = Sequence[int] | npt.NDArray[np.int64]


@dataclass(frozen=True, slots=True)
class Slots:
    """Places for blocks in pinned host memory."""

    address: int
    """Of slot 0, as the GPU addresses it."""
    slot_bytes: int
    numbers: Numbers


class CudaDevice:
    """One GPU. A caller's stream is only ever given events to record."""

    def __init__(self, cupy: Any, index: int) -> None:
        self.cupy = cupy
        self.index = index
        try:
            with self.current():
                module = cupy.RawModule(code=_SOURCE.read_text(), options=("--std=c++14",))
                self.copy_kernel = module.get_function("paged_copy")
                self.checksum_kernel = module.get_function("paged_sum")
                self.control = CudaStream(self)
                """For the work that callers' threads wait for."""
        except Exception as error:  # The compiler, driver, runtime and loader each have their own.
            raise Unsupported(
                f"CuPy failed to prepare the copy kernel for GPU {index}: {error}"
            ) from error

    def current(self) -> Any:
        """Returns a context in which this is the thread's current GPU."""
        return self.cupy.cuda.Device(self.index)

    def bind_thread(self) -> None:
        """Makes this the GPU of one of Holdfast's own threads. A thread begins on GPU 0, where its
        CUDA calls would create a context of some hundred megabytes."""
        with contextlib.suppress(self.cupy.cuda.runtime.CUDARuntimeError):  # Later calls report it.
            self.current().use()

    def mark(self, arrays: Iterable[Any] = (), stream: int | None = None) -> Any:
        """Returns an event behind the work so far in `stream`, or else in the arrays' streams."""
        try:
            return self._mark(arrays, stream)
        except self.cupy.cuda.runtime.CUDARuntimeError as error:
            raise Unavailable(
                f"failed to record an event in the caller's stream on GPU {self.index}: {error}"
            ) from error

    def _mark(self, arrays: Iterable[Any], stream: int | None) -> Any:
        cuda = self.cupy.cuda
        with self.current():
            event = self.event()
            if stream is not None:
                cuda.runtime.eventRecord(event.ptr, stream)
                return event
            # A new stream, so that this call does not wait for the streams of other calls.
            joined = cuda.Stream(non_blocking=True)
            for other in {order_behind(array, joined.ptr) for array in arrays} - {None}:
                joined.wait_event(self._mark((), other))
            event.record(joined)
        return event

    def event(self) -> Any:
        """Returns an event for which a waiting thread sleeps."""
        return self.cupy.cuda.Event(block=True, disable_timing=True)

    def flush_remote_writes(self) -> None:
        """Makes what NICs have written visible to kernels, unless the GPU does that itself."""
        with self.current() as current:
            ordering = self.cupy.cuda.runtime.deviceGetAttribute(_WRITES_ORDERING, self.index)
            if ordering < cuda_driver.FLUSH_TO_OWNER:
                current.use()  # The driver needs a context, which a new thread lacks.
                cuda_driver.flush_remote_writes()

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
        """Makes pinned memory pageable again."""
        with self.current():
            self.cupy.cuda.runtime.hostUnregister(address)


class CudaStream:
    """A non-blocking stream. Every method sleeps until its work has ended, and may raise CuPy's
    errors. None of them waits for a caller's stream: see `CudaDevice.mark`."""

    def __init__(self, device: CudaDevice) -> None:
        self.device = device
        self._lock = Lock()
        self._tiles = lru_cache(_LAYOUTS_MAX)(self._upload_tiles)
        self._factors = lru_cache(_LAYOUTS_MAX)(self._upload_factors)
        with device.current():
            self._stream = device.cupy.cuda.Stream(non_blocking=True)
        self.ptr: int = self._stream.ptr
        with self._completed():
            self._steps = device.cupy.asarray(crc_tables.steps())
            self._checksums = device.cupy.empty(BLOCKS_MAX, np.uint32)

    def copy(self, layout: Layout, blocks: Numbers, slots: Slots, *, into_pages: bool) -> None:
        """Copies up to BLOCKS_MAX blocks between their pages and one slot each."""
        with self._completed():
            arguments = (
                *self._blocks(layout, blocks, slots.numbers),
                np.int64(slots.address),
                np.int64(slots.slot_bytes),
                np.int32(into_pages),
            )
            self.device.copy_kernel((_THREAD_BLOCKS,), (_THREADS,), arguments)

    def checksums(self, layout: Layout, blocks: Numbers) -> list[int]:
        """Returns the CRC-32C of up to BLOCKS_MAX blocks, including all that NICs have written."""
        device = self.device
        device.flush_remote_writes()
        with self._completed():
            factors, checksum_of_zeros = self._factors(layout)
            self._checksums.fill(np.uint32(checksum_of_zeros))
            arguments = (*self._blocks(layout, blocks, ()), self._steps, factors, self._checksums)
            device.checksum_kernel((_THREAD_BLOCKS,), (_THREADS,), arguments)
            self._synchronize()  # `asnumpy` would spin instead.
            found: list[int] = device.cupy.asnumpy(self._checksums)[: len(blocks)].tolist()
        return found

    def allocate(self, nbytes: int) -> Any:
        """Returns memory for this stream. CuPy's pool hands out memory that the current stream's
        earlier work may still use, so that must not be a caller's."""
        with self._completed():
            return self.device.cupy.cuda.alloc(nbytes)

    def read(self, address: int, nbytes: int) -> bytes:
        """Returns bytes of the GPU's memory."""
        found = np.empty(nbytes, np.uint8)
        self._copy_bytes(found.ctypes.data, address, nbytes)
        return found.tobytes()

    def write(self, address: int, data: bytes | memoryview) -> None:
        """Writes bytes to the GPU's memory."""
        source = np.frombuffer(data, np.uint8)
        self._copy_bytes(address, source.ctypes.data, len(source))

    def _copy_bytes(self, target: int, source: int, nbytes: int) -> None:
        with self._completed():
            runtime = self.device.cupy.cuda.runtime
            runtime.memcpyAsync(target, source, nbytes, _INFER_DIRECTION, self.ptr)

    @contextlib.contextmanager
    def _completed(self) -> Iterator[None]:
        """Makes this the current stream, and waits at the end for what it was given."""
        with self._lock, self.device.current(), self._stream:
            try:
                yield
            finally:
                self._synchronize()

    def _synchronize(self) -> None:
        done = self.device.event()
        done.record(self._stream)
        done.synchronize()

    def _blocks(self, layout: Layout, blocks: Numbers, slots: Numbers) -> tuple[Any, ...]:
        """Returns the first four arguments of both kernels."""
        moves = np.zeros(1, _MOVES)
        moves["block"][0, : len(blocks)] = blocks
        moves["slot"][0, : len(slots)] = slots
        table, count = self._tiles(layout)
        return table, np.int32(count), moves, np.int32(len(blocks))

    def _upload_tiles(self, layout: Layout) -> tuple[Any, int]:
        tiles = tiles_of(layout)
        return self.device.cupy.asarray(tiles.view(np.int64)), len(tiles)

    def _upload_factors(self, layout: Layout) -> tuple[Any, int]:
        tiles = tiles_of(layout)
        factors = self.device.cupy.asarray(crc_tables.factors(tiles))
        return factors, crc32c(bytes(tiled_bytes(tiles)))


def cuda_device(index: int) -> CudaDevice:
    """Returns the GPU with this number. Raises Unsupported, with what to do."""
    return _opened(load_cupy(), index, os.getpid())


def locate(cupy: Any, address: int) -> tuple[int, int]:
    """Returns the GPU that an address belongs to and its `cudaMemoryType`. Raises Unsupported."""
    runtime = cupy.cuda.runtime
    try:
        attributes = runtime.pointerGetAttributes(address)
    except runtime.CUDARuntimeError as error:
        raise Unsupported(f"CUDA failed to look up the address {address:#x}: {error}") from error
    return attributes.device, attributes.type


@cache
def _opened(cupy: Any, index: int, _process: int) -> CudaDevice:
    """A forked child must not use its parent's streams."""
    return CudaDevice(cupy, index)


def load_cupy() -> Any:
    """Returns CuPy. Raises Unsupported, with what to install."""
    try:
        import cupy
    except ImportError as error:
        raise Unsupported(
            "GPU memory requires CuPy: install cupy-cuda13x (cupy-cuda12x for CUDA 12) "
            f"into this environment ({error})"
        ) from error
    return cupy
