"""Checks that the tier's keys identify their blocks, and completes its fingerprint."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import vllm

from holdfast.engines._core.versions import release_of
from holdfast.engines._identity.checkpoint import settings_digest
from holdfast.engines._identity.fingerprint import Fields, FieldValue
from holdfast.engines.vllm.model.cache_groups import check_group, layer_specs, read_group
from holdfast.engines.vllm.model.engine_settings import (
    check_settings,
    names_media_by_counter,
    settings_fields,
)
from holdfast.engines.vllm.model.fingerprint_fields import states_digest
from holdfast.engines.vllm.model.layout import check_drafter
from holdfast.engines.vllm_tier.settings import TierSettings
from holdfast.errors import Unsupported


def checked_fields(
    engine: Any, cache: Any, settings: TierSettings, weights: Callable[[], str]
) -> Fields:
    """Raises Unsupported, which turns the tier off, if keys may not identify their blocks.

    engine: the VllmConfig. cache: its KVCacheConfig; None if it was not found. weights: names the
    weights, which is slow.
    """
    check_settings(engine, settings)
    check_drafter(engine)
    if cache is None:
        raise Unsupported("this version of vLLM creates its tiers in an unsupported way")
    for number in cache.prefix_cacheable_group_ids:
        check_group(number, cache.kv_cache_groups[number])
    if names_media_by_counter(engine):
        raise Unsupported(
            "vLLM names media by a counter, so requests would get the KV of other images: set "
            "--enable-prefix-caching, or --mm-processor-cache-gb above 0"
        )
    return {**_page_fields(engine, cache), **settings_fields(engine), "weights": weights()}


def _page_fields(engine: Any, cache: Any) -> Fields:
    """What changes the contents of a page but not its size. The connector has these in the fields
    of its shards. A model with plain attention and default settings has none."""
    fields: dict[str, FieldValue] = {}
    parallel = engine.parallel_config
    if parallel.decode_context_parallel_size * parallel.prefill_context_parallel_size > 1:
        if release_of(vllm.__version__) < (0, 33):
            raise Unsupported(
                "before vLLM 0.33, only workers know how context parallelism interleaves tokens"
            )
        fields["interleave"] = parallel.cp_kv_cache_interleave_size
    if dtype := getattr(engine.cache_config, "sliding_window_cache_dtype", None):
        fields["window_dtype"] = str(dtype)
    if backends := getattr(engine.attention_config, "backend_per_kind", None):
        fields["attention_by_kind"] = settings_digest(backends)[:32]
    for number, group in enumerate(cache.kv_cache_groups):
        if read_group(group).kind == "state":
            fields[f"states_{number}"] = states_digest(list(layer_specs(group).values()))
    return fields
