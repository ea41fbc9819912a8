"""Computes the checksums of blocks that NICs have written to memory of `Region.on_device`.

Such memory has only an address, and its program may have neither CuPy nor CUDA.
"""

from __future__ import annotations

import contextlib
import ctypes
import logging
from collections.abc import Iterator
from functools import partial
from threading import Lock

from holdfast._gpu.cuda_device import (
    BLOCKS_MAX,
    DEVICE_MEMORY,
    CudaDevice,
    cuda_device,
    load_cupy,
    locate,
    off_thread,
)
from holdfast._gpu.transfer import Places, layout_of
from holdfast._memory.region import Region
from holdfast._memory.segments import DeviceSegments
from holdfast._rdma.loopback import TRANSFER_BYTES_MAX, loopback, usable_ports
from holdfast._rdma.verbs import load_verbs
from holdfast.errors import Unsupported
from holdfast_native import crc32c

_LOG = logging.getLogger("holdfast")
_opening = Lock()


def checksums_in_place(segments: DeviceSegments, places: Places, rdma_device: str) -> list[int]:
    """Returns the CRC-32C of the blocks at `places`. Raises Unsupported if it cannot read them."""
    blocks = segments.indices[places]
    try:
        if (device := _device_of(segments)) is None:
            return [crc32c(b"".join(_runs(segments, it, rdma_device))) for it in blocks.tolist()]
        checksums = partial(device.control.checksums, layout_of(segments))
        launches = [blocks[at : at + BLOCKS_MAX] for at in range(0, len(blocks), BLOCKS_MAX)]
        return off_thread(lambda: [it for some in launches for it in checksums(some)])
    except Exception as error:  # pyverbs and CuPy each have errors of their own.
        raise Unsupported(
            f"blocks that were read into GPU memory cannot be verified ({error}): register the "
            "array with Space.register instead of Region.on_device"
        ) from error


def _device_of(segments: DeviceSegments) -> CudaDevice | None:
    """Returns the GPU whose kernels can read all of `segments`, if there is one."""
    with contextlib.suppress(Unsupported):
        (index, kind), *others = {
            locate(load_cupy(), it._native.address) for it in segments.regions
        }
        if kind == DEVICE_MEMORY and not others:
            return cuda_device(index)
    return None


def _runs(segments: DeviceSegments, block: int, rdma_device: str) -> Iterator[bytes]:
    regions = {id(region._native): region for region in segments.regions}
    for native, base, block_stride, runs, run_stride, run_bytes in segments.parts:
        region = regions[id(native)]
        read = _reader_of(region, rdma_device).read if region._is_on_device else ctypes.string_at
        for run in range(runs):
            yield read(native.address + base + block * block_stride + run * run_stride, run_bytes)


def _reader_of(region: Region, rdma_device: str) -> _NicReader:
    with _opening:
        if region._reader is None:
            region._reader = _NicReader(region, rdma_device)
            _LOG.warning(
                "gets into Region.on_device are verified by reading them back through the NIC, "
                "which is slow: install the extra cuda13 or cuda12"
            )
        assert isinstance(region._reader, _NicReader)
        return region._reader


class _NicReader:
    """Reads a region through a loopback queue pair, on the first port that can register it."""

    def __init__(self, region: Region, rdma_device: str) -> None:
        self._lock = Lock()
        failures = []
        for port in usable_ports(rdma_device):
            with contextlib.ExitStack() as stack:
                self._pair = stack.enter_context(loopback(load_verbs(), port))
                try:
                    self._registered, _ = self._pair.device.register_gpu_memory(
                        region._native.address, region.nbytes, readonly=True
                    )
                except Unsupported as error:
                    failures.append(f"{port[0]}: {error}")
                    continue
                self._resources = stack.pop_all()
                return
        raise Unsupported("; ".join(failures))

    def read(self, address: int, nbytes: int) -> bytes:
        key, end = self._registered.rkey, address + nbytes
        with self._lock:
            return b"".join(
                self._pair.read(start, key, min(TRANSFER_BYTES_MAX, end - start))
                for start in range(address, end, TRANSFER_BYTES_MAX)
            )

    def close(self) -> None:
        self._resources.close()
