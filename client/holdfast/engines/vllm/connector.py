"""The adapter between vLLM's KV connector interface and the scheduler and worker sides."""

from __future__ import annotations

import contextlib
import logging
import time
import weakref
from collections.abc import Callable, Iterable
from functools import partial, wraps
from typing import Any, TypeVar, cast

from vllm.distributed.kv_transfer import get_kv_transfer_group
from vllm.distributed.kv_transfer.kv_connector.factory import KVConnectorFactory
from vllm.distributed.kv_transfer.kv_connector.v1.base import (
    KVConnectorBase_V1,
    KVConnectorMetadata,
    KVConnectorRole,
    KVConnectorTransferResults,
    SupportsHMA,
)
from vllm.platforms import current_platform
from vllm.v1.core.kv_cache_utils import generate_block_hash_extra_keys

from holdfast.engines._core.connection import Connection
from holdfast.engines._core.counters import Counters
from holdfast.engines.vllm import patches
from holdfast.engines.vllm.messages import HoldfastMetadata, HoldfastShards, HoldfastWorkerMetadata
from holdfast.engines.vllm.model.engine_settings import misnames_media, takes_media
from holdfast.engines.vllm.model.fingerprint_fields import engine_fields
from holdfast.engines.vllm.model.layout import (
    Layout,
    check_engine,
    layout_of,
    recompute_failed_loads,
    recovers_from_sync_loads,
)
from holdfast.engines.vllm.model.model_info import loaded_config, started_ns
from holdfast.engines.vllm.scheduler.events import Events
from holdfast.engines.vllm.scheduler.groups import is_plain
from holdfast.engines.vllm.scheduler.record import BoundaryState, Hashing
from holdfast.engines.vllm.scheduler.scheduler_side import SchedulerSide
from holdfast.engines.vllm.settings import VllmSettings
from holdfast.engines.vllm.stats import HoldfastPromMetrics, HoldfastStats
from holdfast.engines.vllm.step import Step
from holdfast.engines.vllm.worker.shards import open_shards
from holdfast.engines.vllm.worker.worker_side import Received, WorkerSide
from holdfast.errors import ConfigInvalid, Unsupported

_LOG = logging.getLogger("vllm.holdfast")
H = TypeVar("H", bound=Callable[..., Any])


def _timed(hook: H) -> H:
    """Counts the processor time that a hook takes from the engine's thread."""

    @wraps(hook)
    def timed(self: HoldfastConnector, *arguments: Any, **named: Any) -> Any:
        began = time.thread_time_ns()
        try:
            return hook(self, *arguments, **named)
        finally:
            self._counters.add(self._hook, (time.thread_time_ns() - began) / 1e9)

    return cast(H, timed)


def _shards_of_worker(_: Any) -> HoldfastShards:
    """Returns a worker's KV shards, by RPC, when the connector is nested in a MultiConnector."""
    connectors = [get_kv_transfer_group()]
    for connector in connectors:
        if isinstance(connector, HoldfastConnector):
            return connector._shards
        connectors += getattr(connector, "sub_connectors", [])
    return HoldfastShards((), "a worker has no HoldfastConnector")


def _ask_workers() -> list[HoldfastShards]:
    engine = patches.calling_engine()
    if engine is None:
        return [
            HoldfastShards(
                (), "this version of vLLM builds its MultiConnector in an unsupported way"
            )
        ]
    return list(engine.model_executor.collective_rpc(_shards_of_worker))


def _settings_of(vllm_config: Any, transfer_config: Any) -> VllmSettings:
    settings = VllmSettings.of(transfer_config.kv_connector_extra_config or {})
    size = vllm_config.parallel_config.tensor_parallel_size
    if (settings.store_tp_size or size) % size:
        raise ConfigInvalid(
            f"store_tp_size is {settings.store_tp_size}, which is not a multiple of this engine's "
            f"tensor-parallel size, {size}"
        )
    saves = settings.save and transfer_config.kv_role != "kv_consumer"
    load = settings.load if recovers_from_sync_loads() else "async"
    return settings.model_copy(update={"save": saves, "load": load})


