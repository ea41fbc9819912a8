"""A bounded cache of lookup results."""

from __future__ import annotations

import enum
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass


class LookupState(enum.Enum):
    """The immediate result of a lookup."""

    HIT = "hit"
    MISS = "miss"
    LATER = "later"
    """The cluster's response has not arrived yet."""


@dataclass(slots=True)
class _Known:
    asked_at: float
    found: bool | None = None
    """Whether the key is stored, or None while the lookup is pending."""
    firm: bool = False
    """Whether a node really responded. A miss without a response applies only to the requests that
    had arrived when the key was looked up."""


class LookupCache:
    """Caches lookup results. A result is valid for requests that arrive up to `life_s` after the
    lookup. For requests that arrived before the lookup it never expires, so none waits twice."""

    def __init__(self, keys_max: int, life_s: float, clock: Callable[[], float]) -> None:
        self._keys_max = keys_max
        self._life_s = life_s
        self._clock = clock
        # Ordered by the time of the lookup, so that the oldest entry is evicted first.
        self._known: dict[bytes, _Known] = {}
        self._unasked: list[bytes] = []

    def look(self, key: bytes, since: float) -> LookupState | None:
        """Returns the state of `key` for a request that arrived at `since`. An unknown key is
        queued for `take_unasked`. Returns None if the cache has no room for it."""
        known = self._known.get(key)
        if known is not None and known.found is None:
            return LookupState.LATER
        if known is None or not self._holds(known, since):
            return LookupState.LATER if self._ask(key) else None
        return LookupState.HIT if known.found else LookupState.MISS

    def is_hit(self, key: bytes) -> bool:
        known = self._known.get(key)
        return known is not None and bool(known.found)

    def take_unasked(self) -> list[bytes]:
        """Returns and clears the queued keys, which the caller must look up and `settle`."""
        unasked, self._unasked = self._unasked, []
        return unasked

    def settle(self, keys: Sequence[bytes], found: Iterable[bool], firm: bool) -> None:
        """Records lookup results, except for keys that were denied meanwhile. `firm` says whether
        the nodes responded for every key."""
        for key, stored in zip(keys, found, strict=True):
            known = self._known.get(key)
            if known is not None and known.found is None:
                known.found = bool(stored)
                known.firm = firm or known.found

    def deny(self, keys: Iterable[bytes]) -> None:
        """Marks keys that failed to load as misses: for `life_s`, and permanently for the current
        requests, which would otherwise retry forever."""
        for key in keys:
            self._known.pop(key, None)
            self._known[key] = _Known(self._clock(), found=False, firm=True)

    def forget(self, keys: Iterable[bytes]) -> None:
        """Drops the cached misses of keys that have just been stored."""
        for key in keys:
            known = self._known.get(key)
            if known is not None and known.found is False:
                del self._known[key]

    def __len__(self) -> int:
        return len(self._known)

    def _holds(self, known: _Known, since: float) -> bool:
        return known.asked_at + (self._life_s if known.firm else 0.0) >= since

    def _ask(self, key: bytes) -> bool:
        now = self._clock()
        self._known.pop(key, None)
        while len(self._known) >= self._keys_max:
            oldest = next(iter(self._known))
            known = self._known[oldest]
            if known.found is None or known.asked_at + self._life_s >= now:
                return False
            del self._known[oldest]
        self._known[key] = _Known(now)
        self._unasked.append(key)
        return True
