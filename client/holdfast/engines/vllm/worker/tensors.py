"""The location of each block in the engine's KV tensors."""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from typing import Any

import torch

from holdfast import Region
from holdfast.engines._core.counters import Counters
from holdfast.engines._core.space_handle import CLOSE_S
from holdfast.engines.vllm.gpu.setup import device_memory_of
from holdfast.engines.vllm.settings import VllmSettings
from holdfast.engines.vllm.worker.kv_memory import HostMemory, KvMemory, Page
from holdfast.errors import Unsupported


class KvTensors:
    """The tensors of one worker, by the allocations that they lie in."""

    def __init__(self, tensors: Mapping[str, torch.Tensor], blocks: int) -> None:
        """tensors: of each layer, blocks outermost. blocks: that the engine counts.

        Raises Unsupported for tensors whose blocks cannot be told apart.
        """
        self._tensors = dict(tensors)
        self._blocks = blocks
        self._storages: list[torch.Tensor] = []
        self._numbers: dict[int, int] = {}
        self._pages = {name: self._page(name, tensor) for name, tensor in tensors.items()}

    def pages(self, layers: Sequence[str]) -> list[Page]:
        """The pages of `layers` in order; layers that share another's KV come once."""
        found = [self._pages[name] for name in layers if name in self._pages]
        return list(dict.fromkeys(found))

    def tensor(self, layer: str) -> torch.Tensor:
        """A layer's tensor, as the engine made it."""
        return self._tensors[layer]

    def __contains__(self, layer: str) -> bool:
        return layer in self._pages

    @property
    def on_host(self) -> bool:
        """Whether all of it lies in host memory."""
        return all(storage.device.type == "cpu" for storage in self._storages)

    def block(self, layer: str, number: int) -> list[torch.Tensor]:
        """The bytes of one block in one layer, uint8, as views of the engine's memory."""
        page = self._pages[layer]
        storage = self._storages[page.storage]
        begins = [
            page.base + number * page.stride + run * page.run_stride for run in range(page.runs)
        ]
        return [storage[begin : begin + page.run_bytes] for begin in begins]

    def memory(
        self,
        pages: Mapping[int, Sequence[Page]],
        settings: VllmSettings,
        counters: Counters,
        log: logging.Logger,
    ) -> KvMemory:
        """Memory to move blocks from and to. pages: by the number that a transfer names.

        Raises Unsupported, with what to do, for memory that cannot be reached.
        """
        if not self.on_host:
            return device_memory_of(self._storages, self._blocks, pages, settings, counters, log)
        regions = {
            number: Region.of_buffer(storage.numpy(), 1, CLOSE_S)
            for number, storage in enumerate(self._storages)
        }
        return HostMemory(regions, pages)

    def _page(self, name: str, tensor: Any) -> Page:
        if not isinstance(tensor, torch.Tensor):
            raise Unsupported(
                f"layer {name} keeps its KV cache in an unsupported type, {type(tensor).__name__}"
            )
        rows, odd = divmod(tensor.shape[0], self._blocks)
        if odd or rows < 1:
            raise Unsupported(f"layer {name} has {tensor.shape[0]} rows for {self._blocks} blocks")
        width = tensor.element_size()
        runs, run_stride, run = _stretches(name, tensor)
        stride = tensor.stride(0) * width
        if rows > 1:
            if runs != 1 or run * width != stride:
                raise Unsupported(
                    f"layer {name} has {rows} rows for each block, and they are not contiguous"
                )
            run, stride = run * rows, stride * rows
        storage = self._storage(tensor)
        base = tensor.data_ptr() - self._storages[storage].data_ptr()
        return Page(storage, base, stride, run * width, runs, run_stride * width)

    def _storage(self, tensor: torch.Tensor) -> int:
        whole = tensor.untyped_storage()
        number = self._numbers.setdefault(whole.data_ptr(), len(self._storages))
        if number == len(self._storages):
            empty = torch.empty(0, dtype=torch.uint8, device=tensor.device)
            self._storages.append(empty.set_(whole))
        return number


def _stretches(name: str, tensor: torch.Tensor) -> tuple[int, int, int]:
    """Number, distance and length of the contiguous stretches of one row, elements."""
    axes = sorted(
        (stride, size)
        for stride, size in zip(tensor.stride()[1:], tensor.shape[1:], strict=True)
        if size > 1
    )
    length = 1
    while axes and axes[0][0] == length:
        length *= axes.pop(0)[1]
    if len(axes) > 1:
        raise Unsupported(
            f"the blocks of layer {name} are not contiguous: shape {tuple(tensor.shape)}, strides "
            f"{tensor.stride()}"
        )
    return (axes[0][1], axes[0][0], length) if axes else (1, 0, length)
