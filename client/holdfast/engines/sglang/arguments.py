"""Classifies SGLang's settings by their effect on KV. An unlisted setting disables offloading."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Collection, Mapping
from typing import Any

from holdfast.engines._identity.fingerprint import Fields
from holdfast.engines.sglang.known_arguments import KNOWN

FINGERPRINTED = frozenset({
    # The model's code, configuration and weights.
    "decrypted_config_file", "enable_hi_engram", "forward_hooks", "inkling2_loop_num_passes",
    "inkling2_loop_share_cache", "is_embedding", "model_config_parser", "model_impl",
    "training_free_loop",
    # Quantization that the checkpoint does not state.
    "enable_quant_communications", "enable_w4a4_mxfp4_megamoe", "kt_max_deferred_experts_per_token",
    "kt_method", "kt_weight_path", "modelopt_checkpoint_restore_path", "modelopt_quant",
    "quantize_and_serve", "rl_quant_profile",
    # These change how processed media is used, but do not change a media item's hash.
    "enable_precise_embedding_interpolation", "trust_mm_content_hashes", "uocr_doc_page_window",
    "uocr_doc_split", "uocr_max_page_tokens",
    # Cache formats and approximate attention.
    "c128_page_size", "dsv4_attn_backend", "enable_decoder_swa_bounded_replay",
    "enable_deepseek_v4_fp4_indexer", "enable_dsa_cache_layer_split", "enable_dsa_fp4_indexer",
    "enable_encoder_swa_bounded_replay", "enable_flashindexer", "enable_fp4_indexer",
    "enable_int8_mamba_checkpoint", "enable_scattered_sconv", "indexer_kv_cache_dtype",
    # These change a draft model's KV, which is stored with the target model's.
    "decrypted_draft_config_file", "enable_multi_layer_eagle", "speculative_draft_kv_cache_dtype",
    "speculative_draft_load_format", "speculative_draft_model_quantization",
    "speculative_draft_sink_size", "speculative_draft_window_size", "uno_lora_path",
})  # fmt: skip
"""Arguments that change KV. Only engines that were given the same values share pages."""

REFUSED = {
    "dllm_algorithm": "a diffusion model's KV depends on later tokens",
    "enable_mis": "multi-item scoring masks attention in a way that page keys do not cover",
    "radix_cache_backend": "the page keys of another radix cache are unknown",
}

VARIABLES = (
    "SGLANG_AITER_KV_CACHE_LAYOUT", "SGLANG_DSV4_COMPRESSED_KV_LAYOUT",
    "SGLANG_DSV4_COMPRESS_STATE_DTYPE", "SGLANG_DSV4_KV_LAYOUT", "SGLANG_DSV4_UNIFIED_KV_FP8",
    "SGLANG_EXTERNAL_MM_MODEL_ARCH", "SGLANG_EXTERNAL_MODEL_PACKAGE",
    "SGLANG_HIP_DSV41_INDEX_K_PAGE8", "SGLANG_MINIMAX_M3_AMD_KV_FORMAT",
    "SGLANG_OPT_MINIMAX_M3_FP8_INDEX_CACHE", "SGLANG_OPT_USE_ONLINE_COMPRESS",
)  # fmt: skip
"""Environment variables that choose the model's code or the format of a cache."""

