"""Reads a worker's KV tensors and its rank from the objects that vLLM passes."""

from __future__ import annotations

from typing import Any

import torch
from vllm.distributed import get_tensor_model_parallel_rank

from holdfast.engines._identity.replicas import replicas_by_layer
from holdfast.engines.vllm.model.worker_models import models_of
from holdfast.engines.vllm.worker.shards import LayerCaches, Rank
from holdfast.engines.vllm.worker.tensors import KvTensors


def caches_of(
    vllm_config: Any, blocks: int, kv_caches: dict[str, torch.Tensor], engine_worker: Any
) -> tuple[LayerCaches, Rank]:
    """Returns a worker's caches and rank. `engine_worker` may be None. Raises Unsupported."""
    modules = vllm_config.compilation_config.static_forward_context
    models = models_of(engine_worker)
    size = vllm_config.parallel_config.tensor_parallel_size
    rank = Rank(get_tensor_model_parallel_rank(), replicas_by_layer(models, modules, size))
    return KvTensors(kv_caches, blocks, modules, vllm_config.model_config.dtype), rank
