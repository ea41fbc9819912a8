"""vLLM's configuration objects for a scenario, in the forms of 0.32 and of later releases."""

import dataclasses
from types import SimpleNamespace

import torch
import vllm
from vllm import config as vllm_config
from vllm.v1 import kv_cache_interface as kv
from vllm.v1.core import single_type_kv_cache_manager as managers

from holdfast.engines._core.versions import release_of
from holdfast.engines.vllm.model.engine_settings import default_of
from tests.engines.vllm.contents.scenario import BLOCK, DRAFT_TOKENS, LATENT, RATIO

RELEASE = release_of(vllm.__version__)[:2]
HAS_MANAGERS = hasattr(kv, "ManagerConfig")
TOKENS_MAX = 2048
_KINDS = {
    "full": ("FullAttention", None),
    "window": ("SlidingWindow", "sliding_window"),
    "chunk": ("ChunkedLocalAttention", "attention_chunk_size"),
    "state": ("Mamba", None),
    "ring": ("CircularBuffer", None),
    "replay": ("SlidingWindow", "sliding_window"),
}


class Partial(SimpleNamespace):
    """A configuration whose real class needs a checkpoint. Settings that it lacks are off."""

    def __getattr__(self, name):
        if name.startswith("__"):
            raise AttributeError(name)


def speculative_config(method, **settings):
    """Has the fields and defaults of vLLM's class, without its need for a checkpoint."""
    real = vllm_config.SpeculativeConfig
    kind = type(real.__name__, (Partial,), {"__dataclass_fields__": real.__dataclass_fields__})
    defaults = {field.name: default_of(field) for field in dataclasses.fields(real)}
    return kind(**defaults | settings | {"method": method}, max_num_new_slots_for_drafting=0)


def engine_config(model, deployment, settings):
    cache = vllm_config.CacheConfig(
        block_size=BLOCK, enable_prefix_caching=deployment.prefix_caching
    )
    if any(group.kind == "state" for group in model.groups):
        cache.mamba_cache_mode, cache.mamba_block_size = "align", BLOCK
    media = vllm_config.MultiModalConfig(
        mm_processor_cache_gb=4 * deployment.processor_cache,
        mm_processor_kwargs=deployment.image_pixels and {"max_pixels": deployment.image_pixels},
    )
    drafts = DRAFT_TOKENS if model.lookahead else 0
    batches = 1 + deployment.overlaps_steps
    return Partial(
        cache_config=cache,
        model_config=Partial(
            model=".", hf_config=Partial(to_dict=dict, model_type="model"), dtype="float32",
            max_model_len=TOKENS_MAX, multimodal_config=media,
            # As in a real configuration, this is the number of heads of the first layers.
            get_total_num_kv_heads=lambda: model.groups[0].heads[0] or 1,
        ),
        parallel_config=Partial(
            tensor_parallel_size=deployment.ranks, world_size=deployment.ranks,
            local_world_size=deployment.ranks,
            decode_context_parallel_size=deployment.context_ranks,
            cp_kv_cache_interleave_size=deployment.interleave,
            pipeline_parallel_size=1, prefill_context_parallel_size=1, data_parallel_size=1,
        ),
        scheduler_config=vllm_config.SchedulerConfig(
            max_model_len=TOKENS_MAX, max_num_batched_tokens=deployment.step_tokens, max_num_seqs=8,
            async_scheduling=deployment.overlaps_steps, is_encoder_decoder=False,
            scheduler_reserve_full_isl=not deployment.is_tight,
            **({"max_num_inflight_kv_loads": deployment.loads_max} if HAS_MANAGERS else {}),
        ),
        kv_transfer_config=vllm_config.KVTransferConfig(
            kv_connector="HoldfastConnector", kv_connector_module_path="holdfast.engines.vllm",
            kv_role=deployment.role,
            kv_connector_extra_config={"load_policy": "always", **settings, **deployment.settings},
        ),
        speculative_config=speculative_config("mtp") if drafts else None,
        observability_config=vllm_config.ObservabilityConfig(), attention_config=Partial(),
        load_config=Partial(load_format="auto"), aux_output_config=Partial(),
        profiler_config=Partial(), use_v2_model_runner=True,
        ec_manager_config=Partial(get_encoder_cache_manager_obj=lambda: None),
        max_concurrent_batches=batches, max_in_flight_tokens=batches * deployment.step_tokens,
        num_speculative_tokens=drafts, num_scheduled_spec_tokens=drafts,
        num_lookahead_tokens=drafts, num_hash_lookahead_tokens=model.lookahead,
        num_prefill_lookahead=model.lookahead, num_prefill_lookahead_tokens=model.lookahead,
    )  # fmt: skip


def cache_config(model, deployment, blocks):
    groups = [_group(model, number, deployment.ranks) for number in range(len(model.groups))]
    return kv.KVCacheConfig(blocks, [], groups)


def layer_name(group, index):
    return f"layers.{10 * group + index}.attn"


def _group(model, number, ranks):
    group = model.groups[number]
    name, span = _KINDS[group.kind]
    params = {span: group.span} if span else {}
    if group.kind == "window" and model.lookahead > 1:
        params["extra_retained_tokens"] = model.lookahead - 1
    if group.kind == "state":
        params = {"enable_prefix_caching": True} if HAS_MANAGERS else {"mamba_cache_mode": "align"}
        params["num_speculative_blocks"] = DRAFT_TOKENS if model.lookahead else 0
    if group.kind == "replay":
        params["bounded_replay"] = True
    specs = {
        layer_name(number, index): _spec(group, heads, ranks, {} if HAS_MANAGERS else params)
        for index, heads in enumerate(group.heads)
    }
    if HAS_MANAGERS:
        manager = getattr(managers, f"{name}Manager")
        policy = kv.ManagerConfig(manager, manager.Params(**params))
        is_sharded = group.kind not in ("state", "ring")
        return kv.KVCacheGroup(specs, policy, group.block_tokens, is_sharded)
    if len(set(specs.values())) == 1:
        return kv.KVCacheGroupSpec(list(specs), next(iter(specs.values())))
    mixed = kv.UniformTypeKVCacheSpecs(group.block_tokens, specs, dcp_sharded=True)
    return kv.KVCacheGroupSpec(list(specs), mixed)


def _spec(group, heads, ranks, more):
    if group.kind == "state":
        return kv.MambaSpec(group.block_tokens, shapes=((16,),), dtypes=(torch.int64,), **more)
    shape = {"block_size": group.block_tokens, "head_size": 1, "dtype": torch.float32, **more}
    if heads == LATENT:
        is_window = not HAS_MANAGERS and group.kind in ("window", "replay")
        kind = kv.SlidingWindowMLASpec if is_window else kv.MLAAttentionSpec
        ratio = RATIO if group.is_compressed else 1
        return kind(num_kv_heads=1, max_tp_shards=1, tokens_per_state=ratio, **shape)
    kind = kv.AttentionSpec if HAS_MANAGERS else getattr(kv, f"{_KINDS[group.kind][0]}Spec")
    return kind(num_kv_heads=max(1, heads // ranks), **shape)


def for_scheduler(cache):
    """vLLM 0.32 gives its scheduler one spec for each group."""
    from vllm.v1.core import kv_cache_utils

    return cache if HAS_MANAGERS else kv_cache_utils.generate_scheduler_kv_cache_config([cache])
