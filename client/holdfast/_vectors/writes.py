"""Group commit: concurrent puts and deletes on one index by one access key share a commit."""

from __future__ import annotations

import copy
import time
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from threading import Condition

import pyarrow as pa

from holdfast._vectors.filters import Filter
from holdfast._vectors.values import VectorIndexInfo
from holdfast.errors import Busy, HoldfastError, OutcomeUnknown

_WAITING_MAX = 1024
_BATCH_BYTES_MAX = 32 << 20
_GATHER_S_MAX = 0.05
_COMMIT_WAITS = 4
"""A write waits this many times `wait_s` for its commit, which other writers may delay."""


@dataclass(eq=False)
class Write:
    """One validated put or delete."""

    keys: Sequence[str]
    rows: pa.Table | None
    """One row for each key, or None for a delete."""
    info: VectorIndexInfo
    """The settings against which the rows were checked."""
    address: str
    """The client on whose behalf the call is made."""
    matches: Filter | None = None
    """The filter of a delete by filter. Such a write has no keys, and is committed alone."""
    matched: int = 0
    """The number of vectors that the filter has deleted."""
    is_alone: bool = False
    is_taken: bool = False
    is_done: bool = False
    error: HoldfastError | None = None


def merged(batch: Sequence[Write]) -> tuple[list[str], pa.Table | None]:
    """Returns the keys that a batch changes, and their new rows. A key's last write wins."""
    keys: set[str] = set()
    tables = []
    for write in reversed(batch):
        if write.rows is not None:
            is_last = keys.isdisjoint(write.keys)
            tables.append(
                write.rows if is_last else write.rows.filter([it not in keys for it in write.keys])
            )
        keys.update(write.keys)
    rows = pa.concat_tables(tables[::-1]).combine_chunks() if any(map(len, tables)) else None
    return list(keys), rows


class WriteQueue:
    """A thread-safe queue of writes. The first waiting caller commits a batch for the others."""

    def __init__(self, wait_s: float) -> None:
        self._wait_s = wait_s
        self._changed = Condition()
        self._waiting: deque[Write] = deque()
        """The writes in order. Each stays until it is done, so only one commit runs at a time."""
        self._expected, self._gather_until_s = 0, 0.0

    def submit(self, write: Write, commit: Callable[[list[Write]], None]) -> None:
        """Returns once `write` is committed, by this thread's `commit` or by another's."""
        with self._changed:
            if len(self._waiting) >= _WAITING_MAX:
                raise Busy(f"{_WAITING_MAX} writes are waiting for the vector index: retry")
            self._waiting.append(write)
            if len(self._waiting) == self._expected:
                self._changed.notify_all()
        try:
            while batch := self._await_turn(write):
                self._lead(batch, commit)
        finally:
            with self._changed:
                if write in self._waiting:
                    self._waiting.remove(write)
                    self._changed.notify_all()
        if write.error is not None:
            raise write.error

    def _await_turn(self, write: Write) -> list[Write]:
        """Waits until `write` leads a batch, and returns that batch, or [] if `write` is done."""

        def is_ready() -> bool:
            return write.is_done or (self._waiting[0] is write and not write.is_taken)

        with self._changed:
            if not self._changed.wait_for(is_ready, self._wait_s) and write.is_taken:
                self._changed.wait_for(is_ready, _COMMIT_WAITS * self._wait_s)
            if write.is_done:
                return []
            if write.is_taken:
                raise OutcomeUnknown("a commit to the vector index has not ended in time: retry")
            if not is_ready():
                self._waiting.remove(write)
                raise Busy(f"other writes have occupied the index for {self._wait_s:g} s: retry")
            # Wait briefly for the callers of the last commit, which tend to write again at once.
            # Without the wait, callers split into two groups that commit in turn. A single caller
            # never waits.
            gather_s = 0 if write.is_alone else self._gather_until_s - time.monotonic()
            self._changed.wait_for(lambda: len(self._waiting) >= self._expected, gather_s)
            return self._take(write)

    def _take(self, head: Write) -> list[Write]:
        batch: list[Write] = []
        size = 0
        for write in self._waiting:
            size += sum(map(len, write.keys)) if write.rows is None else write.rows.nbytes
            is_apart = head.is_alone or write.is_alone or write.info != head.info
            if batch and (is_apart or size > _BATCH_BYTES_MAX):
                break
            write.is_taken = True
            batch.append(write)
        return batch

    def _lead(self, batch: list[Write], commit: Callable[[list[Write]], None]) -> None:
        started_s = time.monotonic()
        error: HoldfastError | None = OutcomeUnknown("a shared commit was interrupted: retry")
        try:
            commit(batch)
            error = None
        except HoldfastError as failure:
            error = failure
        finally:
            # One write, such as one over the quota, can fail the whole batch. So retry each alone.
            is_split = error is not None and not error.retryable and len(batch) > 1
            with self._changed:
                now_s, self._expected = time.monotonic(), len(self._waiting)
                self._gather_until_s = now_s + min(now_s - started_s, _GATHER_S_MAX)
                for write in batch:
                    if is_split:
                        write.is_alone, write.is_taken = True, False
                    else:
                        write.is_done = True
                        write.error = error if write is batch[0] else copy.copy(error)
                self._waiting = deque(write for write in self._waiting if not write.is_done)
                self._changed.notify_all()
