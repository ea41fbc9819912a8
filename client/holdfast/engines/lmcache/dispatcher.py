"""Starts queued batches as their spaces open and the limit on bytes in flight allows."""

from __future__ import annotations

import time
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from queue import Empty, SimpleQueue
from threading import Lock, Thread

import numpy as np

from holdfast import Region
from holdfast.engines._core.connection import Connection
from holdfast.engines._core.pending_call import Outcome, PendingCall, reason_of
from holdfast.engines._identity.fingerprint import FieldValue
from holdfast.engines.lmcache.batch import Batch, Kind
from holdfast.engines.lmcache.object_name import ObjectName
from holdfast.engines.lmcache.positions import Positions
from holdfast.engines.lmcache.spaces import Shelf, Spaces
from holdfast.engines.lmcache.span import Pool, Span, UnfitMemoryError
from holdfast.errors import HoldfastError
from holdfast_kvstore.policies import LIMITS

_CALL_BYTES = 64 << 20
"""The payload limit of one call. It is small enough that loads soon overtake saves, and large
enough that each node gets one sizeable request."""
_CALL_KEYS = LIMITS.keys_per_batch_max
_JOIN_S = 10.0


@dataclass(frozen=True, slots=True, eq=False)
class Call:
    """One call to one space, for those objects of a batch that the space holds or may hold."""

    batch: Batch
    shelf: Shelf
    indices: Sequence[int]
    """The positions of this call's keys in the batch."""
    first_position: int = 0
    """The position of the first object in its prefix, for a save; the others follow it."""

    @classmethod
    def cut(
        cls, batch: Batch, shelf: Shelf, indices: Sequence[int], position: int = 0
    ) -> Iterator[Call]:
        """Splits `indices`, in order, into the fewest calls within the limits on keys and
        payload."""
        most = _CALL_KEYS // shelf.size.parts
        if batch.kind.moves_bytes:
            most = max(1, min(most, _CALL_BYTES // shelf.size.object_bytes))
        for first in range(0, len(indices), most):
            yield cls(batch, shelf, indices[first : first + most], position + first)

    @classmethod
    def cut_save(
        cls, batch: Batch, shelf: Shelf, indices: Sequence[int], positions: Sequence[int]
    ) -> list[Call]:
        """Like `cut`, but each call has consecutive prefix `positions` (given per batch key)."""
        runs: list[list[int]] = []
        continued_by: dict[int, list[list[int]]] = defaultdict(list)
        for index in indices:
            if candidates := continued_by[positions[index]]:
                run = candidates.pop(0)
            else:
                runs.append(run := [])
            run.append(index)
            continued_by[positions[index] + 1].append(run)
        calls = [call for run in runs for call in cls.cut(batch, shelf, run, positions[run[0]])]
        return sorted(calls, key=lambda call: call.first_position)

    @property
    def nbytes(self) -> int:
        if not self.batch.kind.moves_bytes:
            return 0
        return len(self.indices) * self.shelf.size.object_bytes

    def names(self) -> list[ObjectName]:
        named = [self.batch.names[index] for index in self.indices]
        return [name for name in named if name is not None]

    def start(self, pool: Pool | None) -> tuple[Region | None, PendingCall]:
        """Starts the call. For memory outside `pool`, it also returns a temporary region to close
        after the call. Raises UnfitMemoryError or HoldfastError."""
        handle, size = self.shelf.handle, self.shelf.size
        keys = [name.part(part, size.parts) for name in self.names() for part in range(size.parts)]
        if self.batch.kind is Kind.LOOKUP:
            return None, handle.exists(keys, prompt=True)
        if self.batch.kind is Kind.DELETE:
            return None, handle.delete(keys)
        loads = self.batch.kind is Kind.LOAD
        span = Span([self.batch.views[index] for index in self.indices], writable=loads)
        region, segments = span.locate(pool, size)
        if loads:
            return region, handle.get(keys, segments)
        return region, handle.put(keys, segments, self.first_position * size.parts)

    def touch(self, places: Sequence[int]) -> None:
        """Marks the objects that a lookup found as used. It does not prefetch them, because LMCache
        at once loads those that it needs, and prefetching the rest would waste reads."""
        names, parts = self.names(), self.shelf.size.parts
        self.shelf.handle.touch([names[at].part(it, parts) for at in places for it in range(parts)])


class Dispatcher:
    """Turns the batches given to `take` into calls, and completes each after its last call.

    A batch waits while its objects' spaces are unknown or still opening. Loads and saves also wait
    for room under the limit on bytes in flight, and loads go first. Calls that have not started by
    the batch's deadline fail.
    """

    def __init__(
        self,
        connection: Connection,
        fields: Mapping[str, FieldValue],
        bytes_in_flight_max: int,
        pool: Pool | None,
    ) -> None:
        """`fields` are the fingerprint's fields other than the model and the object size."""
        self._connection = connection
        self._pool = pool
        self._spaces = Spaces(connection, fields, self.wake)
        self._positions = Positions()
        self._bytes_max = {
            Kind.LOAD: bytes_in_flight_max,
            # A lower limit for saves keeps loads from queueing behind them on the network.
            Kind.SAVE: bytes_in_flight_max // 4,
        }
        self._inbox: SimpleQueue[Batch | None] = SimpleQueue()
        self._unplanned: list[Batch] = []
        self._queues: dict[Kind, deque[Call]] = {
            kind: deque() for kind in (Kind.LOOKUP, Kind.DELETE, Kind.LOAD, Kind.SAVE)
        }
        """The waiting calls of each kind, in order of priority."""
        self._lock = Lock()
        self._bytes = 0
        self._under_way: dict[Call, tuple[Region | None, PendingCall]] = {}
        self._stopping = False
        self._finished = False
        self._thread = Thread(target=self._run, name="holdfast-lmcache", daemon=True)
        self._thread.start()

    def take(self, batch: Batch) -> None:
        self._inbox.put(batch)
        if self._finished:
            self._refuse_inbox()

    def wake(self) -> None:
        self._inbox.put(None)

    def close(self) -> None:
        """Stops the thread, cancels the calls in flight, and fails all unfinished batches, which
        releases their memory."""
        self._stopping = True
        self._inbox.put(None)
        self._thread.join(_JOIN_S)
        with self._lock:
            under_way = list(self._under_way.items())
        for call, (_, started) in under_way:
            started.cancel()
            self._ended(call)

    def _run(self) -> None:
        while not self._stopping or self._unplanned or any(self._queues.values()):
            self._receive()
            now = time.monotonic()
            self._unplanned = [batch for batch in self._unplanned if not self._planned(batch, now)]
            for queue in self._queues.values():
                self._start_some(queue, now)
        self._finished = True
        self._refuse_inbox()

    def _receive(self) -> None:
        """Waits for a batch, a wake-up or the earliest deadline, and then drains the inbox."""
        waiting = [batch.until for batch in self._unplanned]
        waiting += [call.batch.until for queue in self._queues.values() for call in queue]
        seconds = None
        if waiting:
            seconds = 0.0 if self._stopping else max(0.0, min(waiting) - time.monotonic())
        with suppress(Empty):
            item = self._inbox.get(timeout=seconds)
            while True:
                if item is not None:
                    self._unplanned.append(item)
                item = self._inbox.get_nowait()

    def _refuse_inbox(self) -> None:
        with suppress(Empty):
            while True:
                item = self._inbox.get_nowait()
                if item is not None:
                    self._count(item, "closed", len(item.names))
                    item.ended()

    # ------------------------------------------------------------------------ planning

    def _planned(self, batch: Batch, now: float) -> bool:
        """Queues the batch's calls, or returns False if its objects' spaces are not known yet."""
        given_up = self._stopping or now >= batch.until
        shelves = self._by_size(batch) if batch.kind.moves_bytes else self._by_name(batch)
        if shelves is None:
            if not given_up:
                return False
            self._count(batch, "closed" if self._stopping else "deadline", len(batch.names))
            shelves = {}
        cut: Callable[[Batch, Shelf, Sequence[int]], Iterable[Call]] = Call.cut
        if batch.kind is Kind.LOOKUP:
            self._positions.learn(batch.names)
        elif batch.kind is Kind.SAVE:
            cut = partial(Call.cut_save, positions=self._positions.of(batch.names))
        calls = [call for shelf, at in shelves.items() for call in cut(batch, shelf, at)]
        if batch.kind is Kind.LOOKUP and calls:
            batch.count_prompt = calls[0].shelf.handle.count_prompt
        batch.begun(len(calls))
        self._queues[batch.kind].extend(calls)
        batch.ended()  # The planning step counts as one call.
        return True

    def _by_size(self, batch: Batch) -> dict[Shelf, list[int]]:
        shelves: dict[Shelf, list[int]] = defaultdict(list)
        for index, (name, view) in enumerate(zip(batch.names, batch.views, strict=True)):
            shelf = None if name is None else self._spaces.shelf(name.model, view.nbytes)
            if shelf is None:
                self._count(batch, "unfit_name" if name is None else "unfit_size", 1)
            else:
                shelves[shelf].append(index)
        return shelves

    def _by_name(self, batch: Batch) -> dict[Shelf, list[int]] | None:
        shelves: dict[Shelf, list[int]] = defaultdict(list)
        for index, name in enumerate(batch.names):
            held = [] if name is None else self._spaces.may_hold(name)
            if held is None:
                return None
            for shelf in held:
                shelves[shelf].append(index)
        return shelves

    # ------------------------------------------------------------------------ calls

    def _start_some(self, queue: deque[Call], now: float) -> None:
        kept: list[Call] = []
        full = False
        while queue:
            call = queue.popleft()
            if self._stopping or now >= call.batch.until:
                self._give_up(call, "closed" if self._stopping else "deadline")
            elif self._will_open(call):
                kept.append(call)
            elif full or not self._fits(call):
                full = True
                kept.append(call)
            else:
                self._start(call)
        queue.extend(kept)

    def _will_open(self, call: Call) -> bool:
        handle = call.shelf.handle
        return not handle.ready and handle.refused is None and not self._connection.breaker.failing

    def _fits(self, call: Call) -> bool:
        with self._lock:
            most = self._bytes_max.get(call.batch.kind)
            return most is None or self._bytes == 0 or self._bytes + call.nbytes <= most

    def _start(self, call: Call) -> None:
        with self._lock:
            self._bytes += call.nbytes
        try:
            region, started = call.start(self._pool)
        except (HoldfastError, UnfitMemoryError) as error:
            self._release(call)
            self._give_up(call, _why(error))
            return
        if region is not None and self._pool is not None:
            self._connection.counters.add("calls_outside_pool")
        with self._lock:
            self._under_way[call] = (region, started)
        started.when_done(lambda: self._ended(call))

    def _ended(self, call: Call) -> None:
        with self._lock:
            held = self._under_way.pop(call, None)
        if held is None:
            return  # `close` has already handled this call.
        region, started = held
        try:
            outcome = started.outcome()
            if region is not None:
                region.close()
            self._note(call, outcome)
        except HoldfastError as error:
            self._count(call.batch, reason_of(error), len(call.indices))
        finally:
            self._release(call)
            call.batch.ended()
            if call.nbytes:
                self.wake()  # Waiting calls may now fit under the byte limit.

    def _note(self, call: Call, outcome: Outcome) -> None:
        good = outcome.good.reshape(-1, call.shelf.size.parts).all(axis=1)
        places = [int(place) for place in np.flatnonzero(good)]
        call.batch.good(call.indices[place] for place in places)
        if call.batch.kind is Kind.LOOKUP and places:
            call.touch(places)
        # A delete also succeeds for a missing object, so it does not reveal the object's size.
        if call.batch.kind is not Kind.DELETE:
            names = call.names()
            for name in {names[place].family: names[place] for place in places}.values():
                self._spaces.learn(name, call.shelf.size.object_bytes)
        for why, blocks in outcome.reasons.items():
            call.batch.failed(why, blocks)

    def _release(self, call: Call) -> None:
        with self._lock:
            self._bytes -= call.nbytes

    def _give_up(self, call: Call, why: str) -> None:
        self._count(call.batch, why, len(call.indices))
        call.batch.ended()

    def _count(self, batch: Batch, why: str, objects: int) -> None:
        self._connection.counters.add(f"{batch.kind.value}_objects_bad/{why}", objects)
        batch.failed(why, objects)


def _why(error: HoldfastError | UnfitMemoryError) -> str:
    return str(error) if isinstance(error, UnfitMemoryError) else reason_of(error)
