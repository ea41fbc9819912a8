"""Wakes the calls that wait for a change of the state."""

from __future__ import annotations

import asyncio
from collections import Counter, deque
from collections.abc import Iterable, Set

from holdfast_kvstore.errors import Busy, Unavailable
from holdfast_metanode.commands.machine import StateMachine

Partition = tuple[int, int]
"""The id of a topic, and the number of one of its partitions; or a volume's id and CHANGE_LOG."""
_WAITING_MAX = 20_000
"""The most reads of one tenant that may wait at this member."""
_WAKES_PER_TURN_MAX = 64
"""Limits the watchers woken in one turn of the event loop. Each takes 0.1 ms, so waking thousands
at once would block the loop for longer than an election timeout."""


class _PacedWaiters:
    """Tasks that are woken in order, a few in each turn of the event loop."""

    def __init__(self) -> None:
        self._parked: dict[asyncio.Future[None], None] = {}
        self._due: deque[asyncio.Future[None]] = deque()
        """The waiters to wake next. While there are any, a call of `_release` is scheduled."""

    async def wait(self) -> None:
        """Waits for `wake`, and then for the caller's turn."""
        future = asyncio.get_running_loop().create_future()
        self._parked[future] = None
        try:
            await future
        finally:
            self._parked.pop(future, None)

    async def turn(self) -> None:
        """Waits until the tasks that are already queued have been woken."""
        future = asyncio.get_running_loop().create_future()
        self._queue([future])
        await future

    def wake(self) -> None:
        parked, self._parked = self._parked, {}
        self._queue(parked)

    def _queue(self, futures: Iterable[asyncio.Future[None]]) -> None:
        is_scheduled = bool(self._due)
        self._due.extend(futures)
        if self._due and not is_scheduled:
            asyncio.get_running_loop().call_soon(self._release)

    def _release(self) -> None:
        for _ in range(min(len(self._due), _WAKES_PER_TURN_MAX)):
            if not (future := self._due.popleft()).cancelled():
                future.set_result(None)
        if self._due:
            asyncio.get_running_loop().call_soon(self._release)


class WatchNotifier:
    """Wakes watch streams when the cluster map or the data nodes' view changes.

    A watcher that is slow sees only the newest state: there is no queue that could grow.
    """

    def __init__(self, machine: StateMachine) -> None:
        self._machine = machine
        self._of_view = _PacedWaiters()
        self._of_map = _PacedWaiters()
        """Clients wait in a queue of their own, so that data nodes never wait behind them."""
        self._closed = False
        self._turn: asyncio.Future[None] | None = None
        self.version = 0
        """The version of the newest data nodes' view."""
        self.epoch = 0
        """The epoch of the newest cluster map."""

    def refresh(self) -> None:
        """Wakes the watches after a change of state. Call it on the node's event loop."""
        with self._machine.view() as view:
            version, epoch = view.counters().view_version, view.epoch()
        if (version, epoch) != (self.version, self.epoch):
            self._of_view.wake()
        if epoch != self.epoch:
            self._of_map.wake()
        self.version, self.epoch = version, epoch

    def end_turn(self) -> None:
        """Wakes `next_turn` after an iteration of the Raft loop, which may have applied entries."""
        if self._turn is not None:
            turn, self._turn = self._turn, None
            turn.set_result(None)

    async def next_turn(self, timeout_s: float) -> None:
        """Waits for `end_turn`, or until the time is up."""
        if self._turn is None:
            self._turn = asyncio.get_running_loop().create_future()
        await asyncio.wait([self._turn], timeout=timeout_s)

    def close(self) -> None:
        self._closed = True
        self._of_view.wake()
        self._of_map.wake()

    async def changed(self) -> None:
        """Waits for the next change. Raises Unavailable when the member stops."""
        await self._wait(self._of_view)

    async def map_changed(self) -> None:
        """As `changed`, but only for a change of the cluster map."""
        await self._wait(self._of_map)

    async def client_turn(self) -> None:
        """Queues a client's new watch behind the watches that are being notified of a change."""
        await self._of_map.turn()

    async def _wait(self, waiters: _PacedWaiters) -> None:
        if not self._closed:
            await waiters.wait()
        if self._closed:
            raise Unavailable("this metadata member is shutting down: watch another one")


class _Wait(asyncio.Event):
    has_expired = False

    def expire(self) -> None:
        self.has_expired = not self.is_set()
        self.set()


class AppendNotifier:
    """Wakes the reads that wait for records, or for changes of a volume. Used on the event loop."""

    def __init__(self) -> None:
        self._events: dict[Partition, set[asyncio.Event]] = {}
        self._waiting: Counter[int] = Counter()
        self._why_not = ""

    def has_waiters(self) -> bool:
        return bool(self._events)

    def notify(self, partitions: Iterable[Partition] | None) -> None:
        """Wakes the reads that wait for new records in `partitions`, or all reads for None."""
        for partition in self._events if partitions is None else partitions:
            for event in self._events.get(partition, ()):
                event.set()

    def refuse(self, why: str) -> None:
        """Makes every wait fail, so that its caller asks another member. "" allows waits again."""
        if why and not self._why_not:
            self.notify(None)
        self._why_not = why

    async def appended(self, tenant: int, partitions: Set[Partition], timeout_s: float) -> bool:
        """Waits for an append to one of the partitions. Returns False if none came in time."""
        self._check()
        if self._waiting[tenant] >= _WAITING_MAX:
            raise Busy(f"{_WAITING_MAX} reads of this tenant are waiting at this metadata node")
        event = _Wait()
        self._waiting[tenant] += 1
        for partition in partitions:
            self._events.setdefault(partition, set()).add(event)
        timer = asyncio.get_running_loop().call_later(timeout_s, event.expire)
        try:
            await event.wait()
        finally:
            timer.cancel()
            self._waiting[tenant] -= 1
            for partition in partitions:
                self._events[partition].remove(event)
                if not self._events[partition]:
                    del self._events[partition]
        self._check()
        return not event.has_expired

    def _check(self) -> None:
        if self._why_not:
            raise Unavailable(f"this metadata member {self._why_not}: ask another one")
