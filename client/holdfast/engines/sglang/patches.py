"""Every patch of SGLang, and the search of the call stack for its scheduler.

SGLang does not notify storage backends of weight updates, but pages of new weights must not be
stored under the old weights' keys. This module therefore wraps the methods that update weights. If
one of them is missing, nothing is wrapped and the backend refuses to start.
"""

from __future__ import annotations

import contextlib
import hashlib
import logging
import sys
from collections.abc import Callable
from functools import partial, wraps
from typing import Any

import torch
from sglang.srt.layers.dp_attention import is_dp_attention_enabled
from sglang.srt.managers.scheduler_components.weight_updater import SchedulerWeightUpdaterManager
from sglang.srt.model_executor.model_runner_components.weight_updater import WeightUpdater
from sglang.srt.runtime_context import get_parallel

from holdfast.engines._core.callers import caller_of
from holdfast.engines._identity.tensor_digest import model_digest
from holdfast.engines.sglang.backend import WeightTracker
from holdfast.engines.sglang.running import weights_in_use
from holdfast.engines.sglang.settings import SglangSettings
from holdfast.errors import ConfigInvalid, Unsupported

_LOG = logging.getLogger("sglang.holdfast")
_WRITING = (
    "update_weights_from_disk",
    "update_weights_from_ipc",
    "update_weights_from_tensor",
    "load_weights_from_distributed",
    "begin_weight_update",
    "end_weight_update",
)
"""Methods of a model runner's updater. Every update of weights passes through one of them."""
_COMPLETING = ("update_weights_from_disk", "update_weights_from_ipc", "end_weight_update")
"""Requests to the scheduler that end an update. All tensor-parallel ranks run them together."""


class _Observer:
    """Wraps SGLang's methods, once in a process. They run on the scheduler's thread."""

    def __init__(self, scheduler_class: type | None) -> None:
        self.tracker = WeightTracker(weights_in_use())
        self.shares = False
        self._forwards_at_flush = 0
        self._knows_launch = False
        self._at_launch: dict[Any, str | None] = {}
        """The digest of each model that was written to, from before the first write."""
        patches: list[tuple[type, str, Callable[..., Any]]] = [
            *((WeightUpdater, name, self._write) for name in _WRITING),
            *((SchedulerWeightUpdaterManager, name, self._complete) for name in _COMPLETING),
        ]
        if scheduler_class is not None:
            patches.append((scheduler_class, "flush_cache", self._flush))
        for owner, name, _ in patches:
            if not hasattr(owner, name):
                raise Unsupported(
                    f"this version of SGLang lacks {owner.__name__}.{name}, which Holdfast wraps "
                    "to notice updates of the weights"
                )
        for patch in patches:
            _wrap(*patch)

    def _write(self, updater: Any, write: Callable[[], Any]) -> Any:
        if not self._at_launch:  # Code of the user's may have written the weights already.
            self._knows_launch = self.shares and self.tracker.generation(weights_in_use()) == ""
        self.tracker.changing()
        if (model := updater.get_model()) not in self._at_launch:
            self._at_launch[model] = None
            with contextlib.suppress(Exception):  # `_digest` reports weights that cannot be read.
                self._at_launch[model] = model_digest(model) if self._knows_launch else None
        return write()

    def _flush(self, scheduler: Any, flush: Callable[[], Any]) -> Any:
        done = flush()
        if done:
            self._forwards_at_flush = scheduler.forward_ct
            self.tracker.flushed()
        return done

    def _complete(self, manager: Any, complete: Callable[[], Any]) -> Any:
        response = complete()
        if manager._session is None:
            # If the engine has computed nothing since its last flush, flush again. Its cache then
            # has only pages that were prefetched for the old weights, which must be dropped.
            if manager.scheduler.forward_ct == self._forwards_at_flush:
                manager.flush_cache(empty_cache=False)
            if self.shares:
                digest = _digest(manager, response.success, self._at_launch)
                self.tracker.updated(digest, weights_in_use())
        return response


_observer: _Observer | None = None


def watch_updates(settings: SglangSettings) -> WeightTracker:
    """Returns this process's tracker. Raises ConfigInvalid if the engine was already running at the
    first call, and neither `weights` nor `weights_id` is set."""
    global _observer
    if _observer is None:
        kind = _scheduler_class()
        running = kind is not None and hasattr(caller_of(kind), "weight_updater")
        if running and settings.weights is None and settings.weights_id is None:
            raise ConfigInvalid(
                "the backend was attached to a running engine, whose weights may have been "
                "updated since its launch: configure the backend at launch, or identify the "
                "current weights with the setting weights or weights_id"
            )
        _observer = _Observer(kind)
    _observer.shares = settings.share_after_reset
    return _observer.tracker


def calling_scheduler() -> Any:
    """Returns the scheduler that is building the backend, or None."""
    kind = _scheduler_class()
    return kind and caller_of(kind)


def _scheduler_class() -> type | None:
    # Do not import the scheduler, which needs GPU libraries. A server has imported it already.
    return getattr(sys.modules.get("sglang.srt.managers.scheduler"), "Scheduler", None)


def _wrap(owner: type, name: str, around: Callable[[Any, Callable[[], Any]], Any]) -> None:
    method = getattr(owner, name)

    @wraps(method)
    def wrapped(instance: Any, *arguments: Any, **named: Any) -> Any:
        return around(instance, partial(method, instance, *arguments, **named))

    setattr(owner, name, wrapped)


def _digest(manager: Any, succeeded: bool, at_launch: dict[Any, str | None]) -> str | None:
    """Returns a digest of all ranks' weights, because each rank's pages depend on all of them. It
    is empty if they are those of the launch again."""
    if get_parallel().pp_size > 1 or is_dp_attention_enabled():
        return None  # These ranks handle an update separately, so they cannot gather digests.
    own = None
    try:
        if not succeeded or "weights" in manager.offload_tags:
            raise Unsupported("the update failed, or the weights are offloaded")
        target = manager.tp_worker.model_runner.model
        now = {model: model_digest(model) for model in {target, *at_launch}}
        own = now[target], now == at_launch
    except Exception as error:  # Even after an error from torch, this rank must join the gather.
        _LOG.warning("failed to hash the updated weights, so no pages are shared: %s", error)
    ranks = [own] * torch.distributed.get_world_size(manager.tp_cpu_group)
    torch.distributed.all_gather_object(ranks, own, group=manager.tp_cpu_group)
    if None in ranks:
        return None
    digests, are_unchanged = zip(*filter(None, ranks), strict=True)
    return "" if all(are_unchanged) else hashlib.sha256(repr(list(digests)).encode()).hexdigest()
