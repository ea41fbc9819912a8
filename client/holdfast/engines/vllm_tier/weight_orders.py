"""Notices what an engine is told to do with its weights and caches; vLLM tells no tier of it."""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from functools import wraps
from typing import Any

from vllm.v1.engine.core import EngineCore

from holdfast.engines.vllm.model.weight_changes import CHANGING, Listeners
from holdfast.engines.vllm.model.worker_models import models_digest
from holdfast.errors import Unsupported

_changed = Listeners()
_emptied = Listeners()


def watch_orders(changed: Callable[[], None], emptied: Callable[[], None]) -> None:
    """Calls two bound methods on the scheduler's thread, for as long as their object lives.

    changed: the workers of this process's engine have replaced their weights.
    emptied: the engine has emptied both its prefix cache and its copies in host memory.
    """
    if not _changed:
        EngineCore.collective_rpc = _telling_change(EngineCore.collective_rpc)
        EngineCore.reset_prefix_cache = _telling_reset(EngineCore.reset_prefix_cache)
    _changed.add(changed)
    _emptied.add(emptied)


def engine_digest(engine: Any) -> bytes:
    """Returns a digest of the weights in all workers of `engine`, an EngineCore, and waits for it.

    Raises Unsupported if a worker cannot read its weights.
    """
    if engine is None or engine.model_executor.is_sleeping:
        raise Unsupported("the engine's workers cannot be called")
    digests = engine.collective_rpc(_digest_or_reason)
    for digest in digests:
        if isinstance(digest, str):
            raise Unsupported(digest)
    return hashlib.sha256(b"".join(sorted(digests))).digest()


def _digest_or_reason(worker: Any) -> bytes | str:
    """Runs in a worker. After an exception vLLM would leave the other workers' responses unread."""
    try:
        return models_digest(worker)
    except Exception as error:
        return str(error)


def _telling_change(order: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(order)
    def telling(engine: Any, method: Any, *arguments: Any, **named: Any) -> Any:
        try:
            return order(engine, method, *arguments, **named)
        finally:
            # Also if it failed: some workers may have others by then.
            name = method if isinstance(method, str) else getattr(method, "__name__", "")
            if name in CHANGING:
                _changed.notify()

    return telling


def _telling_reset(reset: Callable[..., bool]) -> Callable[..., bool]:
    @wraps(reset)
    def telling(
        engine: Any, reset_running_requests: bool = False, reset_connector: bool = False
    ) -> bool:
        done = reset(engine, reset_running_requests, reset_connector)
        if done and reset_connector:
            _emptied.notify()
        return done

    return telling
