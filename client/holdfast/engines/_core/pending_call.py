"""A call in flight that an integration polls and never waits for."""

from __future__ import annotations

import itertools
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from threading import Lock

import numpy as np
import numpy.typing as npt

from holdfast import KeyResults, Pending, Status
from holdfast.errors import HoldfastError


@dataclass(frozen=True, slots=True, eq=False)
class Outcome:
    """The result of a `PendingCall`, which reports errors as failed keys instead of raising."""

    good: npt.NDArray[np.bool_]
    """For each key, whether it was found, loaded or stored."""
    reasons: Mapping[str, int]
    seconds: float

    @property
    def prefix(self) -> int:
        """The number of good keys before the first failed one."""
        return len(self.good) if self.good.all() else int(np.argmin(self.good))


class PendingCall:
    """A lookup, load or save in flight on one space. Poll `done`, which does no I/O, and then read
    `outcome`."""

    def __init__(
        self,
        pending: Pending[KeyResults] | None,
        keys: int,
        good: tuple[Status, ...],
        ended: Callable[[Outcome], None],
        why: str = "",
    ) -> None:
        """`pending` is None if the call could not be started, and `why` is then the reason."""
        self._pending = pending
        self._keys = keys
        self._good = good
        self._ended = ended
        self._why = why
        self._began = time.monotonic()
        self._seconds: float | None = None
        self._cancelled = False
        self._outcome: Outcome | None = None
        self._lock = Lock()
        if pending is not None:
            # Polling `pending` would run its I/O, and that of other calls, on the engine's thread.
            # With a callback, the client's own thread does the I/O.
            pending.add_done_callback(lambda _pending: self._note_end())

    @property
    def asked(self) -> bool:
        """Whether the call was sent. It is not if the space is closed or the cluster is down."""
        return self._pending is not None

    @property
    def keys(self) -> int:
        return self._keys

    def done(self) -> bool:
        """Returns whether the call has ended, after which nothing touches its memory."""
        return self._pending is None or self._seconds is not None

    def when_done(self, callback: Callable[[], object]) -> None:
        """Calls `callback` when the call ends, or at once if it has ended. The callback may run on
        any thread, and must be short."""
        if self._pending is None or self._seconds is not None:
            callback()
            return

        def heard(_pending: object) -> None:
            self._note_end()  # The callback from `__init__` may run later, on another thread.
            callback()

        self._pending.add_done_callback(heard)

    def cancel(self) -> None:
        """Cancels the call. Nothing touches its memory after this returns."""
        if self._pending is not None and self._outcome is None:
            self._cancelled = True
            self._pending.cancel()
            self._note_end()

    def outcome(self) -> Outcome:
        """Waits for the call, at most until its deadline, and returns its outcome."""
        if self._outcome is None:
            found = self._read()
            with self._lock:
                # Only the first thread that reads the outcome reports it to `ended`.
                is_first = self._outcome is None
                if is_first:
                    self._outcome = found
            if is_first:
                self._ended(found)
        assert self._outcome is not None
        return self._outcome

    def _read(self) -> Outcome:
        why = self._why
        if self._pending is not None:
            try:
                found = self._pending.result()
            except HoldfastError as error:
                why = reason_of(error)
            else:
                good = np.isin(found.statuses, self._good)
                return Outcome(good, self._reasons(good, found), self._note_end())
        nothing = np.zeros(self._keys, dtype=np.bool_)
        return Outcome(nothing, {why: self._keys}, self._note_end())

    def _reasons(self, good: npt.NDArray[np.bool_], found: KeyResults) -> Mapping[str, int]:
        if not self._cancelled or good.all():
            return found.reasons
        # A cancelled put has the status "unknown", which must not count as a cluster failure.
        return {"cancelled": int((~good).sum())}

    def _note_end(self) -> float:
        if self._seconds is None:
            self._seconds = time.monotonic() - self._began
        return self._seconds


class PartCalls:
    """Combines the calls for all parts of the same blocks. A block is good if all its parts are."""

    def __init__(self, calls: Sequence[PendingCall]) -> None:
        self._calls = calls

    def done(self) -> bool:
        return all(call.done() for call in self._calls)

    def when_done(self, callback: Callable[[], object]) -> None:
        """Calls `callback` once, when the last of the calls has ended."""
        ended = itertools.count(1)
        for call in self._calls:
            call.when_done(lambda: next(ended) == len(self._calls) and callback())

    def cancel(self) -> None:
        for call in self._calls:
            call.cancel()

    def outcome(self) -> Outcome:
        """Waits for all calls, and combines their outcomes. The reasons count parts, not blocks."""
        outcomes = [call.outcome() for call in self._calls]
        reasons = sum((Counter(it.reasons) for it in outcomes), Counter[str]())
        good = np.all([it.good for it in outcomes], axis=0)
        return Outcome(good, dict(reasons), max(it.seconds for it in outcomes))


def reason_of(error: HoldfastError) -> str:
    """Returns an error's name for counters, such as "deadline_exceeded" for DeadlineExceeded."""
    name = type(error).__name__
    return "".join(f"_{letter.lower()}" if letter.isupper() else letter for letter in name)[1:]
