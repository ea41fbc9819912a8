"""Every patch of vLLM, and every search of the call stack for one of its objects.

Each replaces a hook or argument that vLLM lacks. A patch first checks that everything it wraps
exists. If not, it changes nothing and raises Unsupported, so the engine starts without the feature
and logs why. vLLM's modules are imported late, because each process needs only some.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from contextlib import AbstractContextManager
from copy import copy, deepcopy
from functools import cache, wraps
from importlib.util import find_spec
from itertools import takewhile
from typing import Any
from weakref import WeakKeyDictionary, WeakMethod, WeakSet

from holdfast.engines._core.callers import caller_of, local_of_caller
from holdfast.engines.vllm.media import MediaNames
from holdfast.engines.vllm.model.engine_settings import misnames_media, takes_media
from holdfast.engines.vllm.model.loaded_adapters import AdapterPins, LoadedAdapters
from holdfast.errors import ConfigInvalid, Unsupported

WEIGHT_CHANGES = (
    "apply_model", "reload_weights", "update_weights", "finish_weight_update", "reset_weights"
)  # fmt: skip
"""The methods of vLLM's worker that may replace weights, on every platform."""
_HARMLESS_CALLS = (
    "compute_weight_checksums", "flush_aux_output", "get_model_inspection",
    "has_incomplete_weight_update", "init_weight_transfer_engine",
    "release_late_interaction_query_cache", "shutdown_weight_transfer_engine", "synchronize_device",
)  # fmt: skip
"""The methods that vLLM calls on its workers while it serves, and that never change weights."""


def _require(owner: Any, *names: str) -> None:
    if missing := [name for name in names if not hasattr(owner, name)]:
        kind = getattr(owner, "__name__", type(owner).__name__)
        raise Unsupported(f"this version of vLLM lacks {kind}.{missing[0]}, which Holdfast wraps")


class _Listeners(list[WeakMethod[Callable[[], None]]]):
    """Weak references to bound methods. `notify` calls those whose objects still exist."""

    def notify(self) -> None:
        for reference in self:
            if (method := reference()) is not None:
                method()


class _EngineWatch:
    """What to tell whom about one EngineCore."""

    def __init__(self) -> None:
        self.harmless = set(_HARMLESS_CALLS)
        self.called, self.reset, self.emptied = _Listeners(), _Listeners(), _Listeners()


_worker_changes = _Listeners()
_engines: WeakKeyDictionary[Any, _EngineWatch] = WeakKeyDictionary()


# ---------------------------------------------------------------- objects that vLLM does not pass


def calling_engine() -> Any:
    """Returns the EngineCore on the call stack, or None. Only it can send RPCs to the workers."""
    from vllm.v1.engine.core import EngineCore

    return caller_of(EngineCore)


def calling_worker() -> Any:
    """Returns the worker on the call stack, or None. It holds the model and the LoRA adapters."""
    from vllm.v1.worker.worker_base import WorkerBase

    return caller_of(WorkerBase)


def calling_multi_connector() -> Any:
    """Returns the MultiConnector that is creating a connector, or None. A MultiConnector forwards
    only one child's handshake, and its failure policy overrides its children's."""
    from vllm.distributed.kv_transfer.kv_connector.v1.multi_connector import MultiConnector

    return caller_of(MultiConnector)


def calling_cache_config() -> Any:
    """Returns the KVCacheConfig of the connector that is creating a tier, or None. It says which
    kinds of layers the blocks hold."""
    from vllm.distributed.kv_transfer.kv_connector.v1.base import KVConnectorBase_V1

    return getattr(caller_of(KVConnectorBase_V1), "_kv_cache_config", None)


