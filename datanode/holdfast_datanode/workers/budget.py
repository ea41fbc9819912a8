"""A bandwidth limit for background work."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable


class Budget:
    """A token bucket that allows a burst of `burst_s` seconds. Workers may share one.

    Work may exceed `bytes_per_s` for as long as it takes no more than `spare_share` of the time.
    """

    def __init__(
        self,
        bytes_per_s: int,
        monotonic_s: Callable[[], float] = time.monotonic,
        burst_s: float = 1.0,
        spare_share: Callable[[], float] = lambda: 0.0,
    ) -> None:
        assert bytes_per_s > 0
        self._burst_s = burst_s
        self._bytes_per_s = bytes_per_s
        self._monotonic_s = monotonic_s
        self.spare_share = spare_share
        self._spent_until_s = monotonic_s()
        self._lock = threading.Lock()

    def spend(self, nbytes: int, took_s: float = 0.0) -> None:
        """Accounts for a step that has just moved `nbytes`."""
        cost_s = nbytes / self._bytes_per_s
        if share := self.spare_share():
            cost_s = min(cost_s, took_s / share - took_s)
        with self._lock:
            start_s = max(self._spent_until_s, self._monotonic_s() - self._burst_s)
            self._spent_until_s = start_s + cost_s

    def rest_s(self) -> float:
        return max(0.0, self._spent_until_s - self._monotonic_s())
