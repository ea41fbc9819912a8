"""vLLM's real asynchronous scheduler drives the connector; numpy arrays stand in for the model.

Reads one line of JSON and returns, for each check, what was seen and what was expected.
"""

from __future__ import annotations

import inspect
import json
import os
import sys
import time
from collections import deque
from types import SimpleNamespace
from typing import Any
from unittest import mock

import numpy as np

PROMPT_TOKENS = 131_072
STEP_TOKENS = 8_192
BLOCK_TOKENS = 128
BLOCKS = 1_100
BLOCK_BYTES = 32 << 10
"""With `save_bytes_max` at 1 MiB, half of a step fits at once, as with Llama-70B by default."""
END_S = 60.0
Checks = dict[str, tuple[Any, Any]]


def engine_config(asked: dict[str, Any], **transfer: Any) -> Any:
    """Returns the VllmConfig of an engine with the connector."""
    from vllm.config import KVEventsConfig, KVTransferConfig
    from vllm.engine.arg_utils import EngineArgs

    from tests.engines.real.vllm_engine import connector

    settings = connector({**asked["kv"], "save_bytes_max": 1 << 20, "load_policy": "always"})
    config = EngineArgs(
        model=asked["model"],
        skip_tokenizer_init=True,
        enforce_eager=True,
        block_size=BLOCK_TOKENS,
        max_model_len=PROMPT_TOKENS + BLOCK_TOKENS,
        max_num_batched_tokens=STEP_TOKENS,
        prefix_caching_hash_algo="sha256_cbor",
        kv_transfer_config=KVTransferConfig(**{**settings, **transfer}),
    ).create_engine_config()
    config.scheduler_config.async_scheduling = True
    config.cache_config.num_gpu_blocks = BLOCKS
    config.kv_events_config = KVEventsConfig(enable_kv_cache_events=True, publisher="null")
    return config


def cache_group(window: int | None = None) -> Any:
    """Returns a group of one attention layer, as this version describes it."""
    import torch
    from vllm.v1 import kv_cache_interface as kv
    from vllm.v1.core import single_type_kv_cache_manager as managers

    shape = {"block_size": BLOCK_TOKENS, "num_kv_heads": 1, "head_size": 32, "dtype": torch.float32}
    more = {} if window is None else {"sliding_window": window}
    if hasattr(kv, "FullAttentionSpec"):
        spec = kv.SlidingWindowSpec if window else kv.FullAttentionSpec
        return kv.KVCacheGroupSpec(["layers.0"], spec(**shape, **more))
    manager = managers.SlidingWindowManager if window else managers.FullAttentionManager
    policy = kv.ManagerConfig(manager, manager.Params(**more))
    return kv.KVCacheGroup({"layers.0": kv.AttentionSpec(**shape)}, policy, BLOCK_TOKENS)


