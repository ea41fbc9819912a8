"""The CUDA implementation of `device.Device`, using cupy."""

from __future__ import annotations

import ctypes
from collections.abc import Callable, Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import Any

import numpy as np

from holdfast.engines.vllm.gpu import crc_tables as sum_tables
from holdfast.engines.vllm.gpu.device import BLOCKS_MAX
from holdfast.engines.vllm.gpu.staging import Staging
from holdfast.engines.vllm.gpu.tiles import Tiles, tiled_bytes
from holdfast.errors import Unsupported
from holdfast_native import crc32c

_SOURCE = Path(__file__).with_name("paged_copy.cu")
_THREADS = 256
_THREAD_BLOCKS = 16
"""With tiles of 2 KiB, 256 KiB on their way: fills the bus, and leaves most processors alone."""
_MOVES = np.dtype([("block", np.int32, (BLOCKS_MAX,)), ("slot", np.int32, (BLOCKS_MAX,))])
"""As `Moves` in paged_copy.cu."""
_PORTABLE_AND_MAPPED = 3
_TO_DEVICE, _TO_HOST = 1, 2
_WRITES_ORDERING, _TO_OWNER, _CURRENT_CONTEXT = 118, 100, 0
"""cudaDevAttrGPUDirectRDMAWritesOrdering, and scope and target of cuFlushGPUDirectRDMAWrites."""


class CudaDevice:
    """One GPU. The engine's own stream is never touched but to record an event in it.

    Not used while the engine captures its graphs: that is over before its first request.
    """

    def __init__(
        self, index: int, compute_stream: Callable[[], int], tables: Mapping[int, Tiles]
    ) -> None:
        """index: the GPU's number in this process. compute_stream: answers the handle of the
        stream that the engine's thread gives its work to. tables: by KV group.

        Raises Unsupported, with what to do, where cupy is missing or cannot build the kernel.
        """
        self.cupy = _cupy()
        self.index = index
        self._compute_stream = compute_stream
        try:
            with self.cupy.cuda.Device(index):
                module = self.cupy.RawModule(code=_SOURCE.read_text(), options=("--std=c++14",))
                self.kernel = module.get_function("paged_copy")
                self.tables = {
                    group: self.cupy.asarray(tiles.view(np.int64))
                    for group, tiles in tables.items()
                }
                self.checksum_kernel = module.get_function("paged_sum")
                self.steps = self.cupy.asarray(sum_tables.steps())
                self.factors = {
                    group: self.cupy.asarray(sum_tables.factors(tiles))
                    for group, tiles in tables.items()
                }
                self.cupy.cuda.get_current_stream().synchronize()
        except Exception as error:  # its own trees of errors: compiler, driver, runtime, loader
            raise Unsupported(
                "the KV cache is in GPU memory, and cupy failed to compile the copy kernel: "
                f"{error}"
            ) from error
        self.tiles = {group: len(tiles) for group, tiles in tables.items()}
        self.checksum_of_zeros = {
            group: crc32c(bytes(tiled_bytes(tiles))) for group, tiles in tables.items()
        }

    def mark(self) -> Any:
        """An event behind everything in the engine's stream."""
        cuda = self.cupy.cuda
        with cuda.Device(self.index):
            event = self.event()
            cuda.runtime.eventRecord(event.ptr, self._compute_stream())
        return event

    def event(self) -> Any:
        """An event that a thread sleeps for."""
        return self.cupy.cuda.Event(block=True, disable_timing=True)

    def flush_remote_writes(self) -> None:
        """Makes what NICs have written visible to kernels, on GPUs that do not see to it by
        themselves. This GPU is the thread's current one. Raises Unsupported where it cannot."""
        if self.cupy.cuda.runtime.deviceGetAttribute(_WRITES_ORDERING, self.index) >= _TO_OWNER:
            return
        if status := _driver().cuFlushGPUDirectRDMAWrites(_CURRENT_CONTEXT, _TO_OWNER):
            raise Unsupported(f"GPU {self.index} failed to flush RDMA writes (CUDA error {status})")

    def peek(self, address: int, nbytes: int) -> bytes:
        """See `Device.peek`."""
        cuda, found = self.cupy.cuda, np.empty(nbytes, np.uint8)
        with cuda.Device(self.index):
            cuda.runtime.deviceSynchronize()
            self.flush_remote_writes()
            cuda.runtime.memcpy(found.ctypes.data, address, nbytes, _TO_HOST)
        return found.tobytes()

    def poke(self, address: int, data: bytes) -> None:
        """See `Device.poke`."""
        cuda, source = self.cupy.cuda, np.frombuffer(data, np.uint8)
        with cuda.Device(self.index):
            cuda.runtime.memcpy(address, source.ctypes.data, len(data), _TO_DEVICE)
            cuda.runtime.deviceSynchronize()

    def stream(self, staging: Staging) -> CudaStream:
        """Raises Unsupported for memory that cannot be pinned."""
        return CudaStream(self, staging)


