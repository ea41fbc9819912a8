"""vLLM's engine core with its real models, but without weights and without their forward pass.

vLLM builds the model for an H100, and derives the caches, their groups, the block sizes and the
tensors. Its scheduler drives the connector. All ranks live in this process and share the model.
"""

import contextlib
import copy
import json
from concurrent.futures import Future
from types import SimpleNamespace
from unittest import mock

import torch
from torch.testing._internal.distributed.fake_pg import FakeStore
from vllm import distributed
from vllm.config import KVTransferConfig, set_current_vllm_config
from vllm.distributed import parallel_state
from vllm.distributed.kv_transfer.kv_connector.v1.base import KVConnectorRole
from vllm.engine.arg_utils import EngineArgs
from vllm.model_executor.model_loader.utils import initialize_model
from vllm.platforms import current_platform
from vllm.utils.torch_utils import set_default_torch_dtype
from vllm.v1.executor.abstract import Executor
from vllm.v1.outputs import ModelRunnerOutput
from vllm.v1.serial_utils import run_method
from vllm.v1.worker.gpu import attn_utils, kv_connector
from vllm.v1.worker.utils import AttentionGroup
from vllm.v1.worker.worker_base import WorkerBase
from vllm.v1.worker.workspace import init_workspace_manager

from holdfast.engines.vllm import HoldfastConnector
from holdfast.engines.vllm.model import worker_models
from holdfast.engines.vllm.worker import worker_setup
from tests.engines.real.served_models.forward import Forward

TOKENS_MAX = 16_384
KV_BYTES = 16 << 30
"""Of each rank. Only the pages that are used take memory."""
GPU = torch.device("cuda", 0)


def engine_config(model, folder, settings):
    """Returns the configuration that `vllm serve` would make."""
    config = {"text_config": model.config} if model.is_nested else model.config
    names = {"architectures": [model.architecture], "model_type": model.model_type}
    folder.mkdir(parents=True, exist_ok=True)
    text = json.dumps({**names, "dtype": "bfloat16", **config, **model.top_config})
    (folder / "config.json").write_text(text)
    transfer = {
        "kv_connector": "HoldfastConnector", "kv_connector_module_path": "holdfast.engines.vllm",
        "kv_role": "kv_both", "kv_load_failure_policy": "recompute",
        "kv_connector_extra_config": {**settings, "weights_id": model.name},
    }  # fmt: skip
    arguments = EngineArgs(
        model=str(folder), skip_tokenizer_init=True, max_model_len=TOKENS_MAX, enforce_eager=True,
        tensor_parallel_size=model.ranks, distributed_executor_backend=SimulatedExecutor,
        language_model_only=model.is_nested, kv_transfer_config=KVTransferConfig(**transfer),
        max_num_batched_tokens=8192, max_num_seqs=8, **json.loads(json.dumps(model.options)),
    )  # fmt: skip
    # vLLM would inspect a model's class in a new process, which lacks the simulation.
    with mock.patch("vllm.model_executor.models.registry._run_in_subprocess", lambda call: call()):
        return arguments.create_engine_config()


@contextlib.contextmanager
def rank_zero_of(config):
    """Lets vLLM build a model as the first of several ranks, without the others."""
    size = config.parallel_config.tensor_parallel_size
    torch.distributed.init_process_group("fake", FakeStore(), rank=0, world_size=size)
    new_group = torch.distributed.new_group
    with (
        set_current_vllm_config(config),
        mock.patch("torch.distributed.new_group", lambda ranks, **_: new_group(ranks)),
        mock.patch.object(parallel_state, "GroupCoordinator", _WithoutCommunicators),
        mock.patch.object(parallel_state, "_node_count", return_value=1),
        # The models have no weights, so a reset of the cache cannot have changed any.
        mock.patch.object(worker_models, "models_digest", return_value=b"no weights"),
    ):
        distributed.init_distributed_environment(size, 0, local_rank=0, backend="fake")
        distributed.initialize_model_parallel(size)
        try:
            yield
        finally:
            distributed.destroy_model_parallel()
            distributed.destroy_distributed_environment()


class _WithoutCommunicators(parallel_state.GroupCoordinator):
    def __init__(self, **named):
        without = {"use_device_communicator": False, "use_message_queue_broadcaster": False}
        super().__init__(**named | without)
        self.device_communicator = mock.Mock(ca_comm=None, spec=["ca_comm", "destroy"])