def calling_config(extra_config: Any) -> Any:
    """Returns the VllmConfig of the engine that is creating a tier with `extra_config`.

    vLLM passes a tier only part of its configuration, but blocks also depend on overrides,
    quantization, the revision, the hash scheme and LoRA. Raises ConfigInvalid if it is not found.
    """
    from vllm.config import VllmConfig

    def is_wanted(value: Any) -> bool:
        transfer = value.kv_transfer_config if isinstance(value, VllmConfig) else None
        return transfer is not None and transfer.kv_connector_extra_config == extra_config

    if (config := local_of_caller(is_wanted)) is None:
        raise ConfigInvalid(
            "the engine's configuration, which identifies its blocks, was not found: this version "
            "of vLLM creates its tiers in an unsupported way"
        )
    return config


# ---------------------------------------------------------------- events that have no hook


def watch_weights(changed: Callable[[], None]) -> None:
    """Calls the bound method `changed` whenever this worker's weights have been replaced. Blocks
    that it computes afterwards must not be stored under the old weights' keys."""
    from vllm.v1.worker.gpu_worker import Worker

    def notifying(method: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(method)
        def change(*arguments: Any, **named: Any) -> Any:
            try:
                return method(*arguments, **named)
            finally:  # A change that failed may have replaced some weights.
                _worker_changes.notify()

        return change

    if not _worker_changes:
        _require(Worker, *WEIGHT_CHANGES)
        for name in WEIGHT_CHANGES:
            setattr(Worker, name, notifying(getattr(Worker, name)))
    _worker_changes.append(WeakMethod(changed))


def watch_engine(
    engine: Any,
    harmless_calls: Collection[str],
    called: Callable[[], None],
    reset: Callable[[], None],
    emptied: Callable[[], None] | None = None,
) -> None:
    """Calls bound methods on the scheduler's thread, where vLLM has no hooks.

    Args:
        engine: The EngineCore, or None for a scheduler that runs without one.
        harmless_calls: Further methods of the workers that never change weights.
        called: Called after any other call of the workers.
        reset: Called after each attempt to reset the prefix cache.
        emptied: Called when the engine has emptied its prefix cache and its copies in host memory.
    """
    if engine is None:
        return
    _wrap_engine_core()
    watch = _engines.setdefault(engine, _EngineWatch())
    watch.harmless.update(harmless_calls)
    watch.called.append(WeakMethod(called))
    watch.reset.append(WeakMethod(reset))
    if emptied is not None:
        watch.emptied.append(WeakMethod(emptied))


@cache
def _wrap_engine_core() -> None:
    from vllm.v1.engine.core import EngineCore

    _require(EngineCore, "collective_rpc", "reset_prefix_cache", "reset_encoder_cache")
    call_workers, reset = EngineCore.collective_rpc, EngineCore.reset_prefix_cache

    @wraps(call_workers)
    def collective_rpc(engine: Any, method: Any, *arguments: Any, **named: Any) -> Any:
        try:
            return call_workers(engine, method, *arguments, **named)
        finally:  # A change that failed may have succeeded in some workers.
            watch = _engines.get(engine)
            if watch is not None and not (isinstance(method, str) and method in watch.harmless):
                watch.called.notify()

    @wraps(reset)
    def reset_prefix_cache(
        engine: Any, reset_running_requests: bool = False, reset_connector: bool = False
    ) -> Any:
        if (watch := _engines.get(engine)) is None:
            return reset(engine, reset_running_requests, reset_connector)
        try:
            done = reset(engine, reset_running_requests, reset_connector)
        finally:  # The weights may have changed even if requests keep the reset from succeeding.
            watch.reset.notify()
        if done and takes_media(engine.vllm_config):
            engine.reset_encoder_cache()  # KV would otherwise be computed from old embeddings.
        if done and reset_connector:
            watch.emptied.notify()
        return done

    EngineCore.collective_rpc = collective_rpc
    EngineCore.reset_prefix_cache = reset_prefix_cache


def watch_resets(
    pool: Any, around: Callable[[], AbstractContextManager[None]], after: Callable[[], None]
) -> None:
    """Runs each reset of a BlockPool within `around`, and calls `after` if it has succeeded. A
    reset fails while the connector holds a block that it is saving."""
    _require(pool, "reset_prefix_cache")
    reset = pool.reset_prefix_cache

    def reset_prefix_cache() -> Any:
        with around():
            is_empty = reset()
        if is_empty:
            after()
        return is_empty

    pool.reset_prefix_cache = reset_prefix_cache


def watch_adapters(manager: Any, adapters: LoadedAdapters) -> AdapterPins:
    """Patches a WorkerLoRAManager to report every adapter that it reads to `adapters`, because keys
    depend on adapters' contents. Returns the pins that the patched manager honors."""
    from vllm.lora.request import LoRARequest

    _require(manager, "_load_adapter", "remove_adapter", "remove_all_adapters", "_adapter_manager")
    models = manager._adapter_manager
    _require(models, "get_adapter", "_create_merged_loras_inplace")
    read, unload = manager._load_adapter, manager.remove_adapter
    unload_all, pack = manager.remove_all_adapters, models._create_merged_loras_inplace
    pins = AdapterPins(manager)
    packed: WeakSet[Any] = WeakSet()

    def observed_read(lora_request: Any) -> Any:
        model = pins.pinned(lora_request)
        if model is None:
            with adapters.loading(lora_request.lora_path):
                # The tensors may map the file, and would change if it were overwritten in place.
                model = deepcopy(read(lora_request))
            # Subclasses of LoRARequest carry their own tensors, and do not read the path.
            pins.was_read(lora_request, model, from_files=type(lora_request) is LoRARequest)
        return model

    def observed_unload(adapter_id: int) -> Any:
        pins.was_unloaded(adapter_id)
        return unload(adapter_id)

    def observed_unload_all() -> Any:
        pins.all_were_unloaded()
        return unload_all()

    def pack_once(lora_model: Any) -> None:
        """Packs an adapter only once, because packing modifies it and vLLM may add it again."""
        if lora_model not in packed:
            pack(lora_model)
            packed.add(lora_model)

    manager._load_adapter, manager.remove_adapter = observed_read, observed_unload
    manager.remove_all_adapters = observed_unload_all
    models._create_merged_loras_inplace = pack_once
    return pins


# ---------------------------------------------------------------- changes of a request


def can_shorten(request: Any) -> bool:
    """Whether `shorten_prompt` can drop the last token of the request's prompt."""
    ends = (it.mm_position.offset + it.mm_position.length for it in request.mm_features or ())
    has_tokens = request.prompt_token_ids is not None and request.prompt_embeds is None
    return has_tokens and max(ends, default=0) < request.num_prompt_tokens


def shorten_prompt(request: Any, tokens: int, hash_tokens: int) -> None:
    """Keeps only the first `tokens` tokens of a new request's prompt. vLLM's own connectors do the
    same for a prefill with recurrent states, whose output the proxy discards."""
    prompt = request.prompt_token_ids
    request.prompt_token_ids = type(prompt)(prompt[:tokens])  # The caller may own the list.
    del request._all_token_ids[tokens:], request.block_hashes[tokens // hash_tokens :]
    request.num_prompt_tokens = tokens


def adopt_cached_blocks(
    cache: Any, request_id: str, group: int, first: int, hashes: Sequence[bytes]
) -> int:
    """Replaces the blocks that a KVCacheManager has just allocated for an asynchronous load with
    those in its prefix cache, as far as it has them. Returns how many it has replaced.

    `hashes` belong to the blocks of a group with full attention, from the position `first` on.
    """
    pool, manager = cache.block_pool, cache.coordinator.single_type_managers[group]
    found = takewhile(bool, (pool.get_cached_block(it, [group]) for it in hashes))
    if cached := [blocks[0] for blocks in found]:
        table, end = manager.req_to_blocks[request_id], first + len(cached)
        pool.touch(cached)
        pool.free_blocks(table[first:end])
        table[first:end] = cached
        manager.num_cached_block[request_id] = end
    return len(cached)


# ---------------------------------------------------------------- the names of media


@cache
def name_media_by_contents() -> None:
    """Makes the front end of an engine that uses Holdfast name its media with `MediaNames`."""
    from vllm.multimodal.hasher import MultiModalHasher
    from vllm.renderers.base import BaseRenderer

    _require(BaseRenderer, "_process_mm_uuids")
    process = BaseRenderer._process_mm_uuids
    names = MediaNames(lambda kind, data: MultiModalHasher.hash_kwargs("sha256", **{kind: data}))

    @wraps(process)
    def process_uuids(renderer: Any, data: Any, items: Any, uuids: Any, *rest: Any) -> Any:
        processed = process(renderer, data, items, uuids, *rest)
        config = renderer.config
        uses_holdfast = bool(uuids) and "Holdfast" in repr(config.kv_transfer_config)
        if not uses_holdfast or misnames_media(config):
            return processed
        return {
            kind: [
                names.name(kind, uuid, items[kind].get_item_for_hash(at) if kind in items else None)
                for at, uuid in enumerate(given or ())
            ]
            for kind, given in processed.items()
        }

    BaseRenderer._process_mm_uuids = process_uuids


# ---------------------------------------------------------------- models named by a URL


def accept_format_for_sparse_disk(load_format: str) -> None:
    """Lets the weight transfer `sparse_disk` (vLLM 0.35 and later) use a subclass of the default
    loader. It demands that very class when it starts, and then calls only `get_all_weights`."""
    if find_spec("vllm.distributed.weight_transfer.sparse_disk_engine") is None:
        return
    from vllm.distributed.weight_transfer.sparse_disk_engine import SparseDiskWeightTransferEngine

    _require(SparseDiskWeightTransferEngine, "init_transfer_engine")
    start = SparseDiskWeightTransferEngine.init_transfer_engine

    @wraps(start)
    def init_transfer_engine(engine: Any, init_info: Any) -> Any:
        config = engine.vllm_config
        if config.load_config.load_format == load_format:
            engine.vllm_config = copy(config)
            engine.vllm_config.load_config = default = copy(config.load_config)
            default.load_format, default.model_loader_extra_config = "auto", {}
        try:
            return start(engine, init_info)
        finally:
            engine.vllm_config = config

    SparseDiskWeightTransferEngine.init_transfer_engine = init_transfer_engine


def accept_model_urls(
    is_model_url: Callable[[str], bool],
    pull_model: Callable[[Any, str, str], None],
    choose_format: Callable[[Any, Any], None],
) -> None:
    """Lets vLLM take further URLs as models. It has no registry of URL schemes.

    Args:
        is_model_url: Returns whether a name is such a URL.
        pull_model: Receives a ModelConfig, its model and its tokenizer before vLLM fetches them.
        choose_format: Receives the EngineArgs and the LoadConfig that was made from them.
    """
    from vllm.config import ModelConfig
    from vllm.engine import arg_utils

    _require(arg_utils, "is_cloud_storage")
    _require(arg_utils.EngineArgs, "create_load_config")
    _require(ModelConfig, "maybe_pull_model_tokenizer_for_runai")
    is_remote, create = arg_utils.is_cloud_storage, arg_utils.EngineArgs.create_load_config
    pull = ModelConfig.maybe_pull_model_tokenizer_for_runai

    @wraps(pull)
    def pull_from_volume(config: Any, model: str, tokenizer: str) -> None:
        pull_model(config, model, tokenizer)
        pull(config, config.model, config.tokenizer)

    @wraps(create)
    def create_load_config(arguments: Any) -> Any:
        config = create(arguments)
        choose_format(arguments, config)
        return config

    arg_utils.is_cloud_storage = lambda name: is_model_url(name) or bool(is_remote(name))
    arg_utils.EngineArgs.create_load_config = create_load_config
    ModelConfig.maybe_pull_model_tokenizer_for_runai = pull_from_volume
