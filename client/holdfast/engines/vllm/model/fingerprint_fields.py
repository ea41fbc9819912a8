"""The fingerprint fields of a vLLM engine, apart from its memory layout."""

from __future__ import annotations

import hashlib
import math
import re
from collections.abc import Container, Sequence
from typing import Any

from holdfast.engines._identity.fingerprint import Fields
from holdfast.engines.vllm.model.engine_settings import settings_fields
from holdfast.engines.vllm.model.heads import Heads, KvShard, distinct_ranks
from holdfast.engines.vllm.model.layout import Layout
from holdfast.engines.vllm.model.model_info import (
    hash_fields,
    label_of,
    model_fields,
    name_of_weights,
)
from holdfast.engines.vllm.settings import VllmSettings

_LAYER = re.compile(r"(?:^|\.)(\d+)(?:\.|$)")
_MERGED_SPECS = {
    "full": "FullAttentionSpec",
    "window": "SlidingWindowSpec",
    "chunk": "ChunkedLocalAttentionSpec",
}


def engine_fields(
    vllm_config: Any, layout: Layout, settings: VllmSettings, since_ns: int | None = None
) -> Fields:
    """Returns the fields that all KV shards share. It is slow, because it hashes all weights.

    Raises ConfigInvalid if the weights cannot be identified, and the errors of `name_of_weights`.
    """
    return {
        "engine": "vllm",
        "weights": name_of_weights(vllm_config, settings, since_ns)(),
        **model_fields(vllm_config, settings),
        **hash_fields(vllm_config),
        **settings_fields(vllm_config),
        "hash_tokens": layout.hash_tokens,
    }


def shard_of(
    group: int,
    layers: list[str],
    vllm_config: Any,
    layout: Layout,
    tensors: Container[str],
    block_bytes: int,
    specs: Sequence[Any],
    rank: int,
    canary: str,
    heads: Heads | None = None,
    pages: int | None = None,
) -> KvShard:
    """Describes the KV shard that tensor-parallel `rank` holds of `layers` in `group`.

    `specs` are vLLM's specs of those layers, and `canary` comes from `canary.canary`. `heads`
    selects a slice of the rank's heads (default: all). For `pages`, see `KvShard.pages`.
    """
    spec, parallel, kv_group = specs[0], vllm_config.parallel_config, layout.groups[group]
    size = parallel.tensor_parallel_size
    heads = heads or Heads(math.lcm(*(distinct_ranks(each, size) for each in specs)))
    replicas = size // heads.ranks
    parts, part = heads.ranks * heads.slices, rank // replicas * heads.slices + heads.index
    is_state = kv_group.kind == "state"
    # Only the fractions first/total and end/total identify the shard. `total` is scaled to the
    # model's number of heads, so that the label shows real head numbers.
    total = math.lcm(parts, size if is_state else vllm_config.model_config.get_total_num_kv_heads())
    first, end = part * total // parts, (part + 1) * total // parts
    held = [name for name in layers if name in tensors]
    numbers = [int(found.group(1)) for name in held if (found := _LAYER.search(name))]
    span = f"l{min(numbers)}-{max(numbers)}" if numbers else f"{len(held)}-layers"
    fields: dict[str, Any] = {
        "layers": hashlib.sha256("\n".join(held).encode()).hexdigest()[:32],
        "span": span,
        "heads": [first, end, total],
        "spec": _spec_name(spec, kv_group.kind),
        "kv_dtype": states_digest(specs) if is_state else _kv_dtype(spec, vllm_config),
        "block_tokens": kv_group.block_tokens,
        "canary": canary[:32],
    }
    label = f"{label_of(vllm_config)}.{span}.h{first}-{end - 1}"
    if kv_group.context_ranks > 1:
        context_rank = rank % kv_group.context_ranks
        interleave = parallel.cp_kv_cache_interleave_size
        fields["context"] = [context_rank, kv_group.context_ranks, interleave]
        label += f".c{context_rank}"
    pages = group if pages is None else pages
    writes = rank % replicas < kv_group.context_ranks
    on_host = getattr(parallel, "local_world_size", size)
    readers = max(1, min(replicas, on_host) // kv_group.context_ranks)
    return KvShard(group, label, fields, block_bytes, writes, pages, readers=readers)


def _spec_name(spec: Any, kind: str) -> str:
    """Returns a spec's class name as it was before vLLM 0.35, so that versions share blocks."""
    name = type(spec).__name__
    return _MERGED_SPECS[kind] if name == "AttentionSpec" else name


def _kv_dtype(spec: Any, vllm_config: Any) -> str:
    return f"{spec.dtype}/{vllm_config.cache_config.cache_dtype}"


def states_digest(specs: Sequence[Any]) -> str:
    """Digest of each layer's kind of state, and of its arrays' shapes and types in their order."""
    specs = specs[:1] if len(set(specs)) == 1 else specs
    content = [
        f"{spec.mamba_type.name}/{list(zip(spec.shapes, spec.dtypes, strict=True))}"
        for spec in specs
    ]
    return hashlib.sha256("\n".join(content).encode()).hexdigest()[:32]
