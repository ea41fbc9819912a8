"""A circuit breaker that suspends calls while the cluster is failing."""

from __future__ import annotations

import logging
from collections.abc import Callable
from threading import Lock

from holdfast.engines._core.counters import Counters
from holdfast_kvstore.runtime.backoff import Backoff

PAUSE_S_MIN = 0.5
PAUSE_S_MAX = 15.0
_BACKOFF = Backoff(PAUSE_S_MIN, PAUSE_S_MAX)
FAILURES_TO_OPEN = 3
"""The breaker opens after this many unanswered calls in a row. A single one is not enough, because
it may only mean that one node is down."""


class CircuitBreaker:
    """Suspends calls while no node responds, so that the engine does not wait for each timeout.

    It logs once when an outage starts and once when it ends. In between, one trial call passes
    after each pause, and the pauses double up to 15 s.

    Data nodes and metadata nodes fail independently, so while a space is open, only calls to data
    nodes open or close the breaker.
    """

    def __init__(self, counters: Counters, log: logging.Logger, clock: Callable[[], float]) -> None:
        self._counters = counters
        self._log = log
        self._clock = clock
        self._lock = Lock()
        self._failing = False
        self._metadata_down = False
        self._trying = False
        self._failures = 0
        self._trials = 0
        self._retry_at = 0.0
        self._corruption_logged = False

    @property
    def failing(self) -> bool:
        """Whether the last attempt got no response, so waiting for a space to open is pointless."""
        return self._failing or self._metadata_down

    def allows(self) -> bool:
        """Returns whether a call may be made. During an outage it is True once after each pause."""
        with self._lock:
            if not self._failing:
                return True
            if self._clock() < self._retry_at:
                return False
            self._retry_at = self._clock() + _BACKOFF.pause_s(self._trials)
            self._trying = True
            return True

    def good(self) -> None:
        """Records a response."""
        with self._lock:
            ended, self._failing = self._failing, False
            self._trying = False
            self._failures = 0
        if ended:
            self._log.warning("the cluster is reachable again: loading and saving resume")

    def wrong(self) -> None:
        """Records a checksum mismatch. Only the first one is logged."""
        with self._lock:
            logged, self._corruption_logged = self._corruption_logged, True
        if not logged:
            self._log.warning(
                "the cluster returned corrupt blocks, which are treated as misses; counters: %s",
                dict(self._counters.totals()),
            )

    def members(self, error: str | None, *, serving: bool) -> None:
        """Records the outcome of a metadata call.

        Args:
            error: Why no metadata node responded, or None if one did.
            serving: Whether a space is open.
        """
        self._metadata_down = error is not None
        if serving:
            return
        if error is None:
            self.good()
        else:
            self.bad(error, certain=True)

    def bad(self, why: str, *, certain: bool = False) -> None:
        """Records a call without a response. With `certain`, the whole cluster is unreachable."""
        with self._lock:
            self._failures += 1
            if not certain and self._failures < FAILURES_TO_OPEN:
                return
            if self._failing and not self._trying:
                return  # This call began before the breaker opened, so keep the current pause.
            began, self._failing = not self._failing, True
            self._trying = False
            self._trials = 0 if began else self._trials + 1
            self._retry_at = self._clock() + _BACKOFF.pause_s(self._trials)
        if began:
            self._counters.add("outages")
            self._log.warning(
                "the cluster is not responding (%s): serving continues with cache misses until a "
                "retry succeeds; counters: %s", why, dict(self._counters.totals()),
            )  # fmt: skip