class Engine:
    """Schedules each step before the one before it has reported, as vLLM does on a GPU."""

    def __init__(self, config: Any) -> None:
        from vllm.v1.core.sched.async_scheduler import AsyncScheduler
        from vllm.v1.kv_cache_interface import KVCacheConfig
        from vllm.v1.structured_output import StructuredOutputManager

        from holdfast._memory.region import Region
        from holdfast.engines._core.connection import Connection
        from holdfast.engines._core.counters import Counters
        from holdfast.engines.vllm.connector import HoldfastShards
        from holdfast.engines.vllm.model.heads import KvShard
        from holdfast.engines.vllm.worker.kv_memory import HostMemory, Page
        from holdfast.engines.vllm.worker.worker_side import WorkerSide

        self.scheduler = AsyncScheduler(
            vllm_config=config,
            kv_cache_config=KVCacheConfig(BLOCKS, [], [cache_group()]),
            structured_output_manager=StructuredOutputManager(config),
            block_size=BLOCK_TOKENS,
        )
        self.events: list[Any] = []
        self.scheduler.kv_event_publisher = mock.Mock(
            publish=lambda batch: self.events.extend(batch.events)
        )
        self.counters = Counters()
        region = Region.of_buffer(np.zeros((BLOCKS, BLOCK_BYTES), np.uint8), 1, 10.0)
        memory = HostMemory({0: region}, {0: [Page(0, 0, BLOCK_BYTES, BLOCK_BYTES)]})
        shards = (KvShard(0, "contract", {}, BLOCK_BYTES, True),)
        connector = self.scheduler.connector
        self.worker = WorkerSide(Connection(connector._settings, self.counters), memory, shards)
        connector.set_xfer_handshake_metadata_pp_aware({(0, 0): HoldfastShards(shards, "")})

    def run(self, name: str, tokens: list[int], **transfer: Any) -> tuple[float, float]:
        """Serves one request. Returns the tokens that were loaded and stored."""
        from vllm import SamplingParams
        from vllm.utils.hashing import sha256_cbor
        from vllm.v1.core.kv_cache_utils import get_request_block_hasher, init_none_hash
        from vllm.v1.request import Request

        init_none_hash(sha256_cbor)
        params = SamplingParams(max_tokens=1, extra_args={"kv_transfer_params": transfer})
        hasher = get_request_block_hasher(BLOCK_TOKENS, sha256_cbor)
        before = self._moved()
        self.scheduler.add_request(Request(name, tokens, params, None, block_hasher=hasher))
        pending: deque[tuple[Any, Any]] = deque()
        until = time.monotonic() + END_S
        while self.scheduler.has_requests() or pending:
            assert time.monotonic() < until, self.counters.totals()
            if busy := self.scheduler.has_requests():
                scheduled = self.scheduler.schedule()
                pending.append((scheduled, self._execute(scheduled)))
            if len(pending) > 1 or not busy:
                self.scheduler.update_from_output(*pending.popleft())
        assert self.scheduler.reset_prefix_cache()
        after = self._moved()
        return after[0] - before[0], after[1] - before[1]

    def close(self) -> None:
        """Ends both sides."""
        self.worker.close()
        self.scheduler.connector.shutdown()

    def _moved(self) -> list[float]:
        return [self.counters.total(f"{it}_blocks_good") * BLOCK_TOKENS for it in ("load", "save")]

    def _execute(self, scheduled: Any) -> Any:
        from vllm.v1.outputs import KVConnectorOutput, ModelRunnerOutput

        from holdfast.engines.vllm.connector import HoldfastWorkerMetadata

        step = scheduled.kv_connector_metadata.step
        for hook in (self.worker.begin, self.worker.load, self.worker.save):
            hook(step)
        names = list(scheduled.num_scheduled_tokens)
        requests = [self.scheduler.requests[name] for name in names]
        index = {"req_id_to_index": {name: place for place, name in enumerate(names)}}
        is_wanted = "req_id_to_index" in inspect.signature(ModelRunnerOutput).parameters
        return ModelRunnerOutput(
            req_ids=names,
            **(index if is_wanted else {}),
            sampled_token_ids=[[7] * (it.num_computed_tokens >= it.num_tokens) for it in requests],
            kv_connector_output=KVConnectorOutput(
                finished_recving=self.worker.receive(scheduled.finished_req_ids).requests,
                kv_connector_worker_meta=HoldfastWorkerMetadata(self.worker.report()),
            ),
        )


