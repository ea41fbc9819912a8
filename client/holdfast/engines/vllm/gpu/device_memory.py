"""The engine's KV cache in a GPU's memory."""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from threading import Lock
from typing import TYPE_CHECKING, Any

from holdfast import Gpu, Region, Segments
from holdfast.engines._core.counters import Counters
from holdfast.engines._core.pending_call import Outcome, PendingCall
from holdfast.engines._core.space_handle import SpaceHandle
from holdfast.engines.vllm.settings import VllmSettings
from holdfast.engines.vllm.step import Blocks
from holdfast.engines.vllm.worker.kv_memory import Page, planes_of
from holdfast.errors import Unsupported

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
        try:
            self._register()
        except BaseException:
            gpu.close()
            raise
        # Not renewed by `unregister`: opening a space must not pin memory that is unmapped.
        self.regions = list(self._regions.values())

    def block_bytes(self, group: int) -> int:
        """Bytes of one block of `group`."""
        return sum(page.runs * page.run_bytes for page in self._pages[group])

    def load(self, handle: SpaceHandle, blocks: Blocks) -> DeviceMove:
        """Starts to read `blocks`."""
        segments = self._segments(blocks)
        return DeviceMove("load", handle.get(blocks.keys, segments), segments, self._counters)

    def save(self, handle: SpaceHandle, blocks: Blocks) -> DeviceMove:
        """Starts to write `blocks`, whose pages stay as they are until it ends."""
        segments = self._segments(blocks)
        call = handle.put(blocks.keys, segments, blocks.first_position)
        return DeviceMove("save", call, segments, self._counters)

    def unregister(self) -> None:
        """No kernel and no NIC has the pages until the next move. Raises DeadlineExceeded."""
        Region.close_all(self._regions.values())
        self._register()

    def close(self) -> None:
        """Releases the memory; nothing is in flight any more."""
        self._gpu.close()
        Region.close_all(self._regions.values())

    def _register(self) -> None:
        """NICs register the regions only when a call or `Space.preregister` names them."""
        largest = max(map(self.block_bytes, self._pages))
        self._regions = {
            number: self._gpu.register(storage, largest)
            for number, storage in enumerate(self._storages)
        }
        self._planes = {group: planes_of(it, self._regions) for group, it in self._pages.items()}

    def _segments(self, blocks: Blocks) -> Segments:
        # A number beyond the pages could still lie in the allocation, in another layer.
        assert all(0 <= number < self._blocks for number in blocks.ids)
        return Segments.paged(self._planes[blocks.group], blocks.ids).on_stream(self._stream())


class DeviceMove:
    """A `Moving` of blocks in GPU memory."""

    def __init__(
        self, what: str, call: PendingCall, segments: Segments, counters: Counters
    ) -> None:
        self.done = call.done
        self.cancel = call.cancel
        self._what = what
        self._call = call
        self._segments = segments
        self._counters = counters
        self._uncounted = Lock()

    def outcome(self) -> Outcome:
        """Waits for the end and returns what became of the blocks."""
        outcome, report = self._call.outcome(), self._segments.gpu_report()
        if report is None:  # The call was never made.
            return outcome
        if report.direct_blocks and self._uncounted.acquire(blocking=False):
            self._counters.add(f"{self._what}_blocks_direct", report.direct_blocks)
        # Computing the blocks would have waited for the engine's earlier work as well.
        return replace(outcome, seconds=max(0.0, outcome.seconds - report.stream_wait_s))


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
