"""Writes a test pattern with the engine's own cache kernel, to find the real byte layout.

Tensors of equal shape and type can hold different bytes, because packing depends on the CPU and fp8
on scales. Engines whose patterns have the same digest can read each other's blocks. Indexers and
compressors have no such kernel, so their layout is described instead.
"""

from __future__ import annotations

import dataclasses
import math
from typing import Any

import torch
import vllm
from vllm.platforms import current_platform

from holdfast.engines.vllm.model.heads import Heads

CANARY_BLOCK = 1
"""The block that gets the pattern and is restored before any request. vLLM never uses block 0."""
_INDEXER_GROUP = 128
"""The number of values in an indexer's key that share one scale."""


def can_write_pattern(layer: Any, spec: Any) -> bool:
    """Returns whether a layer writes its cache with an operation that `write_pattern` knows."""
    if getattr(spec, "tokens_per_state", 1) != 1 or not getattr(spec, "uses_slot_mapping", True):
        return False
    is_indexer = type(layer).__name__ == "DeepseekV32IndexerCache"
    return is_indexer or hasattr(getattr(layer, "impl", None), "do_kv_cache_update")


def described_layout(layer: Any, spec: Any, cache: torch.Tensor) -> str:
    """Returns a description of everything that selects the kernel which writes a layer's cache. It
    includes the vLLM release and the GPU type, because either may change the bytes."""
    backend = layer.get_attn_backend()
    kinds = (type(layer), type(getattr(layer, "impl", None)), backend, type(spec))
    fields = {field.name: getattr(spec, field.name) for field in dataclasses.fields(spec)}
    platform = (current_platform.device_type, current_platform.get_device_capability())
    page = (tuple(cache.shape[1:]), cache.stride()[1:], cache.dtype)
    names = [f"{kind.__module__}.{kind.__qualname__}" for kind in kinds]
    return repr((vllm.__version__, platform, names, backend.get_name(), fields, page))


def write_pattern(
    layer: Any, cache: torch.Tensor, tokens: int, dtype: torch.dtype, heads: Heads
) -> None:
    """Fills the slice `heads` of the canary's block with the pattern, and its other heads with
    zeros. The pattern is the one that a rank with only those heads would write."""
    slots = torch.arange(tokens, device=cache.device, dtype=torch.int64) + CANARY_BLOCK * tokens
    if type(layer).__name__ == "DeepseekV32IndexerCache":  # Its subclasses have other kernels.
        _write_indexer(layer, cache.squeeze(1) if cache.dim() == 4 else cache, slots, dtype)
        return
    latent = getattr(layer, "kv_lora_rank", None)
    if latent is not None:
        # CUDA's MLA kernel requires the shape [blocks, tokens, width].
        cache = cache.squeeze(1) if cache.dim() == 4 else cache
        content = _pattern((tokens, latent), 1, dtype, cache.device)
        rope = _pattern((tokens, 1, layer.qk_rope_head_dim), 2, dtype, cache.device)
        layer.impl.do_kv_cache_update(
            content, rope, cache, slots, layer.kv_cache_dtype, layer._k_scale
        )
        return
    value_size = getattr(layer, "head_size_v", None) or layer.head_size
    count = layer.num_kv_heads // heads.slices
    before = heads.index * count
    padding = (0, 0, before, layer.num_kv_heads - before - count)
    key, value = (
        torch.nn.functional.pad(_pattern((tokens, count, size), seed, dtype, cache.device), padding)
        for seed, size in ((1, layer.head_size), (2, value_size))
    )
    layer.impl.do_kv_cache_update(layer, key, value, cache, slots)


def _write_indexer(
    layer: Any, cache: torch.Tensor, slots: torch.Tensor, dtype: torch.dtype
) -> None:
    """Writes the pattern to the cache of DeepSeek V3.2's indexer, which has no attention backend.
    Its `head_dim` counts the bytes of a token: fp8 values, and a float32 scale for each group."""
    from vllm import _custom_ops

    values = layer.head_dim // (_INDEXER_GROUP + 4) * _INDEXER_GROUP
    keys = _pattern((len(slots), values), 1, dtype, cache.device)
    _custom_ops.indexer_k_quant_and_cache(keys, cache, slots, _INDEXER_GROUP, "ue8m0")


def _pattern(
    shape: tuple[int, ...], seed: int, dtype: torch.dtype, device: torch.device
) -> torch.Tensor:
    """Returns multiples of 1/64 between -2 and 2, which every key and value dtype holds exactly."""
    steps = torch.arange(math.prod(shape), dtype=torch.int64) * (36 + seed) % 255 - 127
    return (steps.to(torch.float32) / 64).reshape(shape).to(dtype).to(device)
