"""Assembles the memory of a KV cache that is on a GPU."""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from holdfast import Gpu
from holdfast.engines._core.counters import Counters
from holdfast.engines.vllm.gpu.device_memory import DeviceMemory
from holdfast.engines.vllm.settings import VllmSettings
from holdfast.engines.vllm.worker.kv_memory import Page
from holdfast.errors import Unsupported

if TYPE_CHECKING:
    import torch


def device_memory_of(
    storages: Sequence[torch.Tensor],
    blocks: int,
    pages: Mapping[int, Sequence[Page]],
    settings: VllmSettings,
    counters: Counters,
    log: logging.Logger,
) -> DeviceMemory:
    """storages: the engine's allocations as bytes. Raises Unsupported for other devices."""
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