_LOADER_TUNING = frozenset({
    "concurrency", "distributed", "enable_multithread_load", "hash_num_threads", "max_file_bytes",
    "memory_limit", "num_threads", "verify_on_load",
})  # fmt: skip
"""Entries of --model-loader-extra-config that do not choose which weights are loaded."""
_DRAFTERS = frozenset({
    "DFLASH", "DFLY", "DSPARK", "EAGLE", "EAGLE3", "FROZEN_KV_MTP", "NEXTN", "NGRAM", "NONE",
    "STANDALONE", "UNO",
})  # fmt: skip
_STORAGE_FIELDS = frozenset({
    "attn_cp_rank", "attn_cp_size", "dcp_rank", "dcp_size", "dp_rank", "enable_storage_metrics",
    "extra_config", "is_mla_model", "is_page_first_layout", "kv_sharded_store", "logical_page_size",
    "model_name", "pp_rank", "pp_size", "rank_replicated", "should_split_heads",
    "storage_writer_override", "tp_lcm_size", "tp_rank", "tp_size", "unified_chunk_spans",
    "unified_pool_plans", "unified_suffixes",
})  # fmt: skip
_POOL_CLASSES = frozenset({
    "AsymmetricMHATokenToKVPoolHost", "DSAIndexerPoolHost", "DeepSeekV4PagedHostPool",
    "DeepSeekV4StateHostPool", "HiSparseMHATokenToKVPoolHost", "LogicalHostPool",
    "MHATokenToKOnlyPoolHost", "MHATokenToKVPoolHost", "MHATokenToKVPoolMXFP8Host",
    "MLATokenToKVPoolHost", "MambaPoolHost", "MiniMaxM3Nvfp4IndexKPoolHost",
    "MiniMaxM3Nvfp4MainKVPoolHost", "NPUModelSlimMXFP8KDynamicVPerChannelHost",
    "QSAIndexerPoolHost", "UnifiedPageEnvelopeHostPool",
})  # fmt: skip


def argument_fields(arguments: Mapping[str, Any], environment: Mapping[str, str]) -> Fields:
    """Returns the fingerprint's fields. There are none for an engine with default settings.

    Args:
        arguments: The server arguments that differ from their defaults.
        environment: The engine's environment variables.
    """
    names = FINGERPRINTED
    if "cp_kv_layout" in arguments:
        # With `cp_kv_layout`, the strategy decides which tokens a rank holds.
        names |= {"cp_strategy"}
    fields = {
        f"argument/{name}": json.dumps(value, sort_keys=True, default=str)
        for name, value in arguments.items()
        if name in names
    }
    loader = arguments.get("model_loader_extra_config") or {}
    loader = json.loads(loader) if isinstance(loader, str) else loader
    if choices := {name: loader[name] for name in loader.keys() - _LOADER_TUNING}:
        # Use a hash, because the entries may hold credentials and fingerprints are logged.
        text = json.dumps(choices, sort_keys=True, default=str)
        fields["argument/model_loader_extra_config"] = hashlib.sha256(text.encode()).hexdigest()
    return fields | {name: environment[name] for name in VARIABLES if environment.get(name)}


def unproven_settings(
    arguments: Mapping[str, Any], storage: Mapping[str, Any], harmless: Collection[str] = ()
) -> list[str]:
    """Returns the reasons not to offload.

    Args:
        arguments: The server arguments that differ from their defaults.
        storage: The fields of SGLang's HiCacheStorageConfig that differ from their defaults.
        harmless: The setting `harmless_settings`.
    """
    reasons = []
    for name in sorted(arguments):
        flag = "--" + name.replace("_", "-")
        if name in REFUSED:
            reasons.append(f"{flag} is set, and {REFUSED[name]}")
        elif not (name in KNOWN or name in FINGERPRINTED or name[0] == "_" or flag in harmless):
            reasons.append(
                f"{flag} is set, and its effect on KV is unknown "
                "(if it has none, add it to the setting harmless_settings)"
            )
    drafter = str(arguments.get("speculative_algorithm")).upper()
    if drafter not in _DRAFTERS:
        reasons.append(f"--speculative-algorithm {drafter} is unknown")
    unknown = sorted(storage.keys() - _STORAGE_FIELDS - set(harmless))
    return reasons + [f"the storage configuration has the unknown field {it}" for it in unknown]


def is_known_pool(pool: Any) -> bool:
    """Returns whether this host pool's class is one whose sharding over ranks is known. A subclass
    does not count, because it may keep state outside its pages."""
    kind = type(pool)
    return kind.__module__.startswith("sglang.") and kind.__name__ in _POOL_CLASSES