def scheduling(asked: dict[str, Any]) -> Checks:
    """A long prompt, its events, the opt-out, the roles and the failure policy."""
    long = [place % 997 + 3 for place in range(PROMPT_TOKENS + 1)]
    engine = Engine(engine_config(asked))
    checks: Checks = {"a long prompt is stored": (engine.run("a", long), (0, PROMPT_TOKENS))}
    hashes: dict[str, set[Any]] = {"GPU": set(), "STORAGE": set()}
    for event in engine.events:
        if type(event).__name__ == "BlockStored":
            hashes[event.medium].update(event.block_hashes)
    checks["events"] = (len(hashes["STORAGE"] & hashes["GPU"]), PROMPT_TOKENS // BLOCK_TOKENS)
    checks["opt-out"] = (engine.run("b", [5] * 300, holdfast_save=False), (0, 0))
    engine.close()
    engine = Engine(engine_config(asked, kv_role="kv_consumer", kv_load_failure_policy="fail"))
    checks["failed loads are recomputed"] = (engine.scheduler.recompute_kv_load_failures, True)
    checks["a consumer loads"] = (engine.run("c", long), (PROMPT_TOKENS, 0))
    checks["a consumer stores nothing"] = (engine.run("d", [6] * 300), (0, 0))
    engine.close()
    return checks


def interfaces(asked: dict[str, Any]) -> Checks:
    """What the connector and the tier import, override, wrap and ask for."""
    from vllm.distributed.kv_transfer.kv_connector.v1.base import KVConnectorRole
    from vllm.distributed.kv_transfer.kv_connector.v1.multi_connector import MultiConnector
    from vllm.lora.model_manager import LoRAModelManager
    from vllm.lora.request import LoRARequest
    from vllm.lora.worker_manager import WorkerLoRAManager
    from vllm.v1.engine.core import EngineCore
    from vllm.v1.kv_cache_interface import KVCacheConfig
    from vllm.v1.worker.gpu_worker import Worker

    from holdfast.engines.vllm import connector, patches
    from holdfast.engines.vllm.model.cache_groups import layer_specs, read_group
    from holdfast.engines.vllm.worker import worker_setup
    from holdfast.engines.vllm_tier import HoldfastTier
    from tests.engines.real.vllm_engine import connector as settings

    children = {"connectors": [settings(asked["kv"])]}
    outer = {"kv_connector": "MultiConnector", "kv_connector_module_path": None}
    config = engine_config(asked, **outer, kv_connector_extra_config=children)
    cache = KVCacheConfig(BLOCKS, [], [cache_group()])
    multi = MultiConnector(config, KVConnectorRole.WORKER, cache)
    with mock.patch.object(connector, "current_platform", mock.Mock(is_cpu=lambda: False)):
        layout = MultiConnector.get_required_kvcache_layout(config)
    with mock.patch.object(connector, "get_kv_transfer_group", return_value=multi):
        reason = connector._shards_of_worker(None).reason
    window = read_group(cache_group(256))
    load = WorkerLoRAManager._load_adapter
    hooks = [(WorkerLoRAManager, "remove_adapter"), (WorkerLoRAManager, "remove_all_adapters")]
    hooks += [(LoRAModelManager, "get_adapter"), (LoRAModelManager, "_create_merged_loras_inplace")]
    reset = inspect.signature(EngineCore.reset_prefix_cache)
    checks: Checks = {
        "worker setup imports": (callable(worker_setup.caches_of), True),
        "abstract methods of the tier": (sorted(HoldfastTier.__abstractmethods__), []),
        "adapter hook": (list(inspect.signature(load).parameters), ["self", "lora_request"]),
        "missing adapter hooks": ([name for kind, name in hooks if not hasattr(kind, name)], []),
        "adapter hooks import": (callable(patches.watch_adapters) and bool(LoRARequest), True),
        "reset hook": (list(reset.parameters)[1:], ["reset_running_requests", "reset_connector"]),
        "missing weight hooks": (
            [n for n in patches.WEIGHT_CHANGES if not hasattr(Worker, n)],
            [],
        ),
        "window": (
            (window.kind, window.window, len(layer_specs(cache_group()))),
            ("window", 256, 1),
        ),
        "layout on a GPU": (layout, "LBHNC"),
        "the handshake is left to others": ((multi.get_handshake_metadata(), reason), (None, "")),
        "statistics": (
            len(multi.build_kv_connector_stats({"HoldfastConnector": {"a": 1}}).data),
            1,
        ),
    }
    multi.shutdown()
    return checks


def tensors() -> Checks:
    """The canary with an MLA kernel as strict as CUDA's, and the digest of packed weights."""
    import torch

    from holdfast.engines._identity.tensor_digest import model_digest
    from holdfast.engines.vllm.model.heads import Heads
    from holdfast.engines.vllm.worker.tensors import KvTensors
    from holdfast.errors import Unsupported

    def update(content: Any, rope: Any, cache: Any, slots: Any, *_: Any) -> None:
        if cache.size(2) != content.size(1) + rope.size(2):
            raise RuntimeError("kv_cache.size(2) == kv_lora_rank + pe_dim")
        cache[slots // 16, slots % 16] = torch.cat([content, rope.squeeze(1)], dim=1)

    def packed(last: float) -> str:
        weight, layer = torch.ones(2, 600), torch.nn.Module()
        weight[-1, -1] = last
        layer.weight, layer.input_size = torch.nn.Parameter(torch.empty(0)), 600
        layer.cpu_linear = lambda rows, *_: rows @ weight.T
        return model_digest(layer)

    def with_table(value: float, *, hooked: bool = False) -> str:
        layer = torch.nn.Module()
        layer.register_buffer("cos_sin_cache", torch.full((4,), value), persistent=False)
        if hooked:
            layer.register_forward_hook(lambda *_: None)
        try:
            return model_digest(layer)
        except Unsupported:
            return "refused"

    mla = SimpleNamespace(kv_lora_rank=512, qk_rope_head_dim=64, kv_cache_dtype="auto", _k_scale=1)
    mla.impl = SimpleNamespace(do_kv_cache_update=update)
    cache = KvTensors({"mla": torch.zeros(4, 1, 16, 576)}, 4, {"mla": mla}, torch.float32)
    return {
        "MLA canary": (len(cache.canary({"mla": None}, 16, Heads(1))), 64),
        "packed weights": ((packed(1) == packed(1), packed(1) == packed(2)), (True, False)),
        "tables outside the checkpoint": (len(set(map(with_table, (1.0, 1.0, 2.0)))), 2),
        "forward hooks": (with_table(1.0, hooked=True), "refused"),
    }


def indexer(asked: dict[str, Any]) -> Checks:
    """The canary of vLLM's indexer cache of DeepSeek V3.2, with a kernel as strict as CUDA's."""
    import torch
    from vllm import _custom_ops
    from vllm.config import set_current_vllm_config
    from vllm.model_executor.models.deepseek_v2 import DeepseekV32IndexerCache

    from holdfast.engines.vllm.model.heads import Heads
    from holdfast.engines.vllm.worker.tensors import KvTensors
    from holdfast.errors import Unsupported

    def kernel(keys: Any, cache: Any, slots: Any, group: int, _: str) -> None:
        if cache.dim() != 3 or cache.size(2) != keys.size(1) + keys.size(1) // group * 4:
            raise RuntimeError("kv_cache is [blocks, tokens, head_dim + scales]")
        values = keys.to(torch.float8_e4m3fn).view(torch.uint8)
        cache[slots // cache.size(1), slots % cache.size(1), : keys.size(1)] = values

    def written(layer: Any, write: Any) -> str:
        with mock.patch.object(_custom_ops, "indexer_k_quant_and_cache", write):
            try:
                tensors = KvTensors({"k": cache}, 4, {"k": layer}, torch.bfloat16)
                return tensors.canary({"k": None}, 64, Heads(1))
            except Unsupported as error:
                return str(error).partition(":")[0]

    config, cache = engine_config(asked), torch.zeros(4, 1, 64, 132, dtype=torch.uint8)
    with set_current_vllm_config(config):
        layer = DeepseekV32IndexerCache(132, torch.uint8, "k", config.cache_config)
    strict = mock.create_autospec(_custom_ops.indexer_k_quant_and_cache, side_effect=kernel)
    digests = {written(layer, strict), written(layer, mock.Mock())}
    return {
        "indexer canary": (([len(it) for it in digests], bool(cache.any())), ([64, 64], False)),
        "not a cache": (written(torch.nn.Module(), strict), "this model cannot be offloaded"),
    }


def tier(asked: dict[str, Any]) -> Checks:
    """The tier does not see requests, so it refuses engines whose keys can be ambiguous."""
    from vllm.config import MultiModalConfig
    from vllm.v1.kv_cache_interface import KVCacheConfig

    from holdfast.engines.vllm_tier.adapter import _slow_fields
    from holdfast.engines.vllm_tier.settings import TierSettings
    from holdfast.errors import Unsupported

    def fields(**media: Any) -> Any:
        config = engine_config(asked)
        config.cache_config.enable_prefix_caching = False
        config.model_config.multimodal_config = MultiModalConfig(**media) if media else None
        cache = KVCacheConfig(BLOCKS, [], [cache_group()])
        try:
            return sorted(_slow_fields(config, cache, TierSettings.of({}), str))
        except Unsupported as error:
            return str(error).partition(",")[0]

    return {
        "a text model's fingerprint is as released": (fields(), ["weights"]),
        "counted media": (
            fields(mm_processor_cache_gb=0),
            "vLLM does not name media by their contents",
        ),
        "processor options": (
            fields(mm_processor_kwargs={"max_pixels": 100}),
            ["media_processor", "multimodal_config.mm_processor_kwargs", "weights"],
        ),
    }


def media(asked: dict[str, Any]) -> Checks:
    """The names that vLLM's own parser, renderer and hashing give to images with a `uuid`."""
    from PIL import Image
    from vllm.multimodal.parse import MultiModalDataParser
    from vllm.multimodal.processing.inputs import ProcessorInputs
    from vllm.renderers.base import BaseRenderer

    from holdfast.engines.vllm.media import names_contents

    config = engine_config(asked)
    renderer = mock.Mock(config=config, model_config=config.model_config)

    def name(uuid: str | None, color: str | None) -> str:
        data = {"image": [color and Image.new("RGB", (8, 8), color)]}
        items = MultiModalDataParser().parse_mm_data(data)
        uuids = BaseRenderer._process_mm_uuids(renderer, data, items, {"image": [uuid]}, "")
        return ProcessorInputs([], items, uuids).get_mm_hashes("model", "blake3")["image"][0]

    red, cached, blue = name("a", "red"), name("a", None), name("a", "blue")
    return {
        "a reused uuid": ((red == cached, red == blue), (True, False)),
        "names of contents": (list(map(names_contents, (red, name(None, "red")))), [True, True]),
    }


def main() -> None:
    """Runs every check."""
    os.environ["VLLM_ALLOW_LONG_MAX_MODEL_LEN"] = "1"
    import vllm
    from vllm.platforms import current_platform

    from tests.engines.real.drivers.vllm_engine import RESULT

    asked = json.loads(sys.stdin.readline())
    # The platform's check demands CPU kernels that newer sources lack, and no kernel runs here.
    with mock.patch.object(type(current_platform), "check_and_update_config"):
        checks = {**scheduling(asked), **interfaces(asked), **tensors(), **indexer(asked)}
        checks |= tier(asked) | media(asked)
    sys.stdout.write(RESULT + json.dumps({"version": vllm.__version__, "checks": checks}) + "\n")


if __name__ == "__main__":
    main()
