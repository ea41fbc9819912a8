"""A digest of the weights in a worker's memory."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import torch

from holdfast.errors import Unsupported

_THREADS = 8
_PIECE_BYTES = 64 << 20
_ROWS = 512


def worker_digest(worker: Any) -> bytes:
    """Returns the SHA-256 of the rank and the weights of vLLM's `worker`, between two steps.

    Raises Unsupported if the weights cannot all be read.
    """
    if worker is None:
        raise Unsupported("vLLM's worker was not found")
    config = worker.vllm_config
    if config.parallel_config.data_parallel_size > 1 and config.model_config.is_moe:
        raise Unsupported("other data-parallel ranks hold some of the experts")
    return hashlib.sha256(f"{worker.rank} {model_digest(worker.get_model())}".encode()).digest()


def model_digest(model: Any) -> str:
    """Returns the SHA-256 of the parameters and buffers of a torch module.

    Raises Unsupported if they cannot all be read, or if a hook may change what a layer computes.
    """
    # Checkpoints leave out tables such as RoPE's. Their other omissions hold scratch indices.
    tensors = {name: it for name, it in model.named_buffers() if it.is_floating_point()}
    tensors |= model.state_dict()
    if torch.cuda.is_initialized():
        torch.cuda.synchronize()  # The threads below do not share the engine's stream.
    with ThreadPoolExecutor(_THREADS, thread_name_prefix="holdfast-digest") as pool:
        digests = dict(zip(tensors, pool.map(_tensor_digest, tensors.values()), strict=True))
    for name, layer in model.named_modules():
        if layer._forward_hooks or layer._forward_pre_hooks:
            raise Unsupported(f"layer {name} has a forward hook")
        for key, tensor in layer.named_parameters(recurse=False):
            if key.endswith(("weight", "weight_packed")) and not tensor.numel():
                rows = "".join(map(_tensor_digest, _packed_rows(name, layer, tensor)))
                digests[f"{name}.{key}/packed"] = rows
    return hashlib.sha256(repr(sorted(digests.items())).encode()).hexdigest()


def _tensor_digest(tensor: Any) -> str:
    if type(tensor) is not torch.Tensor or tensor.is_meta:
        raise Unsupported(f"weights of type {type(tensor).__name__} cannot be read")
    digest = hashlib.sha256(f"{tensor.dtype} {tuple(tensor.shape)}".encode())
    for piece in tensor.contiguous().view(-1).view(torch.uint8).split(_PIECE_BYTES):
        digest.update(piece.cpu().numpy())
    return digest.hexdigest()


def _packed_rows(name: str, layer: Any, emptied: Any) -> Iterator[Any]:
    """Yields the weights of a linear layer that vLLM's CPU backend has moved into its kernel,
    leaving the parameter empty. Multiplying by the identity matrix reads them back."""
    width = getattr(layer, "input_size_per_partition", None) or getattr(layer, "input_size", None)
    if width is None or not hasattr(layer, "cpu_linear"):
        raise Unsupported(f"layer {name} keeps its weights outside of its parameters")
    for first in range(0, width, _ROWS):
        rows = torch.zeros(min(_ROWS, width - first), width, dtype=emptied.dtype)
        rows.diagonal(first).fill_(1)
        yield layer.cpu_linear(rows, emptied, getattr(layer, "bias", None))
