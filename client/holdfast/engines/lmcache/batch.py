"""The batches that LMCache submits, and the queue from which it reads their completions."""

from __future__ import annotations

import contextlib
import os
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Sequence
from enum import Enum
from threading import Lock

from holdfast.engines.lmcache.object_name import ObjectName

Completion = tuple[int, bool, str, "list[bool] | None"]
"""The batch number, whether it succeeded, the error text, and each key's result."""


class CompletionQueue:
    """Completed batches, signalled by an event descriptor. Each is taken once. Thread-safe."""

    def __init__(self) -> None:
        self.descriptor = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._lock = Lock()
        self._waiting: list[Completion] = []
        self._closed = False

    def add(self, completion: Completion) -> None:
        """Appends a completion, and makes the descriptor readable if the queue was empty."""
        with self._lock:
            self._waiting.append(completion)
            if len(self._waiting) == 1 and not self._closed:
                os.eventfd_write(self.descriptor, 1)

    def take(self) -> list[Completion]:
        with self._lock:
            if self._waiting and not self._closed:
                with contextlib.suppress(BlockingIOError):
                    os.eventfd_read(self.descriptor)
            taken, self._waiting = self._waiting, []
        return taken

    def close(self) -> None:
        """Closes the descriptor. Completions can still be taken."""
        with self._lock:
            if not self._closed:
                self._closed = True
                os.close(self.descriptor)


class Kind(Enum):
    """The operation of a batch. Each value is the operation's name in counters."""

    LOOKUP = "lookup"
    LOAD = "load"
    SAVE = "save"
    DELETE = "delete"

    @property
    def moves_bytes(self) -> bool:
        return self in (Kind.LOAD, Kind.SAVE)


class Batch:
    """The keys of one LMCache request, and the result of each so far. Thread-safe.

    `begun` and `ended` count its outstanding calls, starting at one for the planning step. When the
    count reaches zero, the batch reports its completion once.
    """

    def __init__(
        self,
        number: int,
        kind: Kind,
        names: Sequence[ObjectName | None],
        views: Sequence[memoryview],
        until: float,
        on_done: Callable[[Batch, Completion], object],
    ) -> None:
        """`names` has None for each invalid name, and `views` has the buffers of a load or save.
        Calls that have not started by the monotonic time `until` fail."""
        self.number = number
        self.kind = kind
        self.names = names
        self.views = views
        self.until = until
        self.count_prompt: Callable[[int, int], None] | None = None
        """For a lookup: takes the number of the prompt's chunks, and of the usable ones."""
        self._on_done = on_done
        self._lock = Lock()
        self._good = [False] * len(names)
        self._why: Counter[str] = Counter()
        self._open = 1

    def begun(self, calls: int) -> None:
        """Adds to the number of calls that must end before the batch completes."""
        with self._lock:
            self._open += calls

    def good(self, indices: Iterable[int]) -> None:
        with self._lock:
            for index in indices:
                self._good[index] = True

    def failed(self, why: str, keys: int = 1) -> None:
        with self._lock:
            self._why[why] += keys

    def ended(self, calls: int = 1) -> None:
        """Records that calls have ended and released their memory. The last completes the batch."""
        with self._lock:
            self._open -= calls
            last = self._open == 0
        if last:
            self.views = ()
            if self.count_prompt is not None:
                self.count_prompt(*self._chunks_and_hits())
            self._on_done(self, self._completion())

    def _chunks_and_hits(self) -> tuple[int, int]:
        """A lookup lists a prompt's chunks in order, for each KV shard of each group. A chunk is
        usable if all shards have it and those before it. The group with the longest such prefix
        counts, because one with a sliding window does not need its first chunks."""
        groups: dict[str, dict[int, list[bool]]] = defaultdict(lambda: defaultdict(list))
        for name, is_found in zip(self.names, self._good, strict=True):
            if name is not None:
                groups[name.family.rpartition("@")[2]][name.rank].append(is_found)
        shards = [it.values() for it in groups.values()]
        hits = max(min([*found, False].index(False) for found in it) for it in shards)
        return max(len(found) for it in shards for found in it), hits

    def _completion(self) -> Completion:
        if not self.kind.moves_bytes:
            return self.number, True, "", list(self._good)
        everything = all(self._good)
        summary = ", ".join(f"{why} {count}" for why, count in self._why.most_common())
        missed = self._good.count(False)
        error = "" if everything else f"{missed} of {len(self._good)} objects failed: {summary}"
        return self.number, everything, error, list(self._good) if self.kind is Kind.LOAD else None
