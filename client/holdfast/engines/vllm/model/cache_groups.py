"""Reads a KV-cache group of any supported vLLM version.

Up to 0.34, the class of a layer's spec determines the kind of cache. From 0.35 on, the class of the
group's manager does.
"""

from __future__ import annotations

import dataclasses
from dataclasses import dataclass
from typing import Any

from vllm.v1 import kv_cache_interface

from holdfast.engines.vllm.model.engine_settings import default_of
from holdfast.engines.vllm.scheduler.groups import Kind
from holdfast.errors import Unsupported

_KINDS: tuple[tuple[Kind, str, str, str | None], ...] = (
    ("full", "FullAttentionSpec", "FullAttentionManager", None),
    ("state", "MambaSpec", "MambaManager", None),
    ("window", "SlidingWindowSpec", "SlidingWindowManager", "sliding_window"),
    ("chunk", "ChunkedLocalAttentionSpec", "ChunkedLocalAttentionManager", "attention_chunk_size"),
)
"""For each kind of cache: our name, vLLM's spec and manager classes, and its window's field."""
_SPECS = frozenset(
    {"AttentionSpec", "FullAttentionSpec", "SlidingWindowSpec", "ChunkedLocalAttentionSpec",
     "MLAAttentionSpec", "SlidingWindowMLASpec", "NVFP4AttentionSpec", "MambaSpec",
     "SelfAddressedMLASpec", "SdsaCoreSpec", "SdsaIndexerSpec"}
)  # fmt: skip
"""The spec classes whose blocks depend only on the prefix. Their subclasses are not trusted."""
_FIELDS = """
    alignment attention_chunk_size block_size block_stride_alignment bounded_replay cache_dtype_str
    cache_role component_specs dcp_sharded dtype dtypes enable_kv_transfer enable_prefix_caching
    extra_retained_tokens head_size head_size_v is_draft is_eagle_group is_index_group_leader
    kv_cache_spec kv_cache_specs kv_head_major_slots kv_quant_mode layer_names mamba_cache_mode
    mamba_type manager_config max_tp_shards model_version num_head_slots num_heads num_kv_heads
    num_prefill_checkpoint_blocks num_speculative_blocks page_size_padded
    prefill_checkpoint_alignment prefill_chunk_alignment role same_step_hits shapes sliding_window
    state_alignment state_content_bytes tokens_per_state topk_buffer_width tp_replicated
    unprojected_specs
"""
"""The fields that may have any value in a group, a spec or a manager's parameters. All other
fields, such as `non_causal`, must have their default."""


@dataclass(frozen=True, slots=True)
class CacheGroup:
    """The properties of one of vLLM's KV-cache groups that the connector needs."""

    kind: Kind | None
    """The kind of cache, or None if Holdfast cannot store it."""
    description: str
    """The names of vLLM's spec or manager classes, for error messages."""
    block_tokens: int
    window: int | None
    """The tokens in an attention chunk, or in the window plus those that a drafter also keeps."""
    dcp_sharded: bool
    """Whether decode context parallelism spreads a block's tokens over ranks."""
    is_cached: bool
    """Whether vLLM's own prefix cache stores the group. It does not store a compressor's ring
    buffer, which is empty at the end of any hit, or windows that are recomputed after every hit."""
    aligned_states: bool
    """Whether recurrent states are kept at the ends of blocks."""


def layer_specs(group: Any) -> dict[str, Any]:
    """Returns the spec of each layer of a group, in the same form for every version. A layer that
    uses the KV of another one may have none."""
    holder = getattr(group, "kv_cache_spec", group)
    if hasattr(holder, "kv_cache_specs"):
        return dict(holder.kv_cache_specs)
    return dict.fromkeys(group.layer_names, holder)


def holds_plain_numbers(spec: Any) -> bool:
    """Returns whether a layer's pages have no scales or packed values in them."""
    if hasattr(spec, "dtypes"):
        return all(dtype.itemsize > 1 for dtype in spec.dtypes)
    is_plain_fp8 = spec.kv_quant_mode.name == "FP8_PER_TENSOR"
    return spec.state_content_bytes is None and (spec.dtype.itemsize > 1 or is_plain_fp8)


def check_group(number: int, group: Any) -> None:
    """Raises Unsupported if a group has an unknown spec, field or hit policy."""
    specs = _specs(group)
    for name in sorted({type(spec).__name__ for spec in specs} - _SPECS):
        raise _unknown_kind(name, number)
    params = [group.manager_config.params] if hasattr(group, "manager_config") else []
    known = set(_FIELDS.split())
    for each in (group, *params, *specs):
        for field in dataclasses.fields(each):
            if field.name not in known and getattr(each, field.name) != default_of(field):
                raise Unsupported(
                    f"Holdfast cannot store KV with {type(each).__qualname__}.{field.name}="
                    f"{getattr(each, field.name)!r} (KV group {number})"
                )
    if (read := read_group(group)).kind is None:
        raise _unknown_kind(read.description, number)


def _unknown_kind(name: str, number: int) -> Unsupported:
    return Unsupported(
        "this model has layers with a kind of cache that Holdfast cannot store yet "
        f"({name} in KV group {number})"
    )


def _specs(group: Any) -> list[Any]:
    if hasattr(group, "manager_config"):
        return list(group.kv_cache_specs.values())
    return list(kv_cache_interface.iter_layer_specs(group.kv_cache_spec))


def read_group(group: Any) -> CacheGroup:
    """Converts one of vLLM's KV-cache groups, of any supported version."""
    return _by_manager(group) if hasattr(group, "manager_config") else _by_specs(group)


def _by_manager(group: Any) -> CacheGroup:
    manager, params = group.manager_cls.__name__, group.manager_config.params
    kind, field = next(((it[0], it[3]) for it in _KINDS if it[2] == manager), (None, None))
    return CacheGroup(
        kind,
        manager,
        group.block_size,
        getattr(params, field) + getattr(params, "extra_retained_tokens", 0) if field else None,
        group.dcp_sharded,
        group.prefix_cacheable,
        kind == "state" and params.enable_prefix_caching,
    )


def _by_specs(group: Any) -> CacheGroup:
    specs = _specs(group)
    kind = window = None
    for name, spec_class, _, field in _KINDS:
        windows = {getattr(spec, field, None) if field else None for spec in specs}
        wanted = getattr(kv_cache_interface, spec_class)
        if len(windows) == 1 and all(isinstance(spec, wanted) for spec in specs):
            kind, window = name, windows.pop()
            break
    return CacheGroup(
        kind,
        ", ".join(sorted({type(spec).__name__ for spec in specs})),
        group.kv_cache_spec.block_size,
        window and window + max(getattr(spec, "extra_retained_tokens", 0) for spec in specs),
        group.kv_cache_spec.dcp_sharded,
        group.kv_cache_spec.prefix_cacheable,
        kind == "state" and all(spec.mamba_cache_mode == "align" for spec in specs),
    )
