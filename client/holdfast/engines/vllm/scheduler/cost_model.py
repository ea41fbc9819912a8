"""Decides whether loading a prefix is expected to be faster than recomputing it."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from holdfast.engines._core.counters import Counters

_SAMPLE_WEIGHT = 0.3
"""The weight of the newest sample in the moving average."""
_PREFILL_TOKENS_MIN = 64
"""Requests that compute fewer tokens in a step are too short to measure the prefill speed."""
_RESAMPLE_EVERY = 16
"""After this many declined hits in a row, the last is loaded anyway to measure the load speed."""
_RESAMPLE_S = 2.0
"""A hit is also loaded anyway if the last slow load or such a trial is this old."""
_STEPS_MAX = 64


class LatencyEstimator:
    """Estimates durations from the average seconds per token of earlier work of similar size."""

    def __init__(self) -> None:
        self._per_token: dict[int, float] = {}

    def took(self, tokens: int, seconds: float) -> None:
        if tokens <= 0 or seconds <= 0:
            return
        size, rate = tokens.bit_length(), seconds / tokens
        known = self._per_token.get(size)
        self._per_token[size] = rate if known is None else known + _SAMPLE_WEIGHT * (rate - known)

    def expects(self, tokens: int) -> float | None:
        """Estimates the seconds for `tokens` from the closest measured size, or returns None."""
        if not self._per_token:
            return None
        nearest = min(self._per_token, key=lambda size: abs(size - tokens.bit_length()))
        return self._per_token[nearest] * tokens


class CostModel:
    """Measures loads and prefills as the engine runs. It prefers loading until both are known."""

    def __init__(self, always: bool, counters: Counters, clock: Callable[[], float]) -> None:
        """With `always`, every hit is loaded, whatever the estimates say."""
        self._always = always
        self._counters = counters
        self._clock = clock
        self._loading = LatencyEstimator()
        self._computing = LatencyEstimator()
        self._declined = 0
        self._resample_at = 0.0
        self._steps: dict[int, tuple[float, int]] = {}
        self._last_ended = 0
        self._ended_at = 0.0

    def is_faster(self, tokens: int) -> bool:
        if self._always:
            return True
        load_s, compute_s = self._loading.expects(tokens), self._computing.expects(tokens)
        return load_s is None or compute_s is None or load_s < compute_s

    def offers(self, tokens: int) -> bool:
        """Returns whether to offer a hit of `tokens` to the engine, and counts declined hits."""
        if self.is_faster(tokens):
            self._declined = 0
            return True
        self._declined += 1
        if self._declined % _RESAMPLE_EVERY == 0 or self._clock() >= self._resample_at:
            self._resample_at = self._clock() + _RESAMPLE_S
            return True
        self._counters.add("declined_tokens/slower_than_computing", tokens)
        return False

    def loaded(self, tokens: int, seconds: float) -> None:
        """Records a load. One that was fast against expectation shows that the earlier ones were
        measured in a slow spell, which an average would take many trials to forget."""
        compute_s = self._computing.expects(tokens)
        if compute_s is not None and seconds >= compute_s:
            self._resample_at = self._clock() + _RESAMPLE_S
        elif not self.is_faster(tokens):
            self._loading = LatencyEstimator()
        self._loading.took(tokens, seconds)

    def step_begins(self, number: int, scheduled: Mapping[str, int]) -> None:
        """Records the start of a step. `scheduled` has the tokens that each request computes."""
        tokens = sum(count for count in scheduled.values() if count >= _PREFILL_TOKENS_MIN)
        if tokens * 2 < sum(scheduled.values()):
            tokens = 0
        self._steps[number] = (self._clock(), tokens)
        while len(self._steps) > _STEPS_MAX:
            del self._steps[min(self._steps)]

    def step_ended(self, reported: int | None) -> None:
        """Records the end of the oldest step in flight. `reported` is the last step that the
        workers have begun, which is either that step or the next."""
        self._last_ended += 1
        if reported is not None:
            self._last_ended = min(max(self._last_ended, reported - 1), reported)
        now = self._clock()
        began, tokens = self._steps.pop(self._last_ended, (now, 0))
        # With asynchronous scheduling, a step really starts only when the previous one ends.
        self._computing.took(tokens, now - max(began, self._ended_at))
        self._ended_at = now