class CudaStream:
    """A non-blocking stream of one GPU, and the staging memory that it pins."""

    def __init__(self, device: CudaDevice, staging: Staging) -> None:
        self._device = device
        self._staging = staging
        cuda = device.cupy.cuda
        with cuda.Device(device.index):
            try:
                self._stream = cuda.Stream(non_blocking=True)
                self._checksums = device.cupy.empty(BLOCKS_MAX, np.uint32)
                cuda.runtime.hostRegister(staging.address, staging.nbytes, _PORTABLE_AND_MAPPED)
                self._address = cuda.runtime.pointerGetAttributes(staging.address).devicePointer
            except cuda.runtime.CUDARuntimeError as error:
                raise Unsupported(
                    f"failed to pin a staging buffer of {staging.nbytes} bytes ({error}): lower "
                    "staging_bytes, or raise this process's locked memory limit"
                ) from error

    def copy(
        self,
        group: int,
        ids: Sequence[int],
        slots: Sequence[int],
        after: Any,
        *,
        into_pages: bool,
    ) -> None:
        """See `DeviceStream.copy`. One kernel; this thread sleeps until it has ended."""
        device = self._device
        arguments = (
            *self._blocks(group, ids, slots),
            np.int64(self._address),
            np.int64(self._staging.slot_bytes),
            np.int32(into_pages),
        )
        with device.cupy.cuda.Device(device.index), self._stream:
            self._stream.wait_event(after)
            self._run(device.kernel, arguments)

    def checksums(self, group: int, ids: Sequence[int]) -> list[int]:
        """See `DeviceStream.checksums`. One kernel; this thread sleeps until it has ended."""
        device = self._device
        arguments = (
            *self._blocks(group, ids),
            device.steps,
            device.factors[group],
            self._checksums,
        )
        with device.cupy.cuda.Device(device.index), self._stream:
            self._checksums.fill(np.uint32(device.checksum_of_zeros[group]))
            device.flush_remote_writes()
            self._run(device.checksum_kernel, arguments)
            sums: list[int] = device.cupy.asnumpy(self._checksums)[: len(ids)].tolist()
        return sums

    def wait(self, mark: Any) -> None:
        """See `DeviceStream.wait`."""
        with self._device.cupy.cuda.Device(self._device.index):
            mark.synchronize()

    def _blocks(self, group: int, ids: Sequence[int], slots: Sequence[int] = ()) -> tuple[Any, ...]:
        """The first four arguments of both kernels."""
        moves = np.zeros(1, _MOVES)
        moves["block"][0, : len(ids)] = ids
        moves["slot"][0, : len(slots)] = slots
        device = self._device
        return device.tables[group], np.int32(device.tiles[group]), moves, np.int32(len(ids))

    def _run(self, kernel: Any, arguments: tuple[Any, ...]) -> None:
        kernel((_THREAD_BLOCKS,), (_THREADS,), arguments)
        done = self._device.event()
        done.record(self._stream)
        done.synchronize()

    def close(self) -> None:
        """Lets the memory be pageable again."""
        with self._device.cupy.cuda.Device(self._device.index):
            self._device.cupy.cuda.runtime.hostUnregister(self._staging.address)


@cache
def _driver() -> ctypes.CDLL:
    """CUDA's driver, for the one call that cupy lacks."""
    return ctypes.CDLL("libcuda.so.1")


def _cupy() -> Any:
    try:
        import cupy
    except ImportError as error:
        raise Unsupported(
            "the KV cache is in GPU memory, which requires cupy: install cupy-cuda13x "
            "(cupy-cuda12x for CUDA 12) into the engine's environment"
        ) from error
    return cupy
