"""Counts and times the requests of a server."""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from itertools import accumulate
from threading import Lock
from typing import Any

from holdfast_kvstore.runtime.metrics import Histogram

OK = "ok"
OTHER = "(other)"
"""The label value of everything beyond a limit on series. No name can have this form."""
_BOUNDS_S = (0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 10)
_BOUND_LABELS = (*(str(float(bound)) for bound in _BOUNDS_S), "+Inf")
_SERIES_MAX = 512


class RequestMetrics:
    """The values of the metrics `requests` and `request_duration_seconds`. Thread-safe.

    Args:
        labels: Label values that precede the operation in every series.
    """

    def __init__(self, *labels: str) -> None:
        self._labels = labels
        self._lock = Lock()
        self._requests: Counter[tuple[str, str]] = Counter()
        self._buckets: dict[str, list[int]] = {}
        self._seconds: dict[str, float] = {}

    def observe(self, operation: str, code: str, seconds: float | None) -> None:
        """Records a request. `seconds` is None if the client chooses its duration (a long poll)."""
        with self._lock:
            if (operation, code) not in self._requests and len(self._requests) >= _SERIES_MAX:
                operation, code = OTHER, OK if code == OK else OTHER
            self._requests[operation, code] += 1
            if seconds is None:
                return
            if operation not in self._buckets:
                self._buckets[operation] = [0] * len(_BOUND_LABELS)
                self._seconds[operation] = 0.0
            self._buckets[operation][bisect_left(_BOUNDS_S, seconds)] += 1
            self._seconds[operation] += seconds

    def values(self) -> dict[str, Any]:
        with self._lock:
            requests = {(*self._labels, *key): count for key, count in self._requests.items()}
            durations = {
                (*self._labels, operation): Histogram(
                    list(zip(_BOUND_LABELS, accumulate(counts), strict=True)),
                    self._seconds[operation],
                )
                for operation, counts in self._buckets.items()
            }
        return {"requests": requests, "request_duration_seconds": durations}
