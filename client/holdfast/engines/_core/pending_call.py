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
    """What became of a call; the call never raises."""

    good: npt.NDArray[np.bool_]
    """bool[keys]: found, loaded or kept."""
    reasons: Mapping[str, int]
    """Why the others were not, with counts."""
    seconds: float
    """How long it took."""

    @property
    def prefix(self) -> int:
        """Good keys before the first that is not."""
        return len(self.good) if self.good.all() else int(np.argmin(self.good))


class PendingCall:
    """Keys of one space asked for, read or written. `outcome` once it is `done`; asking for that
    moves no bytes."""

    def __init__(
        self,
        pending: Pending[KeyResults] | None,
        keys: int,
        good: tuple[Status, ...],
        ended: Callable[[Outcome], None],
        why: str = "",
    ) -> None:
        """pending: the call; None if it could not even be started, for the reason `why`."""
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
            # Asking the call itself would move its bytes, and those of others, on the asking
            # thread. With a callback the client's own thread moves them.
            pending.add_done_callback(lambda _pending: self._note_end())

    @property
    def asked(self) -> bool:
        """Whether the call was made at all: a space may be shut, or the cluster down."""
        return self._pending is not None

    @property
    def keys(self) -> int:
        """Keys of the call."""
        return self._keys

    def done(self) -> bool:
        """Whether it has ended; nothing touches its memory from then on."""
        return self._pending is None or self._seconds is not None

    def when_done(self, callback: Callable[[], object]) -> None:
        """Calls `callback` once it has ended, on whichever thread hears of it; at once if it has.
        It must be short."""
        if self._pending is None or self._seconds is not None:
            callback()
            return

        def heard(_pending: object) -> None:
            self._note_end()  # our own callback may be a moment later, on another thread
            callback()

        self._pending.add_done_callback(heard)

    def cancel(self) -> None:
        """Ends it now; nothing touches its memory once this returns."""
        if self._pending is not None and self._outcome is None:
            self._cancelled = True
            self._pending.cancel()
            self._note_end()

    def outcome(self) -> Outcome:
        """What became of it; waits for its end, which its deadline bounds."""
        if self._outcome is None:
            found = self._read()
            with self._lock:
                # Another thread may have read it meanwhile: it counts once.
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
        # A write that was cut off is unknown; that says nothing about the cluster's health.
        return {"cancelled": int((~good).sum())}

    def _note_end(self) -> float:
        if self._seconds is None:
            self._seconds = time.monotonic() - self._began
        return self._seconds


class PartCalls:
    """The calls for the parts of the same blocks, as one. A block is good if all its parts are."""

    def __init__(self, calls: Sequence[PendingCall]) -> None:
        self._calls = calls

    def done(self) -> bool:
        """Whether all have ended."""
        return all(call.done() for call in self._calls)

    def when_done(self, callback: Callable[[], object]) -> None:
        """As `PendingCall.when_done`."""
        ended = itertools.count(1)
        for call in self._calls:
            call.when_done(lambda: next(ended) == len(self._calls) and callback())

    def cancel(self) -> None:
        """Ends all of them now."""
        for call in self._calls:
            call.cancel()

    def outcome(self) -> Outcome:
        """Waits for all of them. The reasons count parts."""
        outcomes = [call.outcome() for call in self._calls]
        reasons = sum((Counter(it.reasons) for it in outcomes), Counter[str]())
        good = np.all([it.good for it in outcomes], axis=0)
        return Outcome(good, dict(reasons), max(it.seconds for it in outcomes))


def reason_of(error: HoldfastError) -> str:
    """The name under which an error is counted: `DeadlineExceeded` is "deadline_exceeded"."""
    name = type(error).__name__
    return "".join(f"_{letter.lower()}" if letter.isupper() else letter for letter in name)[1:]
