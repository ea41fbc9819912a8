"""Derives a pool's fingerprint fields from the configuration that SGLang gives a storage backend.

`Any` stands for SGLang's own classes, which this module does not import.
"""

from __future__ import annotations

import itertools
from typing import Any

from holdfast.engines._identity.fingerprint import Fields, FieldValue
from holdfast.engines.sglang.page_layout import PageLayout
from holdfast.errors import ConfigInvalid

PAGE_FORM = 1
"""The version of how a page's pieces are joined into blocks. Changing it creates new spaces."""
_SIZES = ("head_num", "head_dim", "v_head_dim", "kv_lora_rank", "qk_rope_head_dim", "kv_cache_dim")
_ATTENTION = ("kv", "swa")
"""The pools that hold the keys and values of the target model's attention layers."""
_STATE = "mamba"
"""The name of the pool of Mamba states, which is sharded over ranks for every model."""


def check_keys(config: Any) -> None:
    """Raises ConfigInvalid for options under which a rank's pages are not one whole KV shard."""
    if getattr(config, "kv_sharded_store", False):
        raise ConfigInvalid("Holdfast does not support --enable-kv-cache-sharding: leave it out")
    if any(getattr(config, name, None) for name in ("unified_suffixes", "unified_pool_plans")):
        raise ConfigInvalid(
            "Holdfast does not support --hicache-storage-key-scheme unified: leave it out"
        )


def shard_fields(pool_name: str, pool: Any, config: Any, head_replicas: int = 1) -> dict[str, Any]:
    """Returns the fields that say which KV shard a rank holds. `config` is HiCacheStorageConfig.

    The fields describe the content, so ranks with equal bytes get equal fields, whatever their
    data-parallel rank or address. Layers and heads are numbered within the whole model. Some pools
    number layers within their pipeline stage instead, so the stage is a field too.
    """
    fields: dict[str, Any] = {
        "layers": [
            int(getattr(pool, "start_layer", 0) or 0),
            int(getattr(pool, "end_layer", 0) or 0),
            int(getattr(pool, "layer_num", 0) or 0),
        ]
    }
    heads = getattr(pool, "head_num", None)
    if is_replicated(pool_name, pool, config):
        fields["heads"] = "all"
    elif heads is not None:
        replicas = replicas_of(pool_name, pool, config, head_replicas)
        first = config.tp_rank // replicas * int(heads)
        fields["heads"] = [first, first + int(heads), config.tp_size // replicas * int(heads)]
    else:
        fields["part"] = [config.tp_rank, config.tp_size]
    if getattr(config, "pp_size", 1) > 1:
        fields["stage"] = [config.pp_rank, config.pp_size]
    if getattr(config, "attn_cp_size", 1) > 1:
        fields["context_part"] = [config.attn_cp_rank, config.attn_cp_size]
    return fields


def is_replicated(pool_name: str, pool: Any, config: Any) -> bool:
    """Whether every tensor-parallel rank's pages hold the same bytes."""
    return (
        # From SGLang 1.0 on, the pages of an MLA model may also hold a draft's sharded heads.
        bool(getattr(config, "is_rank_replicated", config.is_mla_model))
        and pool_name != _STATE
        and getattr(pool, "head_num", None) is None
    )


def replicas_of(pool_name: str, pool: Any, config: Any, head_replicas: int) -> int:
    """Returns how many neighbouring ranks hold the same pages. See `Engine.head_replicas`."""
    if is_replicated(pool_name, pool, config):
        return int(config.tp_size)
    return head_replicas if pool_name in _ATTENTION and getattr(pool, "head_num", 0) == 1 else 1


def is_first_rank(config: Any) -> bool:
    """Returns whether this rank is the first of those that serve a request together."""
    return not any(getattr(config, name, 0) for name in ("tp_rank", "pp_rank", "attn_cp_rank"))


def is_writer(pool_name: str, pool: Any, config: Any, head_replicas: int = 1) -> bool:
    """Returns whether this rank stores the pool's pages. Only one rank stores replicated pages."""
    if not is_replicated(pool_name, pool, config):
        return not config.tp_rank % replicas_of(pool_name, pool, config, head_replicas)
    return bool(getattr(config, "is_storage_writer", config.tp_rank == 0))


def pool_fields(
    pool_name: str, pool: Any, layout: PageLayout, config: Any, head_replicas: int = 1
) -> Fields:
    """Returns all of a pool's fingerprint fields, except for those of the weights."""
    sizes = itertools.groupby(piece.nbytes for piece in layout.pieces)
    pieces: list[list[FieldValue]] = [[size, len(list(run))] for size, run in sizes]
    return {
        "engine": "sglang",
        "page_form": PAGE_FORM,
        "pool": pool_name,
        "dtype": str(getattr(pool, "dtype", None)),
        "layout": str(getattr(pool, "layout", None)),
        "format": getattr(pool, "storage_format_tag", None),
        "page_tokens": layout.page_tokens,
        "pieces": pieces,
        **{name: int(getattr(pool, name)) for name in _SIZES if getattr(pool, name, None)},
        **_number_formats(pool, config),
        **shard_fields(pool_name, pool, config, head_replicas),
    }


def _number_formats(pool: Any, config: Any) -> dict[str, str]:
    """Returns fields for the number formats that neither the pool's `dtype` nor its page size
    reveals. Only an unusual format gets a field."""
    formats = {}
    # SGLang stores FP8 as uint8, and appends the real type to the model's name. On some AMD GPUs,
    # the same --kv-cache-dtype means the variant "fnuz", which has another exponent bias.
    if (config.model_name or "").endswith("fnuz"):
        formats["fp8_variant"] = "fnuz"
    # A state pool's `dtype` covers only its convolution states, not its temporal states.
    if str(getattr(pool, "temporal_dtype", None)) == "torch.float16":
        formats["state_dtype"] = "float16"
    return formats


def label_of(fields: Fields) -> str:
    """Returns the readable part of a space's name, such as "sglang.kv.l0-32.h0-4".

    It omits the model's name, because engines may share pages under different names for one model.
    """
    layers, heads = fields["layers"], fields.get("heads")
    assert isinstance(layers, list)
    parts = ["sglang", str(fields["pool"]), f"l{layers[0]}-{layers[1]}"]
    if isinstance(heads, list):
        parts.append(f"h{heads[0]}-{heads[1]}")
    return ".".join(parts)
