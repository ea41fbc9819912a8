"""The resources through which the memory of one GPU is moved."""

from __future__ import annotations

import contextlib
import logging
import os
from threading import Lock
from typing import Any

from holdfast._closing import Closing
from holdfast._gpu.cuda_device import (
    DEVICE_MEMORY,
    INDEX_MAX,
    UNREGISTERED_MEMORY,
    CudaStream,
    cuda_device,
    load_cupy,
    locate,
    on_gpu,
    temporary_stream,
)
from holdfast._gpu.direct_probe import DirectReach, probe_gpu_direct
from holdfast._gpu.piece import DirectPath, Route
from holdfast._gpu.staging import CLOSE_S, Staging
from holdfast._gpu.transfer import Request, Transfer
from holdfast._gpu.transfer_queue import TransferQueue
from holdfast._memory.device_arrays import LEGACY_STREAM, cuda_index, device_tensor
from holdfast._memory.dlpack import Tensor
from holdfast._memory.region import Region
from holdfast._memory.segments import DeviceSegments
from holdfast._rdma.driver import RdmaDriver
from holdfast._rdma.port_map import all_ports_of
from holdfast.errors import Closed, ForkedError, InvalidArgument, Unsupported
from holdfast_kvstore.checks import check_deadline, check_integer
from holdfast_native import Region as NativeRegion

_LOG = logging.getLogger("holdfast")
_shared: dict[int, Gpu] = {}
_shared_lock = Lock()


def _forget_shared_in_child() -> None:
    global _shared, _shared_lock
    _shared, _shared_lock = {}, Lock()


os.register_at_fork(after_in_child=_forget_shared_in_child)


