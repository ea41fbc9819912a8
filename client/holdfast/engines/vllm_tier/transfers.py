"""Runs the engine's load and save jobs, with a limit on the blocks in flight.

Only one thread uses it, and only `drain` blocks.
"""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

import numpy as np
import numpy.typing as npt

from holdfast.engines._core.pending_call import PendingCall

NO_HOLE = sys.maxsize
"""A position beyond every block, which means that no block is missing."""
_WRITTEN_BY_OTHERS = frozenset({"busy"})
"""The reasons which mean that another put is storing the block, so it does not count as missing."""


@dataclass(frozen=True, slots=True)
class Piece:
    """Blocks of a job that are transferred together."""

    keys: list[bytes]
    rows: npt.NDArray[np.int64]
    first_position: int = 0
    """The position of the first block in its prefix. The others follow it."""


@dataclass(frozen=True, slots=True)
class JobEnd:
    """The result of a finished job."""

    job: int
    good: tuple[bytes, ...]
    bad: tuple[bytes, ...]
    seconds: float
    """The time from the job's submission until its end was noticed."""
    hole: int = NO_HOLE
    """The lowest position of a block that the job did not transfer."""


@dataclass(slots=True)
class Job:
    """A load or save job that has not finished."""

    number: int
    began: float
    waiting: deque[Piece]
    bad: list[bytes] = field(default_factory=list)
    good: list[bytes] = field(default_factory=list)
    running: list[tuple[Piece, list[PendingCall]]] = field(default_factory=list)
    hole: int = NO_HOLE

    def collect(self, wait: bool) -> int:
        """Collects the finished pieces, or with `wait` all. Returns their number of blocks."""
        still: list[tuple[Piece, list[PendingCall]]] = []
        blocks = 0
        for piece, calls in self.running:
            if not wait and not all(call.done() for call in calls):
                still.append((piece, calls))
                continue
            outcomes = [call.outcome() for call in calls]
            good = np.logical_and.reduce([outcome.good for outcome in outcomes])
            reasons = {why for outcome in outcomes for why in outcome.reasons}
            if not good.all() and reasons != _WRITTEN_BY_OTHERS:
                self.hole = min(self.hole, piece.first_position + int(np.argmin(good)))
            for key, kept in zip(piece.keys, good, strict=True):
                (self.good if kept else self.bad).append(key)
            blocks += len(piece.keys)
        self.running = still
        return blocks

    def give_up(self) -> int:
        """Fails the pieces that have not started, and returns their number of blocks."""
        left = [key for piece in self.waiting for key in piece.keys]
        self.hole = min([self.hole, *(piece.first_position for piece in self.waiting)])
        self.waiting.clear()
        self.bad.extend(left)
        return len(left)

    def end(self, now: float) -> JobEnd | None:
        """Returns the job's result, or None while pieces are running or waiting."""
        if self.waiting or self.running:
            return None
        seconds = now - self.began
        return JobEnd(self.number, tuple(self.good), tuple(self.bad), seconds, self.hole)


class Transfers:
    """The load jobs or the save jobs of a tier, started in the order of their submission."""

    def __init__(
        self,
        start: Callable[[Piece], list[PendingCall]],
        blocks_max: int,
        timeout_s: float,
        clock: Callable[[], float],
    ) -> None:
        """`start` makes a piece's calls, one per part. At most `blocks_max` blocks are in flight,
        unless one piece is larger. Pieces that have not started after `timeout_s` fail."""
        self._start = start
        self._blocks_max = blocks_max
        self._timeout_s = timeout_s
        self._clock = clock
        self._jobs: list[Job] = []
        self._blocks = 0

    @property
    def capacity(self) -> int:
        """The number of further blocks that could start now."""
        return max(0, self._blocks_max - self._blocks)

    @property
    def idle(self) -> bool:
        return not self._jobs

    def add(self, number: int, pieces: Sequence[Piece], left_out: Sequence[bytes] = ()) -> None:
        """Adds a job and starts the pieces that fit. The keys in `left_out` count as failed."""
        job = Job(number, self._clock(), deque(pieces), bad=list(left_out))
        self._jobs.append(job)
        self._start_waiting()

    def poll(self) -> tuple[list[JobEnd], int]:
        """Returns the finished jobs, and the number of blocks that failed before starting."""
        for job in self._jobs:
            self._blocks -= job.collect(wait=False)
        late = self._clock() - self._timeout_s
        given_up = sum(job.give_up() for job in self._jobs if job.began < late)
        self._start_waiting()
        return self._ended(), given_up

    def drain(self) -> tuple[list[JobEnd], int]:
        """Like `poll`, but waits for the calls in flight, and fails the pieces that have not
        started. Nothing touches the rows after this returns."""
        given_up = sum(job.give_up() for job in self._jobs)
        for job in self._jobs:
            self._blocks -= job.collect(wait=True)
        return self._ended(), given_up

    def _start_waiting(self) -> None:
        for job in self._jobs:
            while job.waiting:
                blocks = len(job.waiting[0].keys)
                if self._blocks and self._blocks + blocks > self._blocks_max:
                    return
                piece = job.waiting.popleft()
                self._blocks += blocks
                job.running.append((piece, self._start(piece)))

    def _ended(self) -> list[JobEnd]:
        now = self._clock()
        ends = {job.number: job.end(now) for job in self._jobs}
        self._jobs = [job for job in self._jobs if ends[job.number] is None]
        return [end for end in ends.values() if end is not None]
