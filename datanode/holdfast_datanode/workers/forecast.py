"""Estimates how long this node's rebuild still takes."""

from __future__ import annotations

import math
import time
from collections import deque
from collections.abc import Callable

_WINDOW_S = 300.0
"""Long enough to include the surveys and pauses between the steps of a large rebuild."""


class Forecast:
    """Extrapolates the recent rate. `rebuilt` returns the chunks rebuilt since the start."""

    def __init__(
        self, rebuilt: Callable[[], int], monotonic_s: Callable[[], float] = time.monotonic
    ) -> None:
        self._rebuilt, self._monotonic_s = rebuilt, monotonic_s
        self._samples: deque[tuple[float, int]] = deque()

    def left_s(self, missing: int) -> int:
        """Returns the seconds for the `missing` chunks, or 0 if none was rebuilt recently."""
        now_s, rebuilt = self._monotonic_s(), self._rebuilt()
        while self._samples and (not missing or self._samples[0][0] < now_s - _WINDOW_S):
            self._samples.popleft()
        self._samples.append((now_s, rebuilt))
        then_s, before = self._samples[0]
        return math.ceil(missing * (now_s - then_s) / (rebuilt - before)) if rebuilt > before else 0