class Gpu(Closing):
    """The streams, threads and pinned staging memory for one GPU. It is thread-safe.

    `Space.register` uses `Gpu.shared`. Create one only to change a setting:

        with holdfast.Gpu(0, staging_bytes=1 << 30) as gpu:
            region = space.preregister(gpu.register(array, space.block_bytes))

    Args:
        index: The GPU's number in this process.
        staging_bytes: The pinned host memory, half for gets and half for puts.
        direct: Whether to use GPUDirect RDMA where it works.
        stream_wait_s: How long a call waits for the earlier work of the caller's stream.
        stop_at_miss: Whether a call skips its remaining blocks once a block has failed. This suits
            a KV cache, where only a prefix is useful. Skipped blocks have the reason "not_tried".

    Raises:
        Unsupported: CuPy or the GPU is missing, or the staging memory cannot be pinned.
        ForkedError: This process was forked after CUDA had started.
    """

    def __init__(
        self,
        index: int = 0,
        *,
        staging_bytes: int = 256 << 20,
        direct: bool = True,
        stream_wait_s: float = 60.0,
        stop_at_miss: bool = False,
    ) -> None:
        check_integer("index", index, 0, INDEX_MAX)
        check_integer("staging_bytes", staging_bytes, 1 << 20, 1 << 40)
        check_deadline("stream_wait_s", stream_wait_s)
        self.index = index
        self._device = cuda_device(index)
        self._direct = direct
        self._stream_wait_s = stream_wait_s
        self._probes: dict[str, DirectReach] = {}
        """The results of the GPUDirect test, by the `rdma_device` setting that was tested."""
        self._process = os.getpid()
        self._probe_lock = Lock()
        self._is_closed = False
        path = DirectPath()
        with contextlib.ExitStack() as stack:

            def queue(name: str) -> TransferQueue:
                stream = CudaStream(self._device)
                route = Route(stream, Staging(self._device, staging_bytes // 2), path)
                made = TransferQueue(name, route, stream_wait_s, stop_at_miss)
                return stack.enter_context(contextlib.closing(made))

            self._gets, self._puts = queue("get"), queue("put")
            self._resources = stack.pop_all()

    @classmethod
    def shared(cls, index: int = 0) -> Gpu:
        """Returns the process's default object for a GPU. It is created at the first use, and again
        after it was closed."""
        with _shared_lock:
            if index not in _shared or _shared[index]._is_closed:
                _shared[index] = cls(index)
            return _shared[index]

    def register(self, array: Any, block_bytes: int = 1) -> Region:
        """Registers an array on this GPU without a space. See `Space.register`.

        Args:
            array: A C-contiguous array that supports DLPack or `__cuda_array_interface__`.
            block_bytes: The default block size of `Region.blocks`.

        Raises:
            InvalidArgument: The array is not contiguous, or not on this GPU.
            Unsupported: A block does not fit in the staging memory.
        """
        if self._is_closed:
            raise Closed("this Gpu object is closed")
        check_integer("block_bytes", block_bytes, 1, 2**63 - 1)
        return register_array(array, block_bytes, CLOSE_S, gpu=self)

    def check_direct(self, rdma_device: str = "") -> str:
        """Tests GPUDirect RDMA once, and returns its mechanism: "dma-buf" or "nvidia-peermem".

        A port that fails is named in a warning, and is not used for this GPU's memory.

        Args:
            rdma_device: The ports to test, as for `connect`. The default is all of them.

        Raises:
            Unsupported: GPUDirect works on no port, so blocks are staged. The message has the
                cause.
        """
        reach = self._reach(all_ports_of(rdma_device))
        if not reach.mechanism:
            raise Unsupported(reach.cause)
        return reach.mechanism

    def direct_failures(self, rdma_device: str = "") -> dict[str, str]:
        """Returns the RDMA devices that failed the test of `check_direct`, each with the cause."""
        return dict(self._reach(all_ports_of(rdma_device)).failures)

    def stats(self) -> dict[str, int]:
        """Returns how many blocks were moved so far: `direct_blocks` and `staged_blocks`."""
        return {
            "direct_blocks": self._gets.direct_blocks + self._puts.direct_blocks,
            "staged_blocks": self._gets.staged_blocks + self._puts.staged_blocks,
        }

    def close(self) -> None:
        """Cancels the calls in flight and releases the staging memory. Its regions become
        unusable. Closing twice has no effect."""
        self._is_closed = True
        if os.getpid() == self._process:  # A forked child has neither the threads nor CUDA.
            self._resources.close()

    def _check_process(self) -> None:
        if os.getpid() != self._process:
            raise ForkedError(
                f"this GPU memory was registered by process {self._process}, and CUDA cannot be "
                'used in its forked child: start processes with the method "spawn"'
            )

    def _reach(self, choice: str) -> DirectReach:
        self._check_process()
        with self._probe_lock:
            if choice not in self._probes:
                reach = self._probes[choice] = probe_gpu_direct(self._device, choice)
                if reach.mechanism and reach.failures:
                    _LOG.warning("GPUDirect uses only some ports: %s", reach.cause)
            return self._probes[choice]

    def _goes_direct(self, rdma: RdmaDriver) -> bool:
        if not self._direct:
            return False
        reach = self._probes.get(rdma.choice)
        if reach is None:
            reach = self._reach(rdma.choice)
            if not reach.mechanism:
                _LOG.warning("GPU memory is staged through host memory: %s", reach.cause)
        if reach.mechanism and reach.failures:
            rdma.keep_from_gpu(self.index, reach.failures)
        return bool(reach.mechanism)

    def _start(self, request: Request) -> tuple[TransferQueue, Transfer]:
        self._check_process()
        segments = request.segments
        queue = self._puts if request.is_put else self._gets
        piece_blocks = queue.staging.piece_blocks(segments.block_bytes)
        if segments.blocks and max(segments.indices.max(), -segments.indices.min()) > INDEX_MAX:
            raise InvalidArgument(f"the index of a block in GPU memory exceeds {INDEX_MAX}")
        arrays = (region.memory for region in segments.regions)
        transfer = Transfer(request, self._device.mark(arrays, segments.stream), piece_blocks)
        queue.start(transfer)
        return queue, transfer

    def __repr__(self) -> str:
        return f"<Gpu {self.index}{': closed' if self._is_closed else ''}>"


class ArrayRegion(Region):
    """A registered device array."""

    _is_on_device = True

    def __init__(
        self, array: Any, tensor: Tensor, block_bytes: int, close_s: float, gpu: Gpu
    ) -> None:
        native = NativeRegion.on_device(
            tensor.address, tensor.nbytes, tensor.owner, tensor.readonly
        )
        super().__init__(native, array, block_bytes, close_s)
        self.gpu = gpu
        self.may_go_direct = False

    def rdma_regions(self, rdma: RdmaDriver) -> list[Region]:
        """Returns the memory that NICs access when this region's blocks are moved."""
        staging = [self.gpu._gets.staging.region, self.gpu._puts.staging.region]
        is_direct = self.may_go_direct and self.gpu._goes_direct(rdma)
        return [*staging, self] if is_direct else staging


def register_array(
    array: Any, block_bytes: int, close_s: float, *, gpu: Gpu | None = None, transient: bool = False
) -> ArrayRegion:
    """Registers a device array with `gpu`, or else with the shared object of its GPU.

    A `transient` region serves only one call, so it is staged and not registered with the NICs.
    """
    cupy = gpu._device.cupy if gpu else load_cupy()
    named = cuda_index(array)
    if named is None:
        # This array is read without DLPack, so the stream argument is not used.
        tensor = device_tensor(array, LEGACY_STREAM)
    else:
        with on_gpu(cupy, named), temporary_stream(cupy) as unused:
            tensor = device_tensor(array, unused)
    index, kind = gpu.index if gpu else named or 0, DEVICE_MEMORY
    if tensor.nbytes:  # An empty array has no address.
        index, kind = locate(cupy, tensor.address, named)
    if kind == UNREGISTERED_MEMORY:
        raise InvalidArgument(f"the address {tensor.address:#x} of the array is not GPU memory")
    gpu = gpu or Gpu.shared(index)
    if index != gpu.index:
        raise InvalidArgument(f"the array is on GPU {index}, but this is GPU {gpu.index}")
    gpu._gets.staging.piece_blocks(block_bytes)
    region = ArrayRegion(array, tensor, block_bytes, close_s, gpu)
    # Managed memory migrates, so a NIC cannot pin it.
    region.may_go_direct = kind == DEVICE_MEMORY and tensor.nbytes > 0 and not transient
    return region


def array_regions(segments: DeviceSegments) -> list[ArrayRegion]:
    """Returns the regions of `segments`, or an empty list if they are from `Region.on_device`."""
    regions = [region for region in segments.regions if isinstance(region, ArrayRegion)]
    if regions and (len(regions) < len(segments.regions) or len({it.gpu for it in regions}) > 1):
        raise InvalidArgument(
            "the planes of one call must all be in host memory, or all be arrays of one GPU that "
            "were registered with the same Gpu object"
        )
    return regions