def build_models(config):
    """Returns the model, and its drafter if it has one. Their weights have no memory."""
    init_workspace_manager(GPU)
    drafter = getattr(config.speculative_config, "draft_model_config", None)
    with set_default_torch_dtype(config.model_config.dtype), torch.device("meta"):
        target = initialize_model(config)
        before = set(config.compilation_config.static_forward_context)
        draft = drafter and initialize_model(config, model_config=drafter)
    for name, layer in config.compilation_config.static_forward_context.items():
        if name not in before:
            layer.is_draft_layer = True
        for scale in ("_k_scale", "_v_scale"):  # The connector's test pattern is written with them.
            if hasattr(layer, scale):
                setattr(layer, scale, torch.ones((), device=GPU))
    return target, draft


class SimulatedWorker(WorkerBase):
    def __init__(self, config, rank, models):
        super().__init__(config, 0, rank, "")
        self._models = models
        self.connector = self.forward = self._hooks = None

    def get_model(self):
        return self._models[0]

    def get_draft_model(self):
        return self._models[1]

    def get_kv_cache_layer_configs(self):
        return attn_utils.get_kv_cache_layer_configs(self.vllm_config)

    def determine_available_memory(self):
        return KV_BYTES

    def initialize_from_config(self, caches):
        config, rank, cache = self.vllm_config, self.rank, caches[self.rank]
        self.connector = HoldfastConnector(config, KVConnectorRole.WORKER, cache)
        cache = copy.deepcopy(cache)
        with (
            mock.patch.object(AttentionGroup, "create_metadata_builders"),
            mock.patch.object(attn_utils, "get_attn_cg_support"),
        ):
            _, _, kernel_block_sizes = attn_utils.init_attn_backend(cache, config, GPU)
        layers = config.compilation_config.static_forward_context
        tensors = attn_utils.init_kv_cache(
            layers, cache, GPU, kernel_block_sizes, config,
            allocate=lambda nbytes: torch.empty(nbytes, dtype=torch.int8, device=GPU),
        )  # fmt: skip
        with (
            mock.patch.object(kv_connector, "get_kv_transfer_group", return_value=self.connector),
            mock.patch.object(worker_setup, "get_tensor_model_parallel_rank", return_value=rank),
        ):
            self._hooks = kv_connector.ActiveKVConnector(config, cache, tensors, None)
        self.forward = Forward(config, cache, tensors, self.rank)

    def compile_or_warm_up_model(self):
        return SimpleNamespace(language_model=0.0, encoder=0.0)

    def notify_kv_cache_ready(self):
        self.connector.on_kv_cache_ready()

    def get_kv_connector_handshake_metadata(self):
        return {(0, self.rank): self.connector.get_handshake_metadata()}

    def execute_model(self, scheduled):
        """Calls the connector in the order of vLLM's model runner, through its own wrapper."""
        self._hooks.handle_preemptions(scheduled)
        if not scheduled.total_num_scheduled_tokens:
            return self._hooks.no_forward(scheduled)
        self._hooks.pre_forward(scheduled)
        sampled = self.forward.run(scheduled)
        output = ModelRunnerOutput(req_ids=list(sampled), sampled_token_ids=list(sampled.values()))
        output.kv_connector_output = self._hooks.post_forward(scheduled.finished_req_ids)
        if take := self._hooks.transfer_results_taker():
            take(output)
        return output

    def take_draft_token_ids(self):
        return None

    def shutdown(self):
        if self.connector is not None:
            self.connector.shutdown()


class SimulatedExecutor(Executor):
    def _init_executor(self):
        config = self.vllm_config
        models = build_models(config)
        ranks = range(config.parallel_config.tensor_parallel_size)
        self.workers = [SimulatedWorker(config, rank, models) for rank in ranks]
        current_platform.update_block_size_for_backend(config)

    def collective_rpc(self, method, timeout=None, args=(), kwargs=None, non_block=False):
        return [run_method(worker, method, args, kwargs or {}) for worker in self.workers]

    def execute_model(self, scheduler_output, non_block=False):
        done = Future()
        outputs = [worker.execute_model(scheduler_output) for worker in self.workers]
        done.set_result(self.kv_output_aggregator.aggregate(outputs))
        return done

    def check_health(self):
        pass
