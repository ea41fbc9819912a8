"""Transfers that wait for their space to open, or are retried while the cluster reports busy."""

from __future__ import annotations

import time
from collections.abc import Callable
from threading import Event

import numpy as np

from holdfast.engines._core.pending_call import Outcome
from holdfast.engines._core.space_handle import SpaceHandle
from holdfast.engines.vllm.step import Blocks
from holdfast.engines.vllm.worker.kv_memory import Moving
from holdfast_kvstore.runtime.backoff import Backoff

_BACKOFF = Backoff(0.002, 1.0)
_TRIES_MAX = 10
"""The most tries of one save. The doubling pauses between them add up to about a second."""


class Deferred:
    """A transfer that starts once its space is open.

    Workers open their spaces a moment after the scheduler side, so blocks can arrive too early. The
    thread that polls the transfer starts it, when the space has opened or the timeout has passed.
    """

    def __init__(self, handle: SpaceHandle, start: Callable[[], Moving], timeout_s: float) -> None:
        """After `timeout_s`, the transfer starts even if the space is not open."""
        self._handle = handle
        self._start = start
        self._until = time.monotonic() + timeout_s
        self._moving: Moving | None = None

    def done(self) -> bool:
        """Starts the transfer if it is due, and returns whether it has ended."""
        settled = self._handle.ready or self._handle.refused is not None
        if self._moving is None and (settled or time.monotonic() > self._until):
            self._moving = self._start()
        return self._moving is not None and self._moving.done()

    def outcome(self) -> Outcome:
        return self._begun().outcome()

    def cancel(self) -> None:
        self._until = 0.0
        self._begun().cancel()

    def _begun(self) -> Moving:
        if self._moving is None:
            remaining_s = self._until - time.monotonic()
            if remaining_s > 0:
                # Add the callback only when waiting, because a handle keeps it until the space
                # opens.
                settled = Event()
                self._handle.when_settled(settled.set)
                settled.wait(remaining_s)
            self._moving = self._start()
        return self._moving


class Retried:
    """A save that is retried while its keys are busy. The thread that polls `done` retries it.

    A key is busy during another put of it, either by an engine with the same prompt or by a
    cancelled save that the data node has not dropped yet. Without the retry, all later blocks of
    the prefix would be dropped too.
    """

    def __init__(self, start: Callable[[Blocks], Moving], blocks: Blocks, timeout_s: float) -> None:
        """A retry that is still in flight after `timeout_s` is cancelled."""
        self._start = start
        self._blocks = blocks
        self._until = time.monotonic() + timeout_s
        self._moving = start(blocks)
        self._stored = 0
        self._tries = 1
        self._next_try_at: float | None = None

    def done(self) -> bool:
        """Starts the next try if it is due, and returns whether the save has ended."""
        now = time.monotonic()
        if self._tries > 1 and now >= self._until:
            self._moving.cancel()
        if not self._moving.done():
            return False
        outcome = self._moving.outcome()
        is_busy = set(outcome.reasons) - {"not_tried"} == {"busy"}
        if not is_busy or self._tries == _TRIES_MAX or now >= self._until:
            return True
        if self._next_try_at is None:
            self._next_try_at = now + _BACKOFF.pause_s(self._tries - 1)
        if now >= self._next_try_at:
            self._stored += outcome.prefix
            self._tries, self._next_try_at = self._tries + 1, None
            self._moving = self._start(self._blocks.part(self._stored, len(self._blocks.ids)))
        return False

    def outcome(self) -> Outcome:
        """Waits for the current try, and returns what all tries have stored."""
        last = self._moving.outcome()
        good = np.concatenate([np.ones(self._stored, dtype=np.bool_), last.good])
        return Outcome(good, last.reasons, last.seconds)

    def cancel(self) -> None:
        self._until = 0.0
        self._moving.cancel()
