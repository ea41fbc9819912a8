"""Exponential backoff: the pauses between the attempts of a retry loop."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import count

from holdfast_kvstore.runtime.randomness import RANDOM

_STEPS_MAX = 64
"""The pause grows no further after this many retries, so that its computation cannot overflow."""


@dataclass(frozen=True, slots=True)
class Backoff:
    """A schedule of pauses. It has no state: the loop owns its deadline, and does the waiting."""

    first_s: float
    longest_s: float
    growth: float = 2.0
    jitter: float = 0.0
    """The largest share by which a pause is shortened at random, from 0 to 1."""

    def pause_s(self, retries: int) -> float:
        """Returns the pause before the next attempt, after `retries` earlier pauses."""
        pause_s = min(self.first_s * self.growth ** min(retries, _STEPS_MAX), self.longest_s)
        return pause_s * RANDOM.uniform(1 - self.jitter, 1) if self.jitter else pause_s

    def pauses(self) -> Iterator[float]:
        return map(self.pause_s, count())
