"""Assembles the memory of a KV cache that is on a GPU."""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence

import torch

from holdfast.engines._core.counters import Counters
from holdfast.engines.vllm.gpu.cuda_device import CudaDevice
from holdfast.engines.vllm.gpu.device_memory import DeviceMemory
from holdfast.engines.vllm.gpu.direct_pages import Allocation, DirectPages, check_gpu_direct
from holdfast.engines.vllm.gpu.tiles import tiled_bytes, tiles_of
from holdfast.engines.vllm.settings import VllmSettings
from holdfast.engines.vllm.worker.kv_memory import Page, joined
from holdfast.errors import Unsupported


def device_memory_of(
    storages: Sequence[torch.Tensor],
    blocks: int,
    pages: Mapping[int, Sequence[Page]],
    settings: VllmSettings,
    counters: Counters,
    log: logging.Logger,
) -> DeviceMemory:
    """storages: the engine's allocations as bytes. Raises Unsupported for other devices."""
    places = {storage.device for storage in storages}
    if len(places) != 1 or next(iter(places)).type != "cuda":
        raise Unsupported(
            f"the KV cache is on unsupported devices: {', '.join(sorted(map(str, places)))}"
        )
    index = next(iter(places)).index
    addresses = [storage.data_ptr() for storage in storages]
    tables = {group: tiles_of(joined(each), addresses) for group, each in pages.items()}
    device = CudaDevice(index, lambda: torch.cuda.current_stream(index).cuda_stream, tables)
    block_bytes = {group: tiled_bytes(tiles) for group, tiles in tables.items()}
    direct = None
    if settings.gpu_direct:
        allocations = [Allocation(it.data_ptr(), it.numel(), it) for it in storages]
        try:
            check_gpu_direct(device, allocations, settings.rdma_device)
            direct = DirectPages(allocations, pages)
        except Unsupported as error:
            log.warning(
                "gpu_direct is disabled, so blocks are copied through host memory: %s", error
            )
    return DeviceMemory(device, block_bytes, blocks, settings, counters, log, direct)
