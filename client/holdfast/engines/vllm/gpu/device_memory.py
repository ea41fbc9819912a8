"""The engine's KV cache in a GPU's memory."""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from threading import Lock
from typing import TYPE_CHECKING, Any

from holdfast import Gpu, Plane, Region, Segments
from holdfast.engines._core.counters import Counters
from holdfast.engines._core.pending_call import Outcome, PartCalls
from holdfast.engines._core.space_handle import SpaceHandle
from holdfast.engines.vllm.settings import VllmSettings
from holdfast.engines.vllm.step import Blocks
from holdfast.engines.vllm.worker.kv_memory import (
    Page,
    load_parts,
    planes_of,
    save_parts,
    stored_bytes,
    zero_block,
)
from holdfast.errors import Unsupported
from holdfast_kvstore.policies import LIMITS

if TYPE_CHECKING:
    import torch


class DeviceMemory:
    """The engine's KV cache on a GPU, which is transferred through a `Gpu` object.

    Each transfer is ordered after the GPU work that the engine has queued so far, because that work
    may still use the pages. Once a load has ended, the engine's next work may read its pages.
    """

    def __init__(
        self,
        gpu: Gpu,
        storages: Sequence[Any],
        blocks: int,
        pages: Mapping[int, Sequence[Page]],
        stream: Callable[[], Any],
        counters: Counters,
    ) -> None:
        """Takes ownership of `gpu`. Raises Unsupported if a block exceeds its staging memory.

        Args:
            gpu: The GPU that holds the storages.
            storages: The engine's allocations as device arrays, in the order that pages index.
            blocks: The number of blocks in the engine's cache.
            pages: For each `Blocks.group`, the pages that make up a block, in order.
            stream: Returns the engine's current CUDA stream.
            counters: Counts the blocks that were moved by GPUDirect.
        """
        self._gpu = gpu
        self._storages = storages
        self._blocks = blocks
        self._pages = pages
        self._stream = stream
        self._counters = counters
        self.gpu: int | None = gpu.index
        self.regions: list[Region] = []
        self._planes: dict[int, list[list[Plane]]] = {}
        """The planes of each group's blocks, by part. Empty while the memory is unregistered."""
        try:
            self.restore()
        except BaseException:
            gpu.close()
            raise

    def block_bytes(self, group: int) -> int:
        return stored_bytes(self._pages[group])

    def load(self, handle: SpaceHandle, blocks: Blocks) -> DeviceMove:
        parts = self._segments(blocks)
        return DeviceMove("load", load_parts(handle, blocks, parts), parts, self._counters)

    def save(self, handle: SpaceHandle, blocks: Blocks) -> DeviceMove:
        parts = self._segments(blocks)
        return DeviceMove("save", save_parts(handle, blocks, parts), parts, self._counters)

    def clear(self, group: int, block: int) -> None:
        zero_block(self._pages[group], block, self._storages.__getitem__)

    def unregister(self) -> None:
        """Closes the regions, so that no kernel or NIC can access them. Raises DeadlineExceeded."""
        self._planes = {}
        Region.close_all(self.regions)

    def restore(self) -> None:
        """Registers the storages with the `Gpu`. NICs pin them at first use or `preregister`."""
        if self._planes:
            return
        # Leave out blocks above the size limit, because they are always moved in smaller parts.
        sizes = map(self.block_bytes, self._pages)
        largest = max((it for it in sizes if it <= LIMITS.block_bytes_max), default=1)
        self.regions = [self._gpu.register(storage, largest) for storage in self._storages]
        regions = dict(enumerate(self.regions))
        self._planes = {group: planes_of(it, regions) for group, it in self._pages.items()}

    def close(self) -> None:
        """Closes the `Gpu` and the regions. No transfer may be in flight."""
        self._gpu.close()
        Region.close_all(self.regions)

    def _segments(self, blocks: Blocks) -> list[Segments]:
        # Check the ids here. An id that is too high could address another layer in the same region.
        assert all(0 <= number < self._blocks for number in blocks.ids)
        stream = self._stream()
        return [
            Segments.paged(it, blocks.ids).on_stream(stream) for it in self._planes[blocks.group]
        ]


class DeviceMove:
    """A load or save of blocks in GPU memory. It implements the protocol `Moving`."""

    def __init__(
        self, what: str, call: PartCalls, parts: Sequence[Segments], counters: Counters
    ) -> None:
        self.done = call.done
        self.cancel = call.cancel
        self._what = what
        self._call = call
        self._parts = parts
        self._counters = counters
        self._uncounted = Lock()

    def outcome(self) -> Outcome:
        """Waits for the transfer, counts its GPUDirect blocks once, and returns its outcome."""
        outcome = self._call.outcome()
        # A call that was never made has no report.
        reports = [report for part in self._parts if (report := part.gpu_report())]
        direct_blocks = sum(report.direct_blocks for report in reports)
        if direct_blocks and self._uncounted.acquire(blocking=False):
            self._counters.add(f"{self._what}_blocks_direct", direct_blocks)
        waited_s = max((report.stream_wait_s for report in reports), default=0.0)
        # Do not count the wait for the engine's earlier GPU work as load time, because recomputing
        # the blocks would have to wait for it too.
        return replace(outcome, seconds=max(0.0, outcome.seconds - waited_s))


def device_memory_of(
    storages: Sequence[torch.Tensor],
    blocks: int,
    pages: Mapping[int, Sequence[Page]],
    settings: VllmSettings,
    counters: Counters,
    log: logging.Logger,
) -> DeviceMemory:
    """Returns the `DeviceMemory` for a KV cache on a GPU.

    `storages` are the engine's allocations as bytes. Raises Unsupported unless all are on one GPU.
    """
    import torch

    places = {storage.device for storage in storages}
    if len(places) != 1 or next(iter(places)).type != "cuda":
        raise Unsupported(
            f"the KV cache is on unsupported devices: {', '.join(sorted(map(str, places)))}"
        )
    index = next(iter(places)).index
    gpu = open_gpu(index, settings, log)
    return DeviceMemory(
        gpu, storages, blocks, pages, lambda: torch.cuda.current_stream(index), counters
    )


def open_gpu(index: int, settings: VllmSettings, log: logging.Logger) -> Gpu:
    """Returns a GPU with the connector's settings. Tests GPUDirect now, so that no request waits
    for the test."""
    gpu = Gpu(
        index, staging_bytes=settings.staging_bytes, direct=settings.gpu_direct, stop_at_miss=True
    )
    if settings.gpu_direct:
        try:
            gpu.check_direct(settings.rdma_device)
        except Unsupported as error:
            log.warning(
                "gpu_direct is disabled, so blocks are copied through host memory: %s", error
            )
    return gpu
