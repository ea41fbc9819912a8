"""Reads records for one connection: waits for new ones, and reads ahead of a consumer that lags."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass

from holdfast import Fetched
from holdfast.errors import HoldfastError
from holdfast_gateways.kafka.backend import Backend, Caller
from holdfast_gateways.runtime.call_slots import Budget, Reservation

Wanted = tuple[str, int, int, int]
"""A topic, a partition, an offset, and the most bytes."""
Outcomes = list[Fetched | HoldfastError]
_BYTES_MAX = 16 << 20
_TAIL_BYTES_MAX = 128 << 10
"""For a consumer that has caught up, which holds its memory while it waits."""
_POLL_S = 0.25
"""How often a consumer looks for records when its tenant has no slot for a long poll."""
_AHEAD_S = 1.0
"""How long records that were read ahead are kept."""
_PAUSE_FETCHES = 8
"""After records were read ahead in vain, none are for this many fetches."""


@dataclass(frozen=True, slots=True)
class _Ahead:
    size: int
    memory: Reservation
    task: asyncio.Task[dict[Wanted, Fetched]]


class Fetcher:
    """Clients have one fetch in flight, so without read-ahead they and the gateway take turns."""

    def __init__(self, backend: Backend, caller: Caller, budget: Budget) -> None:
        self._backend = backend
        self._caller = caller
        self._budget = budget
        self._fetches = self._paused_until = 0
        self._is_behind = False
        self._ahead: _Ahead | None = None

    async def fetch(
        self, wanted: list[Wanted], max_bytes: int, wait_s: float, memory: Reservation
    ) -> Outcomes:
        """Returns the outcome of each item. `memory` then holds what they take."""
        self._fetches += 1
        max_bytes = max(1, min(max_bytes, _BYTES_MAX, sum(item[3] for item in wanted)))
        outcomes = await self._take_ahead(wanted, max_bytes, memory)
        if outcomes is None:
            size = max_bytes if self._is_behind else min(max_bytes, _TAIL_BYTES_MAX)
            await memory.take(size)
            try:
                outcomes = await self._wait_and_read(wanted, size, wait_s)
                held, tenant = size, self._caller.tenant
                # The first batch is returned whatever its size, which may have to wait for room.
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
        if not self._is_behind:
            await asyncio.sleep(min(wait_s, _POLL_S))
        return await self._read(wanted, size, 0)

    async def _read(self, wanted: list[Wanted], size: int, wait_s: float) -> Outcomes:
        # The byte limit is spent in order, so partitions take turns at being first.
        first = self._fetches % max(len(wanted), 1)
        rotated = wanted[first:] + wanted[:first]
        outcomes = await (self._backend.run if wait_s else self._backend.call)(
            self._caller, lambda it: it.streams.fetch(rotated, max_bytes=size, wait_s=wait_s)
        )
        return outcomes[len(wanted) - first :] + outcomes[: len(wanted) - first]

    def _start_ahead(self, wanted: list[Wanted], size: int) -> None:
        async def read() -> dict[Wanted, Fetched]:
            try:
                with suppress(HoldfastError):  # The consumer's own fetch will report it.
                    if _bytes_of(outcomes := await self._read(wanted, size, 0)) <= size:
                        pairs = zip(wanted, outcomes, strict=True)
                        return {item: it for item, it in pairs if isinstance(it, Fetched)}
                return {}
            finally:
                asyncio.get_running_loop().call_later(_AHEAD_S, self._expire, memory)

        if self._budget.has_room(self._caller.tenant, 2 * size):  # Fetches come first.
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
