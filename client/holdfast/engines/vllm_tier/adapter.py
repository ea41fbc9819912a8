"""The adapter between vLLM's interface for secondary tiers and `Tier`."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

import vllm
from vllm import envs
from vllm.distributed.kv_transfer.kv_connector.v1.offloading.canonical_mapping import (
    canonical_format_id,
)
from vllm.distributed.kv_transfer.kv_connector.v1.offloading.metrics import OffloadingConnectorStats
from vllm.logger import init_logger
from vllm.platforms import current_platform
from vllm.v1.kv_offload.base import (
    Locality,
    LookupResult,
    OffloadingCounterMetadata,
    OffloadingMetricMetadata,
    RequestOffloadingContext,
    get_offload_group_idx,
)
from vllm.v1.kv_offload.tiering.base import JobResult, SecondaryTierManager, TransferJob

from holdfast.engines._core.connection import Connection
from holdfast.engines._core.counters import Counters
from holdfast.engines._core.space_handle import CLOSE_S, SpaceHandle
from holdfast.engines._core.versions import release_of
from holdfast.engines._identity.checkpoint import settings_digest
from holdfast.engines._identity.fingerprint import Fields, FieldValue, Fingerprint
from holdfast.engines.vllm import patches
from holdfast.engines.vllm.model.cache_groups import check_group, layer_specs, read_group
from holdfast.engines.vllm.model.engine_settings import (
    check_settings,
    misnames_media,
    settings_fields,
    takes_media,
)
from holdfast.engines.vllm.model.fingerprint_fields import states_digest
from holdfast.engines.vllm.model.layout import check_drafter
from holdfast.engines.vllm.model.model_info import (
    check_scales,
    hash_fields,
    label_of,
    loaded_config,
    model_fields,
    name_of_weights,
)
from holdfast.engines.vllm.model.worker_models import engine_digest
from holdfast.engines.vllm_tier.lookup_cache import LookupState
from holdfast.engines.vllm_tier.rows import Rows, RowShape, kernel_fields, row_fields
from holdfast.engines.vllm_tier.settings import TierSettings
from holdfast.engines.vllm_tier.tier import Tier
from holdfast.errors import Unsupported

_RESULTS = {
    LookupState.HIT: LookupResult.HIT,
    LookupState.MISS: LookupResult.MISS,
    LookupState.LATER: LookupResult.RETRY,
}
_BLOCKS = "vllm:kv_offload_holdfast_blocks"
_EVENTS = "vllm:kv_offload_holdfast_events"


class HoldfastTier(SecondaryTierManager):
    """Stores the blocks of vLLM's primary offloading tier in a Holdfast cluster.

    An entry in `secondary_tiers` loads it, and `TierSettings` lists its settings. The constructor
    raises ConfigInvalid for invalid settings, and Unsupported for engines whose keys do not
    identify their blocks.
    """

    def __init__(
        self,
        offloading_spec: Any,
        primary_kv_view: memoryview,
        tier_type: str,
        backpressure_detector: Any = None,
        **config: Any,
    ) -> None:
        super().__init__(offloading_spec, primary_kv_view, tier_type, backpressure_detector)
        settings = TierSettings.of(config)
        self.locality = Locality(settings.locality)
        offloading = offloading_spec.config
        engine = patches.calling_config(offloading.extra_config)
        shape = RowShape(self.block_size_bytes, _used_bytes(offloading_spec))
        check_scales(engine)
        patches.name_media_by_contents()
        settings.check_adapters(serves_lora=engine.lora_config is not None)
        weights = name_of_weights(engine, settings)
        fields = {
            **_fields(engine, offloading, settings),
            "used_bytes": shape.used_bytes,
            "parts": shape.parts,
        }
        self._group_chunk_tokens = {
            group.group_id: group.tokens_per_block * offloading.cache.blocks_per_chunk
            for group in offloading.groups
        }
        rows = Rows(primary_kv_view, shape, CLOSE_S)
        connection = Connection(settings, Counters(), init_logger("vllm.holdfast_tier"))
        connection.will_use([rows.region])
        self._counters = connection.counters
        self._used_bytes = shape.used_bytes
        self._handle: SpaceHandle | None = None
        self.tier = Tier(settings, connection, rows, lambda: self._handle)
        core, cache = patches.calling_engine(), patches.calling_cache_config()
        listeners = self.tier.weights_changed, self.tier.drain, self.tier.weights.emptied
        patches.watch_engine(core, settings.harmless_calls, *listeners)
        self.tier.weights.launch(partial(engine_digest, core), loaded_config(engine))

        def find() -> Fields:
            _check_plugin(engine)
            return {**fields, **_slow_fields(engine, cache, settings, weights)}

        def opened(found: Fields | None) -> None:
            if found is not None:
                label = f"{label_of(engine)}.tier"
                self._handle = connection.open(label, Fingerprint(found), shape.part_bytes)

        self.tier.weights.open(find, opened)

    # ------------------------------------------------------------------------ requests

    def on_new_request(self, req_context: Any) -> RequestOffloadingContext:
        self.tier.request_began(req_context.req_id)
        return RequestOffloadingContext()

    def on_request_finished(self, req_context: Any) -> None:
        self.tier.request_ended(req_context.req_id)

    def lookup(self, key: bytes, req_context: Any) -> LookupResult:
        """Returns RETRY until the cluster has responded. The lookup is sent at the step's end."""
        return _RESULTS[self.tier.lookup(key, req_context.req_id, _key_ends(req_context))]

    def on_schedule_end(self, context: Any) -> None:
        self.tier.end_step()

    # ------------------------------------------------------------------------ jobs

    def submit_store(self, job_metadata: TransferJob) -> None:
        keys = list(job_metadata.keys)
        groups = [get_offload_group_idx(key) for key in keys]
        context = job_metadata.req_context
        positions = [
            self._position(context, key, group) for key, group in zip(keys, groups, strict=True)
        ]
        job, rows = job_metadata.job_id, job_metadata.chunk_ids
        preceding = partial(_preceding, context, keys)
        self.tier.save(job, context.req_id, keys, rows, groups, positions, preceding)

    def _position(self, req_context: Any, key: bytes, group: int) -> int:
        end_token = req_context.get_offload_key_position(key) or 1
        return int((end_token - 1) // self._group_chunk_tokens.get(group, 1))

    def submit_load(self, job_metadata: TransferJob) -> None:
        self.tier.load(job_metadata.job_id, list(job_metadata.keys), job_metadata.chunk_ids)

    def get_finished_jobs(self) -> Iterable[JobResult]:
        return [
            JobResult(
                job_id=end.job,
                success=not end.bad,
                successful_keys=end.good if end.bad and end.good else None,
                transfer_time=end.seconds,
                transfer_bytes=len(end.good) * self._used_bytes,
            )
            for end in self.tier.finished()
        ]

    def drain_jobs(self) -> None:
        self.tier.drain()

    def shutdown(self) -> None:
        """Closes the tier. Raises DeadlineExceeded while a call still uses the memory."""
        self.tier.close()

    # ------------------------------------------------------------------------ counters

    @classmethod
    def build_metric_definitions(
        cls, extra_config: dict[str, Any]
    ) -> dict[str, OffloadingMetricMetadata]:
        """Returns the definitions of the tier's metrics."""
        return {
            _BLOCKS: OffloadingCounterMetadata(
                documentation="Blocks looked up, saved and loaded in Holdfast, by outcome.",
                labelnames=("operation", "outcome"),
            ),
            _EVENTS: OffloadingCounterMetadata(
                documentation="Other events of the Holdfast tier: outages, bytes and refusals.",
                labelnames=("event",),
            ),
        }

    def get_stats(self) -> OffloadingConnectorStats | None:
        """Returns the counter increments since the last call, or None if there are none."""
        stats = OffloadingConnectorStats()
        for name, amount in self._counters.take_increments().items():
            operation, _, outcome = name.partition("_")
            if outcome == "blocks_good":
                stats.increase_counter(_BLOCKS, amount, (operation, "good"))
            elif outcome.startswith("bad/"):
                stats.increase_counter(_BLOCKS, amount, (operation, outcome.removeprefix("bad/")))
            elif outcome != "blocks_bad":  # The "bad/" counters already cover this total.
                stats.increase_counter(_EVENTS, amount, (name,))
        return None if stats.is_empty() else stats


def _key_ends(req_context: Any) -> dict[bytes, int]:
    """Returns a request's keys with their end tokens. vLLM has a method only from 0.36 on."""
    return getattr(req_context, "_offload_key_positions", {})


def _preceding(req_context: Any, keys: list[bytes]) -> list[bytes]:
    """Returns the request's keys before `keys`."""
    ends = _key_ends(req_context)
    first_end = min((ends.get(key, 0) for key in keys), default=0)
    return [key for key, end in ends.items() if end < first_end]


def _used_bytes(spec: Any) -> int:
    """Returns the number of bytes of a row that hold KV. The rest is alignment padding."""
    offloading = spec.config
    copies = 1 if spec.replicated_layout else offloading.parallel.world_size
    return int(offloading.worker_kv_bytes_per_block * copies * offloading.cache.blocks_per_chunk)


def _fields(engine: Any, offloading: Any, settings: TierSettings) -> Fields:
    canonical = (
        canonical_format_id(offloading.kv_cache_layout) if offloading.canonical_layout else None
    )
    return {
        **row_fields(offloading, canonical),
        **model_fields(engine, settings),
        **hash_fields(engine),
        **kernel_fields(engine),
        "device": current_platform.device_type,
        "instructions": _instructions(),
    }


def _slow_fields(
    engine: Any, cache: Any, settings: TierSettings, weights: Callable[[], str]
) -> Fields:
    """Returns the remaining fingerprint fields, including the slow result of `weights`.

    `engine` is the VllmConfig, and `cache` its KVCacheConfig or None. Raises Unsupported, which
    disables the tier, if keys may not identify their blocks.
    """
    check_settings(engine, settings)
    check_drafter(engine)
    if cache is None:
        raise Unsupported("this version of vLLM creates its tiers in an unsupported way")
    for number in cache.prefix_cacheable_group_ids:
        check_group(number, cache.kv_cache_groups[number])
    if misnames_media(engine):
        raise Unsupported(
            "vLLM does not name media by their contents, so requests could get the KV of other "
            "images: leave out --ec-transfer-config, and set --enable-prefix-caching or "
            "--mm-processor-cache-gb above 0"
        )
    return {**_page_fields(engine, cache), **settings_fields(engine), "weights": weights()}


def _check_plugin(engine: Any) -> None:
    """Raises Unsupported if the front end takes callers' `uuid`s as the names of media."""
    plugins = envs.VLLM_PLUGINS
    if takes_media(engine) and plugins is not None and "holdfast" not in plugins:
        raise Unsupported("this model takes media, so VLLM_PLUGINS must include holdfast")


def _page_fields(engine: Any, cache: Any) -> Fields:
    """Returns fields for the settings that change a page's contents but not its size. A model with
    plain attention and default settings has none."""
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


def _instructions() -> list[Any]:
    """Returns the CPU's instruction sets, which determine how a CPU engine packs its pages."""
    if current_platform.device_type != "cpu":
        return []
    import torch

    return [
        torch.backends.cpu.get_cpu_capability(),
        bool(torch.cpu._is_amx_tile_supported()),
    ]