class HoldfastConnector(KVConnectorBase_V1, SupportsHMA):
    """Stores KV blocks in a Holdfast cluster. `VllmSettings` lists its settings.

    The constructor raises ConfigInvalid for invalid settings, and for block hashes that differ
    between processes.
    """

    def __init__(self, vllm_config: Any, role: KVConnectorRole, kv_cache_config: Any) -> None:
        super().__init__(vllm_config, role, kv_cache_config)
        self._settings = _settings_of(vllm_config, self._kv_transfer_config)
        outer = patches.calling_multi_connector()
        self._nested = outer is not None
        if role == KVConnectorRole.SCHEDULER:
            recompute_failed_loads(vllm_config, (outer or self)._kv_transfer_config)
        self._started_ns = started_ns(vllm_config)
        self._counters = Counters()
        self._scheduler: SchedulerSide | None = None
        self._worker: WorkerSide | None = None
        self._events: Events | None = None
        self._shards = HoldfastShards((), "")
        self._received = Received()
        self._hook = f"hook_seconds/{role.name.lower()}"
        self._connection: Connection | None = None
        self._layout: Layout | None = None
        try:
            self._layout = layout_of(vllm_config, kv_cache_config, self._settings)
        except Unsupported as error:
            self._shards = HoldfastShards((), str(error))
            if role == KVConnectorRole.SCHEDULER:
                self._refuse(str(error))
            return
        self._connection = Connection(self._settings, self._counters, _LOG)
        if role == KVConnectorRole.SCHEDULER:
            self._start_scheduler(self._layout, self._connection)

    def _start_scheduler(self, layout: Layout, connection: Connection) -> None:
        config = self._vllm_config
        hashing = Hashing(
            layout.hash_tokens,
            layout.lookahead_tokens,
            misnames_media(config),
            layout.has_tails,
            lambda request, begin, end: generate_block_hash_extra_keys(request, begin, end, 0)[0],
        )
        self._scheduler = SchedulerSide(
            self._settings,
            connection,
            layout.groups,
            layout.align,
            hashing,
            config.parallel_config.world_size,
            reuses_blocks=config.cache_config.enable_prefix_caching or takes_media(config),
            speculates=config.speculative_config is not None,
            # In a MultiConnector, the parameters of a handover are meant for another connector.
            role=None if self._nested else self._kv_transfer_config.kv_role,
        )
        if getattr(config.kv_events_config, "enable_kv_cache_events", False):
            self._events = Events(self._scheduler.spaces, layout, self._counters)

    def _refuse(self, reason: str) -> None:
        """Disables offloading. Only the scheduler side calls this, so the reason is logged once."""
        _LOG.warning("serving goes on without Holdfast: %s", reason)
        self._counters.add("unsupported")
        self._scheduler = None

    # ------------------------------------------------------------------------ both sides

    @property
    def requires_kv_delivery(self) -> bool:
        """False, because a save holds its blocks even if their request is preempted."""
        return False

    @property
    def supports_transfer_polling(self) -> bool:
        """True, so that a worker can report a finished load between steps, which shortens waits."""
        return True

    @classmethod
    def get_required_kvcache_layout(cls, vllm_config: Any) -> str | None:
        """Returns the KV layout to use, which NixlConnector and vLLM's offloading require too. A
        layout with blocks outermost cannot be split into FlashInfer's and FlashMLA's kernel
        blocks."""
        if current_platform.is_cpu() or vllm_config.attention_config.hisparse_config is not None:
            return None
        try:
            check_engine(vllm_config)
        except Unsupported:
            return None
        return "LBHNC"

    @classmethod
    def kv_cache_access(cls, kv_transfer_config: Any) -> Any:
        """Returns the flag that disables vLLM's extensible KV cache (0.35 and later), which would
        change its size after it was registered."""
        from vllm.config.kv_transfer import KVCacheAccess

        return KVCacheAccess.LEGACY_IPC

    def get_kv_connector_stats(self) -> HoldfastStats | None:
        increments = self._counters.take_increments()
        return HoldfastStats(data=increments) if increments else None

    @classmethod
    def build_kv_connector_stats(cls, data: dict[str, Any] | None = None) -> HoldfastStats:
        return HoldfastStats(data=data or {})

    @classmethod
    def build_prom_metrics(cls, *arguments: Any) -> HoldfastPromMetrics:
        return HoldfastPromMetrics(*arguments)

    def shutdown(self) -> None:
        """Waits for saves until their deadline, and cancels everything else."""
        if self._worker is not None:
            self._worker.close()
        if self._scheduler is not None:
            self._scheduler.close()
        if self._connection is not None:
            self._connection.close()

    # ------------------------------------------------------------------------ scheduler's side

    def bind_gpu_block_pool(self, gpu_block_pool: Any) -> None:
        """Receives the pool whose blocks are held while they are being saved."""
        if self._scheduler is None:
            return
        self._scheduler.bind(gpu_block_pool)
        if self._vllm_config.cache_config.enable_prefix_caching:
            adopt = partial(patches.adopt_cached_blocks, self._kv_cache_manager)
            self._scheduler.shared_loads.adopt = adopt
        zeroes = self._kv_cache_config.needs_kv_cache_zeroing
        resetting = partial(self._scheduler.resetting, zeroes=zeroes)
        # Beside other connectors, KV of earlier weights remains until those are reset too.
        after = self._scheduler.doubt if self._nested else self._scheduler.emptied
        try:
            patches.watch_resets(gpu_block_pool, resetting, after)
        except Unsupported as error:
            self._refuse(str(error))

    def set_xfer_handshake_metadata_pp_aware(self, metadata: Any) -> None:
        if self._scheduler is None or self._layout is None or self._scheduler.spaces.is_gathered:
            return
        workers = _ask_workers() if self._nested else list(metadata.values())
        if reason := next((each.reason for each in workers if each.reason), None):
            self._refuse(reason)
            return
        try:
            self._follow_weights(self._scheduler)
        except Unsupported as error:
            self._refuse(str(error))
            return
        shards = [shard for reported in workers for shard in reported.shards]
        fields = partial(
            engine_fields, self._vllm_config, self._layout, self._settings, self._started_ns
        )
        self._scheduler.spaces.gather(shards, fields)

    def _follow_weights(self, scheduler: SchedulerSide) -> None:
        from holdfast.engines.vllm.model.worker_models import engine_digest

        if (engine := patches.calling_engine()) is not None:
            listeners = scheduler.doubt, scheduler.doubt, scheduler.emptied
            patches.watch_engine(engine, self._settings.harmless_calls, *listeners)
            digest = partial(engine_digest, weakref.proxy(engine))
            scheduler.weights.launch(digest, loaded_config(self._vllm_config))

    @_timed
    def on_new_request(self, request: Any) -> None:
        if self._scheduler is not None:
            self._scheduler.arrived(request)

    @_timed
    def may_load_async(self, request: Any) -> bool:
        """Returns whether vLLM should ask for the request's hits even while its batch is full."""
        return self._scheduler is not None and self._scheduler.may_load(request)

    @_timed
    def get_num_new_matched_tokens(
        self, request: Any, num_computed_tokens: int
    ) -> tuple[int | None, bool]:
        """Returns the number of tokens that can be loaded, or None while the lookup is pending."""
        if self._scheduler is None:
            return 0, False
        return self._scheduler.matched(request, num_computed_tokens)

    @_timed
    def update_state_after_alloc(self, request: Any, blocks: Any, num_external_tokens: int) -> None:
        if self._scheduler is not None and num_external_tokens:
            self._scheduler.allocated(request, blocks.get_block_ids(), num_external_tokens)

    @_timed
    def build_connector_meta(self, scheduler_output: Any) -> HoldfastMetadata:
        if self._scheduler is None:
            return HoldfastMetadata(None)
        assert self._kv_cache_manager is not None
        offers = getattr(scheduler_output, "kv_connector_block_state", None)
        states = {} if offers is None else offers.boundary_state_offloads
        step = self._scheduler.step(
            scheduler_output.num_scheduled_tokens,
            self._kv_cache_manager.get_block_ids,
            {name: [BoundaryState(*each) for each in found] for name, found in states.items()},
        )
        return HoldfastMetadata(step)

    @_timed
    def update_connector_output(self, connector_output: Any) -> None:
        reported = connector_output.kv_connector_worker_meta
        if self._scheduler is not None:
            self._scheduler.heard(None if reported is None else reported.report)

    @_timed
    def request_finished_all_groups(
        self, request: Any, block_ids: tuple[list[int], ...]
    ) -> tuple[bool, dict[str, Any] | None]:
        """Lets the engine free the blocks. Those being saved have their own reference."""
        if self._scheduler is None:
            return False, None
        return False, self._scheduler.finished(request, block_ids)

    def request_finished(
        self, request: Any, block_ids: list[int]
    ) -> tuple[bool, dict[str, Any] | None]:
        """The form of `request_finished_all_groups` for an engine with one KV group."""
        return self.request_finished_all_groups(request, (block_ids,))

    def has_pending_push_work(self) -> bool:
        """Returns whether the engine must keep stepping until saves complete."""
        return self._scheduler is not None and self._scheduler.busy

    @_timed
    def has_pending_block_frees(self) -> bool:
        """Returns whether the engine should wait for saves to end instead of preempting."""
        return self._scheduler is not None and self._scheduler.frees_blocks_soon()

    def reset_cache(self) -> bool | None:
        """Has the weights checked, because a reset may follow an update of them."""
        if self._scheduler is not None:
            self._scheduler.reset()
        return True

    def take_events(self) -> Iterable[Any]:
        if self._scheduler is None:
            return ()
        stored = self._scheduler.take_stored()
        return () if self._events is None else self._events.take(stored, self._scheduler.generation)

    # ------------------------------------------------------------------------ worker's side

    def register_kv_caches(self, kv_caches: dict[str, Any]) -> None:
        """Registers the engine's KV memory, and probes its byte layout."""
        if self._layout is None or self._connection is None:
            return
        from holdfast.engines.vllm.worker.worker_setup import caches_of

        engine_worker = patches.calling_worker()
        loras = getattr(getattr(engine_worker, "model_runner", None), "lora_manager", None)
        try:
            if loras is None and self._vllm_config.lora_config is not None:
                raise Unsupported(
                    "Holdfast cannot observe how this version of vLLM loads LoRA adapters"
                )
            config, cache = self._vllm_config, self._kv_cache_config
            caches, rank = caches_of(config, cache.num_blocks, kv_caches, engine_worker)
            memory, shards = open_shards(
                config, cache, self._layout, self._connection, self._settings, caches, rank
            )
            self._worker = WorkerSide(self._connection, memory, shards)
            self._shards = HoldfastShards(tuple(shards), "")
            patches.watch_weights(self._worker.weights_changed)
            if loras is not None:
                self._worker.pins = patches.watch_adapters(loras, self._worker.adapters)
        except Unsupported as error:
            self._shards = HoldfastShards((), str(error))

    def unregister_kv_caches(self) -> None:
        """Unregisters the KV memory before the engine sleeps (vLLM 0.33 and later)."""
        if self._worker is not None:
            self._worker.unregister()

    def restore_kv_caches(self) -> None:
        """Registers the memory after waking. Transfers are staged until the NICs have pinned it."""
        if self._worker is not None:
            self._worker.restore()

    def get_handshake_metadata(self) -> HoldfastShards | None:
        """Returns this worker's KV shards, or None under a MultiConnector. A MultiConnector
        forwards only one handshake, which NixlConnector needs, so the scheduler side asks the
        workers by RPC."""
        return None if self._nested else self._shards

    @_timed
    def handle_preemptions(self, kv_connector_metadata: KVConnectorMetadata) -> None:
        """Begins a step, before the engine touches any block."""
        assert isinstance(kv_connector_metadata, HoldfastMetadata)
        if self._worker is not None and kv_connector_metadata.step is not None:
            self._worker.begin(kv_connector_metadata.step)

    @_timed
    def start_load_kv(self, forward_context: Any, **_: Any) -> None:
        """Starts the loads. They move whole blocks, so layers need no hooks."""
        step = self._step()
        if self._worker is not None and step is not None:
            self._worker.load(step)

    def wait_for_layer_load(self, layer_name: str) -> None:
        """Does nothing: blocks are loaded before the forward pass begins."""

    def save_kv_layer(self, layer_name: str, kv_layer: Any, attn_metadata: Any, **_: Any) -> None:
        """Does nothing: blocks are saved after all their layers are computed."""

    @_timed
    def wait_for_save(self) -> None:
        """Starts the step's saves. Despite its name, it does not wait for them."""
        step = self._step()
        if self._worker is not None and step is not None:
            self._worker.save(step)

    @_timed
    def get_transfer_results(self, finished_req_ids: set[str]) -> KVConnectorTransferResults:
        if self._worker is None:
            return KVConnectorTransferResults()
        self._received = self._worker.receive(finished_req_ids)
        failed = set() if self._keeps_valid_prefix else self._received.failed
        return KVConnectorTransferResults(
            finished_recving=set(self._received.requests),
            failed_recving=failed & self._received.requests,
        )

    def get_finished(self, finished_req_ids: set[str]) -> tuple[set[str] | None, set[str] | None]:
        """The form of `get_transfer_results` that returns (finished saves, finished loads)."""
        return None, self.get_transfer_results(finished_req_ids).finished_recving or None

    def get_block_ids_with_load_errors(self) -> set[int]:
        """Returns the blocks that failed to load. Unless the model has only full attention, it
        returns none, and `get_transfer_results` reports whole requests as failed."""
        return self._received.invalid_blocks if self._keeps_valid_prefix else set()

    @property
    def _keeps_valid_prefix(self) -> bool:
        return self._layout is None or is_plain(self._layout.groups)

    @_timed
    def build_connector_worker_meta(self) -> HoldfastWorkerMetadata | None:
        return None if self._worker is None else HoldfastWorkerMetadata(self._worker.report())

    def _step(self) -> Step | None:
        metadata = self._connector_metadata
        return metadata.step if isinstance(metadata, HoldfastMetadata) else None


# A front end imports this module to read its configuration, even if it loads no plugins.
patches.name_media_by_contents()
# A MultiConnector finds the class of each connector's statistics by its name alone.
with contextlib.suppress(ValueError):  # The connector is already registered.
    KVConnectorFactory.register_connector("HoldfastConnector", __name__, "HoldfastConnector")
