"""One call's pieces and their outcomes, between its caller's thread and the exchange's."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from concurrent.futures import Future
from dataclasses import dataclass
from threading import Lock
from typing import Generic, TypeVar

from holdfast._memory.region import Region

F = TypeVar("F")


@dataclass(frozen=True, slots=True)
class Piece(Generic[F]):
    """Bytes that one process of a host fetches for all."""

    name: bytes
    """Equal names mean equal bytes."""
    nbytes: int
    fetch: Callable[[Region, int], F | None]
    """Reads the piece to an offset of a region, within a deadline of its own. It returns None if
    the piece is whole, and otherwise what is missing. Only whole pieces are shared."""
    take: Callable[[memoryview], None]
    """Copies the piece into the caller's memory. It may be called again."""


class SharedRead(Generic[F]):
    """The pieces of one call. Thread-safe."""

    def __init__(self, pieces: Sequence[Piece[F]], deadline_s: float | None = None) -> None:
        self.pieces = pieces
        self.deadline_s = deadline_s
        self.outcomes: dict[int, F | None] = {}
        """What `Piece.fetch` has returned for each piece that is in the caller's memory."""
        self.is_cancelled = False
        self.ended = Future[None]()
        """Done once nothing touches the caller's memory. It has the error of a fetch, if any."""
        self._lock = Lock()
        self._is_over = False

    def patience_s(self, most_s: float) -> float:
        """Returns how long to wait for another process, so that time remains to do without it."""
        return most_s if self.deadline_s is None else min(most_s, self.deadline_s / 3)

    def take(self, number: int, data: memoryview) -> None:
        with self._lock:
            if not self._is_over:
                self.pieces[number].take(data)

    def settle(self, number: int, outcome: F | None) -> None:
        with self._lock:
            if not self._is_over:
                self.outcomes[number] = outcome

    def end(self, error: BaseException | None = None, *, is_cancelled: bool = False) -> None:
        """Waits for the copy that is under way, and allows no other. Only the first end counts."""
        with self._lock:
            if self._is_over:
                return
            self._is_over, self.is_cancelled = True, is_cancelled
        if error is None:
            self.ended.set_result(None)
        else:
            self.ended.set_exception(error)
