"""Reads records for one connection: waits for new ones, and reads ahead of a consumer that lags."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass
from time import monotonic

from holdfast import Fetched
from holdfast.errors import HoldfastError
from holdfast_gateways.kafka.backend import Backend, Caller
from holdfast_gateways.kafka.watches import Watches
from holdfast_gateways.runtime.call_slots import Budget, Reservation

Wanted = tuple[str, int, int, int]
"""One item of a fetch: a topic, a partition, an offset, and the most bytes to return."""
Outcomes = list[Fetched | HoldfastError]
_BYTES_MAX = 16 << 20
_TAIL_BYTES_MAX = 128 << 10
"""The memory that a consumer which has caught up reserves while it waits for new records."""
_POLL_S = 0.25
"""How often a consumer looks for records when its tenant has no slot for a long poll."""
_IDLE_S = 2.0
"""A consumer that has had no records for this long shares one long poll with other consumers."""
_WAIT_S_MAX = 2.0
"""The longest wait for the first record. A client that wants to wait longer asks again."""
_GATHER_S_MAX = 30.0
"""The longest wait for `min_bytes` of records to accumulate."""
_GATHER_PAUSE_S = 0.1
_AHEAD_S = 1.0
_PAUSE_FETCHES = 8
"""The number of fetches for which read-ahead pauses after its records went unused."""


@dataclass(frozen=True, slots=True)
class _Ahead:
    size: int
    memory: Reservation
    task: asyncio.Task[dict[Wanted, Fetched]]


class Fetcher:
    """Serves one connection's fetches. It reads ahead because clients send only one at a time."""

    def __init__(self, backend: Backend, watches: Watches, caller: Caller, budget: Budget) -> None:
        self._backend = backend
        self._watches = watches
        self._caller = caller
        self._budget = budget
        self._fetches = self._paused_until = 0
        self._is_behind = False
        self._ahead: _Ahead | None = None
        self._empty: dict[Wanted, Fetched] = {}
        """The outcomes of the last fetch, if it has found nothing."""
        self._active_at_s = monotonic()

    async def fetch(
        self,
        wanted: list[Wanted],
        max_bytes: int,
        wait_s: float,
        memory: Reservation,
        min_bytes: int = 1,
    ) -> Outcomes:
        """Returns the outcome of each item, and reserves the memory of the records in `memory`."""
        end_s = monotonic() + min(wait_s, _GATHER_S_MAX)
        max_bytes = max(1, min(max_bytes, _BYTES_MAX, sum(item[3] for item in wanted)))
        tail_bytes = min(max_bytes, max(_TAIL_BYTES_MAX, 2 * min_bytes))
        first_wait_s = min(wait_s, _WAIT_S_MAX)
        if first_wait_s and (idle := await self._wait_with_others(wanted, first_wait_s)):
            return idle
        outcomes = await self._fetch(wanted, max_bytes, tail_bytes, first_wait_s, memory)
        while (left_s := end_s - monotonic()) > 0:
            has_failed = not all(isinstance(it, Fetched) for it in outcomes)
            if has_failed or self._is_behind or not 0 < _bytes_of(outcomes) < min_bytes:
                break
            outcomes.clear()
            memory.resize(0)
            await asyncio.sleep(min(left_s, _GATHER_PAUSE_S))
            outcomes = await self._fetch(wanted, max_bytes, tail_bytes, 0, memory)
        pairs = zip(wanted, outcomes, strict=True)
        self._empty = {item: it for item, it in pairs if isinstance(it, Fetched) and not it.data}
        if len(self._empty) < len(wanted):
            self._empty, self._active_at_s = {}, monotonic()
        return outcomes

    async def _wait_with_others(self, wanted: list[Wanted], wait_s: float) -> Outcomes:
        """Waits in a long poll that is shared with other consumers. If no record arrives, it
        returns an outcome without records for each item. It returns [] if the caller must fetch."""
        if monotonic() < self._active_at_s + _IDLE_S or not all(it in self._empty for it in wanted):
            return []
        positions = [item[:3] for item in wanted]
        watch = self._watches.watch_for(self._caller, positions) if positions else None
        if watch is None or not await watch.wait(positions, wait_s):
            return []
        return [watch.spots[item[:3]].latest or self._empty[item] for item in wanted]

    async def _fetch(
        self,
        wanted: list[Wanted],
        max_bytes: int,
        tail_bytes: int,
        wait_s: float,
        memory: Reservation,
    ) -> Outcomes:
        self._fetches += 1
        outcomes = await self._take_ahead(wanted, max_bytes, memory)
        if outcomes is None:
            size = max_bytes if self._is_behind else tail_bytes
            await memory.take(size)
            try:
                outcomes = await self._wait_and_read(wanted, size, wait_s)
                held, tenant = size, self._caller.tenant
                # The first batch is returned even if it exceeds `size`, so reserve more memory.
                while (needed := _bytes_of(outcomes)) > held:
                    if self._budget.has_room(tenant, needed - held):
                        memory.resize(held := needed)
                    else:
                        outcomes.clear()
                        await memory.take(held := needed)
                        outcomes = await self._read(wanted, size, 0)
            except HoldfastError as error:
                outcomes = [error] * len(wanted)
        found = [it for it in outcomes if isinstance(it, Fetched)]
        self._is_behind = any(it.next_offset < it.end_offset for it in found)
        if self._is_behind and len(found) == len(wanted) and self._fetches >= self._paused_until:
            pairs = zip(wanted, found, strict=True)
            self._start_ahead([(*at[:2], it.next_offset, at[3]) for at, it in pairs], max_bytes)
        return outcomes

    async def _wait_and_read(self, wanted: list[Wanted], size: int, wait_s: float) -> Outcomes:
        polls, tenant = self._backend.long_polls, self._caller.tenant
        if wanted and wait_s and polls.try_take(tenant):
            try:
                return await self._read(wanted, size, wait_s)
            finally:
                polls.give_back(tenant)
        if wait_s and not self._is_behind:
            await asyncio.sleep(min(wait_s, _POLL_S))
        return await self._read(wanted, size, 0)

    async def _read(self, wanted: list[Wanted], size: int, wait_s: float) -> Outcomes:
        # Rotate the partitions at each fetch, or the first ones could always use up the byte limit.
        first = self._fetches % max(len(wanted), 1)
        rotated = wanted[first:] + wanted[:first]
        outcomes = await (self._backend.run if wait_s else self._backend.call)(
            self._caller, lambda it: it.streams.fetch(rotated, max_bytes=size, wait_s=wait_s)
        )
        return outcomes[len(wanted) - first :] + outcomes[: len(wanted) - first]

    def _start_ahead(self, wanted: list[Wanted], size: int) -> None:
        async def read() -> dict[Wanted, Fetched]:
            try:
                with suppress(HoldfastError):  # The consumer's own fetch will report the error.
                    if _bytes_of(outcomes := await self._read(wanted, size, 0)) <= size:
                        pairs = zip(wanted, outcomes, strict=True)
                        return {item: it for item, it in pairs if isinstance(it, Fetched)}
                return {}
            finally:
                asyncio.get_running_loop().call_later(_AHEAD_S, self._expire, memory)

        if self._budget.has_room(self._caller.tenant, 2 * size):  # Leave room for real fetches.
            memory = Reservation(self._budget, self._caller.tenant)
            memory.resize(size)
            self._ahead = _Ahead(size, memory, asyncio.create_task(read()))

    def _expire(self, memory: Reservation) -> None:
        memory.resize(0)
        if self._ahead is not None and self._ahead.memory is memory:
            self._ahead, self._paused_until = None, self._fetches + _PAUSE_FETCHES

    async def _take_ahead(
        self, wanted: list[Wanted], size: int, memory: Reservation
    ) -> Outcomes | None:
        ahead, self._ahead = self._ahead, None
        if ahead is None:
            return None
        read = await asyncio.shield(ahead.task)
        ahead.memory.resize(0)
        found = [read[item] for item in wanted if item in read]
        if len(found) < len(wanted) or size < ahead.size or not any(it.data for it in found):
            self._paused_until = self._fetches + _PAUSE_FETCHES
            return None
        memory.resize(ahead.size)
        return [*found]


def _bytes_of(outcomes: Outcomes) -> int:
    return sum(len(it.data) for it in outcomes if isinstance(it, Fetched))
