"""Named counters of an integration, safe to update from any thread."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from threading import Lock


class Counters:
    """Keeps each counter's total since the start, and its increment since the last report."""

    def __init__(self) -> None:
        self._lock = Lock()
        self._total: Counter[str] = Counter()
        self._increments: Counter[str] = Counter()

    def add(self, name: str, amount: float = 1) -> None:
        """Adds `amount` to a counter. A name may end with a reason, as in "misses/deadline"."""
        if not amount:
            return
        with self._lock:
            self._total[name] += amount  # type: ignore[assignment]
            self._increments[name] += amount  # type: ignore[assignment]

    def bad(self, what: str, blocks: int, why: str) -> None:
        """Counts the failed blocks of a "lookup", "load" or "save", in total and by reason."""
        self.add(f"{what}_blocks_bad", blocks)
        self.add(f"{what}_bad/{why}", blocks)

    def total(self, name: str) -> float:
        with self._lock:
            return self._total[name]

    def totals(self) -> Mapping[str, float]:
        with self._lock:
            return dict(self._total)

    def take_increments(self) -> dict[str, float]:
        with self._lock:
            increments, self._increments = dict(self._increments), Counter()
        return {name: float(amount) for name, amount in increments.items()}
