"""Lets the idle consumers of one key share a long poll for new records."""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from dataclasses import dataclass, field
from time import monotonic

from holdfast import Fetched
from holdfast.errors import HoldfastError
from holdfast_gateways.kafka.backend import Backend, Caller
from holdfast_gateways.runtime.call_slots import CallSlots
from holdfast_kvstore.streams.limits import FETCH_ITEMS_MAX

Position = tuple[str, int, int]
"""A topic, a partition, and the offset at which it ends."""
_WATCHES_MAX = 256
_SHARED_POSITIONS_MAX = 512
"""The most positions in a shared poll. The metadata node checks all of them after each wake-up."""
_ROUND_S = 4.0
_PAUSE_S_PER_POSITION = 0.0001
_PAUSE_S_MIN = 0.01
_FORGET_S = 5.0
"""A position for which no consumer has asked in this time is no longer watched."""


@dataclass(eq=False, slots=True)
class _Spot:
    asked_s: float = 0.0
    is_watched: bool = False
    latest: Fetched | None = None
    waiters: set[asyncio.Event] = field(default_factory=set)


class Watch:
    """One long poll on many positions. It reads no records: a consumer that it wakes fetches for
    itself, so that the fetch is authorized and audited as that consumer's."""

    def __init__(self) -> None:
        self.spots: dict[Position, _Spot] = {}
        self.task: asyncio.Task[None]

    async def wait(self, positions: Collection[Position], wait_s: float) -> bool:
        """Returns True if nothing has happened at these positions in `wait_s`. Returns False at
        once if the current long poll does not include all of them yet."""
        spots = [self.spots.get(it) or self.spots.setdefault(it, _Spot()) for it in positions]
        now_s, woken = monotonic(), asyncio.Event()
        for spot in spots:
            spot.asked_s = now_s
        if not all(spot.is_watched for spot in spots):
            return False
        for spot in spots:
            spot.waiters.add(woken)
        timer = asyncio.get_running_loop().call_later(wait_s, woken.set)
        try:
            await woken.wait()
        finally:
            timer.cancel()
            for spot in spots:
                spot.waiters.discard(woken)
        return all(spot.is_watched for spot in spots)

    async def run(self, backend: Backend, caller: Caller) -> None:
        """Polls until nothing is left to watch or a call fails. Consumers then fetch themselves."""
        try:
            while self.spots:
                await self._round(backend, caller)
                await asyncio.sleep(max(_PAUSE_S_MIN, len(self.spots) * _PAUSE_S_PER_POSITION))
        except HoldfastError:
            return
        finally:
            for position in list(self.spots):
                self._drop(position)

    async def _round(self, backend: Backend, caller: Caller) -> None:
        positions = list(self.spots)
        for spot in self.spots.values():
            spot.is_watched = True
        found = await backend.run(caller, lambda it: it.streams.watch(positions, _ROUND_S))
        oldest_s = monotonic() - _FORGET_S
        for position, outcome in zip(positions, found, strict=True):
            spot = self.spots[position]
            if isinstance(outcome, Fetched) and outcome.end_offset == position[2]:
                spot.latest = outcome
                if spot.waiters or spot.asked_s > oldest_s:
                    continue
            self._drop(position)

    def _drop(self, position: Position) -> None:
        spot = self.spots.pop(position)
        spot.is_watched = False
        for waiter in spot.waiters:
            waiter.set()


class Watches:
    """The watches of a gateway, by key. Used from one event loop."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._slots = CallSlots(_WATCHES_MAX)
        self._running: dict[tuple[str, str], list[Watch]] = {}

    def watch_for(self, caller: Caller, positions: Collection[Position]) -> Watch | None:
        """Returns a watch with room for these positions, or None if no more watches may start."""
        running = self._running.get(caller.login, [])
        added = {watch: sum(it not in watch.spots for it in positions) for watch in running}
        for watch in sorted(running, key=added.__getitem__):
            if not added[watch] or len(watch.spots) + added[watch] <= _SHARED_POSITIONS_MAX:
                return watch
        if len(positions) > FETCH_ITEMS_MAX or not self._slots.try_take(caller.tenant):
            return None
        self._running.setdefault(caller.login, running).append(watch := Watch())
        watch.task = asyncio.create_task(self._run(watch, caller))
        return watch

    async def _run(self, watch: Watch, caller: Caller) -> None:
        try:
            await watch.run(self._backend, caller)
        finally:
            self._slots.give_back(caller.tenant)
            self._running[caller.login].remove(watch)
            if not self._running[caller.login]:
                del self._running[caller.login]
