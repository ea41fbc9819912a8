"""Tracks the callers that wait for a log entry to be applied, or for a read index."""

from __future__ import annotations

import heapq
import sys
from dataclasses import dataclass, field

from holdfast_kvstore.errors import HoldfastError, OutcomeUnknown, Unavailable
from holdfast_metanode.raft.requests import Done, Read

Outcome = tuple[Done, bytes | HoldfastError]


@dataclass(frozen=True, slots=True)
class _Waiting:
    term: int
    deadline_ms: int
    done: Done


class EntryWaiters:
    """Callers whose entry was appended here while this member led."""

    def __init__(self) -> None:
        self._waiting: dict[int, _Waiting] = {}

    def __len__(self) -> int:
        return len(self._waiting)

    def add(self, index: int, term: int, deadline_ms: int, done: Done) -> list[Outcome]:
        """Registers a caller for the entry at `index` and `term`. If an earlier caller waits for
        that index, its entry has been overwritten, so this returns a failure for that caller."""
        replaced = self._waiting.get(index)
        self._waiting[index] = _Waiting(term, deadline_ms, done)
        return [] if replaced is None else [(replaced.done, _lost())]

    def take(self, index: int, term: int, result: bytes) -> list[Outcome]:
        """Returns the outcome for the caller, if any, of an entry that was just applied."""
        found = self._waiting.pop(index, None)
        if found is None:
            return []
        return [(found.done, result if found.term == term else _lost())]

    def skip_to(self, index: int) -> list[Outcome]:
        """Fails the callers of entries up to a snapshot's `index`: their outcome is unknown."""
        passed = [found for found in self._waiting if found <= index]
        return [(self._waiting.pop(found).done, outcome_unknown()) for found in passed]

    def expire(self, now_ms: int) -> list[Outcome]:
        over = [index for index, found in self._waiting.items() if found.deadline_ms <= now_ms]
        return [(self._waiting.pop(index).done, outcome_unknown()) for index in over]

    def end(self) -> list[Outcome]:
        return self.expire(sys.maxsize)


def _lost() -> HoldfastError:
    return Unavailable("another leader replaced this command before it was applied: send it again")


def outcome_unknown() -> HoldfastError:
    """Returns the error for a change that timed out."""
    return OutcomeUnknown(
        "the command timed out and may or may not have been applied: send it again with the same "
        "client id and sequence"
    )


@dataclass(order=True, slots=True)
class _Served:
    index: int
    number: int
    read: Read = field(compare=False)


class ReadWaiters:
    """Linearizable reads. Each joins a read index round, and then waits for that index to apply.

    Rounds are numbered. An answer, even a late one, serves the reads of its own round and of all
    earlier rounds, because they all arrived before that round was sent.
    """

    def __init__(self, retry_ms: int) -> None:
        self._retry_ms = retry_ms
        self._fresh: list[Read] = []
        self._rounds: dict[int, list[Read]] = {}
        self._repeat_at_ms = 0
        self._served: list[_Served] = []
        self._number = 0

    @property
    def await_entries(self) -> bool:
        """Whether any read has its index, and waits only for entries to be applied."""
        return bool(self._served)

    def add(self, read: Read) -> None:
        self._fresh.append(read)

    def next_round(self, now_ms: int) -> bytes | None:
        """Returns the context of a new round, or None if no read needs one now."""
        if not self._fresh and not (self._rounds and now_ms >= self._repeat_at_ms):
            return None
        self._number += 1
        if self._fresh:
            self._rounds[self._number] = self._fresh
            self._fresh = []
        self._repeat_at_ms = now_ms + self._retry_ms
        return self._number.to_bytes(8, "big")

    def not_asked(self) -> None:
        """Makes the next turn repeat a round that could not be sent for lack of a leader."""
        self._repeat_at_ms = 0

    def answered(self, context: bytes, index: int) -> None:
        """Schedules the reads of an answered round, and of earlier ones, for `index`."""
        answered = int.from_bytes(context, "big")
        for number in [number for number in self._rounds if number <= answered]:
            for read in self._rounds.pop(number):
                self.serve_at(index, read)

    def serve_at(self, index: int, read: Read) -> None:
        self._number += 1
        heapq.heappush(self._served, _Served(index, self._number, read))

    def take(self, applied: int) -> list[Outcome]:
        found: list[Outcome] = []
        while self._served and self._served[0].index <= applied:
            found.append((heapq.heappop(self._served).read.done, b""))
        return found

    def expire(self, now_ms: int) -> list[Outcome]:
        over: list[Outcome] = []
        self._fresh = self._kept(self._fresh, now_ms, over)
        kept = {number: self._kept(reads, now_ms, over) for number, reads in self._rounds.items()}
        self._rounds = {number: reads for number, reads in kept.items() if reads}
        late = [served for served in self._served if served.read.deadline_ms <= now_ms]
        if late:
            over.extend((served.read.done, no_leader()) for served in late)
            self._served = [s for s in self._served if s.read.deadline_ms > now_ms]
            heapq.heapify(self._served)
        return over

    @staticmethod
    def _kept(reads: list[Read], now_ms: int, over: list[Outcome]) -> list[Read]:
        over.extend((read.done, no_leader()) for read in reads if read.deadline_ms <= now_ms)
        return [read for read in reads if read.deadline_ms > now_ms]

    def end(self) -> list[Outcome]:
        return self.expire(sys.maxsize)


def no_leader() -> HoldfastError:
    """Returns the error for a read that timed out."""
    return Unavailable(
        "no leader confirmed this read in time: a majority of the metadata members must be "
        "running and able to reach each other; try again"
    )
