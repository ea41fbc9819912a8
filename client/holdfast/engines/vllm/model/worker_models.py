"""The models that one of vLLM's workers runs: its target, and a drafter if it has one."""

from __future__ import annotations

import hashlib
from typing import Any

from holdfast.engines._identity.tensor_digest import model_digest, worker_digest
from holdfast.errors import Unsupported


def models_of(worker: Any) -> list[Any]:
    """Returns the torch modules of `worker`, the target model first, or [] if it is None."""
    getters = (getattr(worker, name, None) for name in ("get_model", "get_draft_model"))
    # The drafter of the method `custom_class` may be any object, not a torch module.
    return [model for get in getters if get is not None and hasattr(model := get(), "modules")]


def models_digest(worker: Any) -> bytes:
    """As `worker_digest`, but includes the drafter. Blocks contain the drafter's KV too, and its
    weights can be updated separately from the target's."""
    digest = worker_digest(worker)
    for drafter in models_of(worker)[1:]:
        digest = hashlib.sha256(digest + model_digest(drafter).encode()).digest()
    return digest


def engine_digest(engine: Any) -> bytes:
    """Returns a digest of the weights in all workers of `engine`, an EngineCore, and waits for it.

    Raises Unsupported if a worker cannot read its weights.
    """
    if engine is None or engine.model_executor.is_sleeping:
        raise Unsupported("the engine's workers cannot be called")
    digests = engine.model_executor.collective_rpc(_digest_or_reason)
    if len(digests) != engine.vllm_config.parallel_config.world_size:
        raise Unsupported("the engine can call only some of its workers")
    for digest in digests:
        if isinstance(digest, str):
            raise Unsupported(digest)
    return hashlib.sha256(b"".join(sorted(digests))).digest()


def _digest_or_reason(worker: Any) -> bytes | str:
    """Returns a worker's digest, or its error as text. It must not raise, because vLLM would then
    leave the other workers' responses unread."""
    try:
        return models_digest(worker)
    except Exception as error:
        return str(error)
