"""Transfers that wait: until their space is open, or while the cluster answers that it is busy."""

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
"""The pause doubles, so the pauses before the last try add up to about a second."""


class Deferred:
    """A transfer that starts once its space is open.

    Given to blocks that arrive while a worker opens its spaces, a moment after the scheduler's
    side opened them. Begins, then or when its time is over, on the thread that looks at it.
    """

    def __init__(self, handle: SpaceHandle, start: Callable[[], Moving], timeout_s: float) -> None:
        """patience_s: how long to wait for the space before it is tried as it is, seconds."""
        self._handle = handle
        self._start = start
        self._until = time.monotonic() + timeout_s
        self._moving: Moving | None = None

    def done(self) -> bool:
        """Whether it has ended."""
        settled = self._handle.ready or self._handle.refused is not None
        if self._moving is None and (settled or time.monotonic() > self._until):
            self._moving = self._start()
        return self._moving is not None and self._moving.done()

    def outcome(self) -> Outcome:
        """What became of it; waits for its end, and before that for the space."""
        return self._begun().outcome()

    def cancel(self) -> None:
        """Ends it now."""
        self._until = 0.0
        self._begun().cancel()

    def _begun(self) -> Moving:
        if self._moving is None:
            remaining_s = self._until - time.monotonic()
            if remaining_s > 0:
                # Noted only by who waits: a handle keeps callbacks until its space opens.
                settled = Event()
                self._handle.when_settled(settled.set)
                settled.wait(remaining_s)
            self._moving = self._start()
        return self._moving


class Retried:
    """A key is busy while another put of it is in flight: that of a replica with the same prompt,
    or a cancelled one that the data node has not dropped yet. Giving up would also drop all the
    blocks after it. Each try is started by the thread that polls `done`."""

    def __init__(self, start: Callable[[Blocks], Moving], blocks: Blocks, timeout_s: float) -> None:
        """timeout_s: the time after which a repeated try is cancelled."""
        self._start = start
        self._blocks = blocks
        self._until = time.monotonic() + timeout_s
        self._moving = start(blocks)
        self._stored = 0
        self._tries = 1
        self._next_try_at: float | None = None

    def done(self) -> bool:
        """Whether it has ended."""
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
        """Waits for the present try, and returns what all tries have stored."""
        last = self._moving.outcome()
        good = np.concatenate([np.ones(self._stored, dtype=np.bool_), last.good])
        return Outcome(good, last.reasons, last.seconds)

    def cancel(self) -> None:
        """Ends it now."""
        self._until = 0.0
        self._moving.cancel()
