"""The counts behind a tenant's hit rate curve, which data nodes send and the leader adds up.

The counts of a tenant are one vector. Those of a space are only its first four values. The layout
is part of the protocol:

    0 to 3      blocks read, blocks stored, bytes served, bytes read from flash
    4 to 6      prompts' blocks: all, their number as estimated from the sample, and those sampled
    7 + i       blocks that were evicted up to 2**i seconds after their last use, for i < 32
    39 + i      prompts' blocks with a reuse distance of up to 2**(20 + i / 8) bytes, for i < 320
"""

from __future__ import annotations

import math
from collections.abc import Iterator

import numpy as np
from numpy.typing import NDArray

WINDOW_S = 3600
"""The time constant of the exponential decay, so that a sum covers about the last hour."""
_IDLE_S_MAX = 24 * WINDOW_S
REPORT_WAIT_S_MIN, REPORT_WAIT_S_MAX = 1.0, 60.0
"""The bounds of the pause between a client's reports of prompts, which the leader chooses."""
REPORTED_SPACES_MAX = 256
"""The most spaces in one such report."""

TRAFFIC = slice(0, 4)
REFERENCES, SAMPLED, SAMPLES = 4, 5, 6
AGES = slice(7, 39)
REUSES = slice(39, 359)
SPACE_VALUES, TENANT_VALUES = TRAFFIC.stop, REUSES.stop
AGE_BOUNDS_LOG2 = np.arange(AGES.stop - AGES.start, dtype=np.float64)
REUSE_BOUNDS_LOG2 = 20 + np.arange(REUSES.stop - REUSES.start) / 8

Counts = NDArray[np.float64]
Owner = tuple[int, int]
"""The numbers of a tenant and of its space. Space 0 stands for the whole tenant."""


def no_counts(owner: Owner) -> Counts:
    """Returns the zero vector of a tenant or a space."""
    return np.zeros(SPACE_VALUES if owner[1] else TENANT_VALUES)


class RecentCounts:
    """Sums that decay exponentially. One thread may change them while others call `get`."""

    def __init__(self) -> None:
        self._sums: dict[Owner, tuple[float, Counts]] = {}
        """For each tenant or space: the time of its last addition, and its sum at that time."""
        self._swept_s = -math.inf

    def __iter__(self) -> Iterator[Owner]:
        """Yields the tenants and spaces in the order in which they were first added."""
        return iter(list(self._sums))

    def get(self, owner: Owner, now_s: float) -> Counts:
        """Returns the sum of a tenant or space, which is zero for an unknown one."""
        if (found := self._sums.get(owner)) is None:
            return no_counts(owner)
        return found[1] * math.exp((found[0] - now_s) / WINDOW_S)

    def add(self, owner: Owner, counts: Counts, now_s: float) -> None:
        """Adds to the sum of a tenant or space. Sums that have been idle for a day are dropped."""
        self._sums[owner] = now_s, self.get(owner, now_s) + counts
        if now_s - self._swept_s > WINDOW_S:
            self._swept_s = now_s
            self._sums = {key: it for key, it in self._sums.items() if now_s - it[0] < _IDLE_S_MAX}

    def remove(self, owner: Owner) -> None:
        del self._sums[owner]
