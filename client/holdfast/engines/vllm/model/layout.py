"""Derives the connector's layout from the engine's configuration, or a reason not to offload."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import vllm
from vllm.distributed.kv_transfer.kv_connector.v1.base import KVConnectorBase_V1
from vllm.v1.core.kv_cache_utils import resolve_kv_cache_block_sizes
from vllm.v1.kv_cache_interface import kv_cache_uses_per_token_head_scales

from holdfast.engines._core.settings import CheckpointSettings
from holdfast.engines._core.versions import release_of
from holdfast.engines.vllm.model.cache_groups import check_group, layer_specs, read_group
from holdfast.engines.vllm.model.engine_settings import (
    DRAFTS_FROM_HIDDEN_STATES,
    check_settings,
    lookahead_tokens,
)
from holdfast.engines.vllm.model.model_info import check_scales, hash_fields
from holdfast.engines.vllm.scheduler.groups import KvGroup, stored_groups
from holdfast.errors import ConfigInvalid, Unsupported

_DRAFTS_FROM_TOKENS = (
    "ngram", "ngram_gpu", "suffix", "medusa", "mlp_speculator", "custom_class", "draft_model"
)  # fmt: skip
"""Speculative methods that have no KV, or KV that depends on the prefix alone."""


@dataclass(frozen=True, slots=True)
class Layout:
    """The engine's KV groups, and the granularity of its cache hits and block hashes."""

    groups: tuple[KvGroup, ...]
    align: int
    """The length of every hit is a multiple of this many tokens."""
    hash_tokens: int
    lookahead_tokens: int = 0
    """Tokens after a block that its hash covers, because a drafter's KV depends on them."""
    has_tails: bool = False
    """Whether a hit may also end inside of a block."""


def layout_of(vllm_config: Any, kv_cache_config: Any, settings: CheckpointSettings) -> Layout:
    """Returns the layout of a `VllmConfig` and its `KVCacheConfig`.

    Raises Unsupported for an engine whose KV cannot be offloaded, and ConfigInvalid for one whose
    block hashes differ between processes.
    """
    hash_fields(vllm_config)
    check_scales(vllm_config)
    check_engine(vllm_config)
    check_settings(vllm_config, settings)
    kinds = [
        _group(number, group, vllm_config)
        for number, group in enumerate(kv_cache_config.kv_cache_groups)
    ]
    stored = stored_groups(kinds)
    if not stored:
        raise Unsupported("this model has no KV cache that depends on the prompt's prefix alone")
    if apart := {it.number for it in stored} - set(kv_cache_config.prefix_cacheable_group_ids):
        raise Unsupported(f"vLLM does not let connectors transfer the KV groups {sorted(apart)}")
    align, hash_tokens = resolve_kv_cache_block_sizes(kv_cache_config, vllm_config)
    if any(group.block_tokens % hash_tokens for group in stored):
        sizes = [group.block_tokens for group in stored]
        raise Unsupported(
            f"block sizes of {sizes} tokens are not multiples of the hash block size, {hash_tokens}"
        )
    has_tails = _has_tails(vllm_config, kv_cache_config, kinds)
    return Layout(tuple(kinds), align, hash_tokens, lookahead_tokens(vllm_config), has_tails)


def _has_tails(vllm_config: Any, kv_cache_config: Any, groups: list[KvGroup]) -> bool:
    kinds = {group.kind for group in groups}
    specs = (it for group in kv_cache_config.kv_cache_groups for it in layer_specs(group).values())
    return not (
        # These groups, these kernels and the output of routed experts need hits of whole blocks.
        "uncached" in kinds
        or any(getattr(spec, "prefill_chunk_alignment", 1) > 1 for spec in specs)
        or vllm_config.aux_output_config.enabled
        # With drafts, only the workers know which block has the accepted state.
        or ("state" in kinds and vllm_config.speculative_config is not None)
    )


def recovers_from_sync_loads() -> bool:
    """Whether vLLM discards all that it computed from a failed synchronous load. Before 0.36, it
    leaves the blocks in its prefix cache, and the GPU runner keeps its old token offset."""
    return release_of(vllm.__version__) >= (0, 36)


def recompute_failed_loads(vllm_config: Any, transfer_config: Any) -> None:
    """Makes vLLM compute the blocks that fail to load. By default it fails their request.

    The scheduler reads this policy after it has created its connector. From 0.36 on, workers that
    take prompts as embeddings have read it before, so this raises ConfigInvalid for them.
    """
    if transfer_config.kv_load_failure_policy == "recompute":
        return
    if vllm_config.model_config.enable_prompt_embeds and release_of(vllm.__version__) >= (0, 36):
        raise ConfigInvalid(
            "with --enable-prompt-embeds, a block that Holdfast loses would fail its request: set "
            '"kv_load_failure_policy": "recompute" in --kv-transfer-config'
        )
    transfer_config.kv_load_failure_policy = "recompute"


def check_engine(vllm_config: Any) -> None:
    """Raises Unsupported for options of the engine that rule out offloading."""
    check_drafter(vllm_config)
    parallel = vllm_config.parallel_config
    cache = vllm_config.cache_config
    refused = {
        "prefill context parallelism is not supported": parallel.prefill_context_parallel_size > 1,
        "before vLLM 0.33, sleep mode frees the KV cache without notifying connectors": (
            vllm_config.model_config.enable_sleep_mode
            and not hasattr(KVConnectorBase_V1, "unregister_kv_caches")
        ),
        f"kv_cache_dtype={cache.cache_dtype} keeps its scales outside of the blocks": (
            kv_cache_uses_per_token_head_scales(cache.cache_dtype)
        ),
    }
    for why, holds in refused.items():
        if holds:
            raise Unsupported(why)


def check_drafter(vllm_config: Any) -> None:
    """Raises Unsupported for speculative decoding whose KV the block hashes may not identify."""
    speculative = vllm_config.speculative_config
    if speculative is None:
        return
    # A plugin's speculator sets `custom_method`. Its `method` is None or that of its base class.
    method = getattr(speculative, "custom_method", None) or speculative.method
    if method not in (*_DRAFTS_FROM_TOKENS, *DRAFTS_FROM_HIDDEN_STATES):
        raise Unsupported(f"speculative decoding with the method {method} is not supported")
    if method in DRAFTS_FROM_HIDDEN_STATES and release_of(vllm.__version__) < (0, 35):
        raise Unsupported(
            f"before vLLM 0.35, block hashes do not identify the KV of the {method} drafter"
        )


def _group(number: int, engine_group: Any, vllm_config: Any) -> KvGroup:
    group = read_group(engine_group)
    if not group.is_cached:
        return KvGroup(number, group.block_tokens, "uncached")
    check_group(number, engine_group)
    assert group.kind is not None, "check_group refuses a group of an unknown kind"
    if group.kind == "state" and not group.aligned_states:
        raise Unsupported(
            f"recurrent states (KV group {number}) are kept at the ends of blocks only with "
            "--enable-prefix-caching, which sets --mamba-cache-mode align"
        )
    ranks = vllm_config.parallel_config.decode_context_parallel_size if group.dcp_sharded else 1
    return KvGroup(number, group.block_tokens * ranks, group.kind, group.window or 0, ranks)
