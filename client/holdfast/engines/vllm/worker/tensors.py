"""The location of each block in the engine's KV tensors."""

from __future__ import annotations

import hashlib
import logging
from collections.abc import Mapping, Sequence
from typing import Any

import torch

from holdfast import Region
from holdfast.engines._core.counters import Counters
from holdfast.engines._core.space_handle import CLOSE_S
from holdfast.engines.vllm.gpu.device_memory import device_memory_of
from holdfast.engines.vllm.model.heads import Heads
from holdfast.engines.vllm.settings import VllmSettings
from holdfast.engines.vllm.worker.canary import (
    CANARY_BLOCK,
    can_write_pattern,
    described_layout,
    write_pattern,
)
from holdfast.engines.vllm.worker.kv_memory import HostMemory, KvMemory, Page, TensorView, page_of
from holdfast.errors import Unsupported


class KvTensors:
    """The KV tensors of one worker, and the allocations that contain them."""

    def __init__(
        self, tensors: Mapping[str, torch.Tensor], blocks: int, modules: Any, dtype: torch.dtype
    ) -> None:
        """`tensors` has each layer's cache, with the engine's `blocks` as its outermost axis.
        `modules` are the attention layers by name, and `dtype` is the type of keys and values
        before they are cached.

        Raises Unsupported for a cache that is not a tensor.
        """
        self._tensors = dict(tensors)
        self._blocks = blocks
        self._modules = modules
        self._dtype = dtype
        self._storages: list[torch.Tensor] = []
        self._numbers: dict[int, int] = {}
        self._views = {name: self._view(name, tensor) for name, tensor in tensors.items()}

    def pages(self, layers: Sequence[str], heads: Heads) -> list[Page]:
        """Returns the pages of the slice `heads` of `layers`. Layers that share KV count once."""
        found = [page_of(name, self._views[name], self._blocks, heads) for name in layers]
        return list(dict.fromkeys(found))

    def canary(self, specs: Mapping[str, Any], block_tokens: int, heads: Heads) -> str:
        """Returns a digest of the byte layout of the slice `heads` of the layers in `specs`. Raises
        Unsupported if the layout cannot be determined."""
        digest = hashlib.sha256()
        for name, spec in specs.items():
            module = self._modules.get(name)
            try:
                if can_write_pattern(module, spec):
                    digest.update(self._pattern_bytes(name, block_tokens, heads))
                elif heads.slices == 1:
                    digest.update(described_layout(module, spec, self._tensors[name]).encode())
                else:
                    raise Unsupported(f"no test pattern shows where layer {name} keeps its heads")
            except (AssertionError, AttributeError, KeyError, TypeError, RuntimeError) as error:
                raise Unsupported(
                    f"this model cannot be offloaded: Holdfast cannot check the byte layout of the "
                    f"cache of layer {name} ({type(module).__name__}), so it could not tell "
                    f"which engines may share it (the test write failed: {error})"
                ) from error
        return digest.hexdigest()

    def _pattern_bytes(self, layer: str, block_tokens: int, heads: Heads) -> bytes:
        """Writes the test pattern to the slice `heads`, returns its bytes, and restores them."""
        whole = self._runs(layer, Heads(heads.ranks))
        before = [run.clone() for run in whole]
        try:
            write_pattern(
                self._modules[layer], self._tensors[layer], block_tokens, self._dtype, heads
            )
            return bytes(torch.cat(self._runs(layer, heads)).cpu().numpy().tobytes())
        finally:
            for run, old in zip(whole, before, strict=True):
                run.copy_(old)

    def __contains__(self, layer: object) -> bool:
        return layer in self._views

    @property
    def on_host(self) -> bool:
        return all(storage.device.type == "cpu" for storage in self._storages)

    def memory(
        self,
        pages: Mapping[int, Sequence[Page]],
        settings: VllmSettings,
        counters: Counters,
        log: logging.Logger,
    ) -> KvMemory:
        """Registers the memory for loads and saves. `pages` is keyed by `Blocks.group`.

        Raises Unsupported for memory on an unsupported device.
        """
        if not self.on_host:
            return device_memory_of(self._storages, self._blocks, pages, settings, counters, log)
        regions = {
            number: Region.of_buffer(storage.numpy(), 1, CLOSE_S)
            for number, storage in enumerate(self._storages)
        }
        return HostMemory(regions, pages)

    def _runs(self, layer: str, heads: Heads) -> list[torch.Tensor]:
        """Returns the bytes of the canary's block in one layer, as views of the engine's memory."""
        (page,) = self.pages([layer], heads)
        first = page.base + CANARY_BLOCK * page.stride
        begins = (first + run * page.run_stride for run in range(page.runs))
        return [self._storages[page.storage][begin : begin + page.run_bytes] for begin in begins]

    def _view(self, name: str, tensor: Any) -> TensorView:
        if not isinstance(tensor, torch.Tensor):
            raise Unsupported(
                f"layer {name} keeps its KV cache in an unsupported type, {type(tensor).__name__}"
            )
        storage, width = self._storage(tensor), tensor.element_size()
        offset = tensor.data_ptr() - self._storages[storage].data_ptr()
        strides = [stride * width for stride in tensor.stride()]
        return TensorView(storage, offset, tensor.shape, strides, width)

    def _storage(self, tensor: torch.Tensor) -> int:
        whole = tensor.untyped_storage()
        number = self._numbers.setdefault(whole.data_ptr(), len(self._storages))
        if number == len(self._storages):
            empty = torch.empty(0, dtype=torch.uint8, device=tensor.device)
            self._storages.append(empty.set_(whole))
        return number
