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
)
from holdfast.errors import Unsupported
from holdfast_kvstore.policies import LIMITS

if TYPE_CHECKING:
    import torch


class DeviceMemory:
    """KV on a GPU, which the client library moves.

    A transfer stands behind the work that the engine had given the GPU when it asked, because a
    page may be in use until then. Once a load has ended, the engine's next work may read its pages.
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
            gpu: The GPU of the storages.
            storages: The engine's allocations as device arrays, as the pages number them.
            blocks: The number of blocks that the engine counts.
            pages: For each number that a transfer names, the parts of a block in order.
            stream: Returns the stream that the engine's thread gives its work to.
            counters: Where the blocks that moved by GPUDirect are counted.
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
        """It is empty while the memory is not registered."""
        try:
            self.restore()
        except BaseException:
            gpu.close()
            raise

    def block_bytes(self, group: int) -> int:
        """Bytes of one stored block of `group`."""
        return stored_bytes(self._pages[group])

    def load(self, handle: SpaceHandle, blocks: Blocks) -> DeviceMove:
        """Starts to read `blocks`."""
        parts = self._segments(blocks)
        return DeviceMove("load", load_parts(handle, blocks, parts), parts, self._counters)

    def save(self, handle: SpaceHandle, blocks: Blocks) -> DeviceMove:
        """Starts to write `blocks`, whose pages stay as they are until it ends."""
        parts = self._segments(blocks)
        return DeviceMove("save", save_parts(handle, blocks, parts), parts, self._counters)

    def unregister(self) -> None:
        """No kernel and no NIC has the pages until `restore`. Raises DeadlineExceeded."""
        self._planes = {}
        Region.close_all(self.regions)

    def restore(self) -> None:
        """NICs register the regions only when a call or `Space.preregister` names them."""
        if self._planes:
            return
        # A block that no space can hold moves only in parts.
        sizes = map(self.block_bytes, self._pages)
        largest = max((it for it in sizes if it <= LIMITS.block_bytes_max), default=1)
        self.regions = [self._gpu.register(storage, largest) for storage in self._storages]
        regions = dict(enumerate(self.regions))
        self._planes = {group: planes_of(it, regions) for group, it in self._pages.items()}

    def close(self) -> None:
        """Releases the memory; nothing is in flight any more."""
        self._gpu.close()
        Region.close_all(self.regions)

    def _segments(self, blocks: Blocks) -> list[Segments]:
        # A number beyond the pages could still lie in the allocation, in another layer.
        assert all(0 <= number < self._blocks for number in blocks.ids)
        stream = self._stream()
        return [
            Segments.paged(it, blocks.ids).on_stream(stream) for it in self._planes[blocks.group]
        ]


class DeviceMove:
    """A `Moving` of blocks in GPU memory."""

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
        """Waits for the end and returns what became of the blocks."""
        outcome = self._call.outcome()
        # A call that was never made has no report.
        reports = [report for part in self._parts if (report := part.gpu_report())]
        direct_blocks = sum(report.direct_blocks for report in reports)
        if direct_blocks and self._uncounted.acquire(blocking=False):
            self._counters.add(f"{self._what}_blocks_direct", direct_blocks)
        waited_s = max((report.stream_wait_s for report in reports), default=0.0)
        # Computing the blocks would have waited for the engine's earlier work as well.
        return replace(outcome, seconds=max(0.0, outcome.seconds - waited_s))


def device_memory_of(
    storages: Sequence[torch.Tensor],
    blocks: int,
    pages: Mapping[int, Sequence[Page]],
    settings: VllmSettings,
    counters: Counters,
    log: logging.Logger,
) -> DeviceMemory:
    """Assembles the memory of a KV cache that is on a GPU.

    storages: the engine's allocations as bytes. Raises Unsupported for other devices.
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
