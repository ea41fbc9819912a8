"""Wakes the calls that wait for a change of the state."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterable, Set

from holdfast_kvstore.errors import Busy, Unavailable
from holdfast_metanode.commands.machine import StateMachine

Partition = tuple[int, int]
"""The id of a topic, and the number of one of its partitions; or a volume's id and CHANGE_LOG."""
_WAITING_MAX = 20_000
"""Of one tenant."""


class WatchNotifier:
    """Wakes watch streams when the cluster map or the data nodes' view changes.

    A watcher that is slow sees only the newest state: there is no queue that could grow.
    """

    def __init__(self, machine: StateMachine) -> None:
        self._machine = machine
        self._waiting: asyncio.Future[None] | None = None
        self._closed = False
        self._turn: asyncio.Future[None] | None = None
        self.version = 0
        """Of the newest view."""
        self.epoch = 0
        """Of the newest cluster map."""

    def refresh(self) -> None:
        """Wakes the watches after a change of state. Call it on the node's event loop."""
        with self._machine.view() as view:
            version, epoch = view.counters().view_version, view.epoch()
        if (version, epoch) != (self.version, self.epoch):
            self.version, self.epoch = version, epoch
            self._wake()

    def end_turn(self) -> None:
        """The Raft host may have applied entries of any kind."""
        if self._turn is not None:
            turn, self._turn = self._turn, None
            turn.set_result(None)

    async def next_turn(self, timeout_s: float) -> None:
        """Waits for `end_turn`, or until the time is up."""
        if self._turn is None:
            self._turn = asyncio.get_running_loop().create_future()
        await asyncio.wait([self._turn], timeout=timeout_s)

    def close(self) -> None:
        """Ends every watch."""
        self._closed = True
        self._wake()

    def _wake(self) -> None:
        if self._waiting is not None:
            waiting, self._waiting = self._waiting, None
            waiting.set_result(None)

    async def changed(self) -> None:
        """Waits for the next change. Raises Unavailable when the member stops."""
        if not self._closed:
            if self._waiting is None:
                self._waiting = asyncio.get_running_loop().create_future()
            # Shielded: one watcher that goes away must not cancel the others.
            await asyncio.shield(self._waiting)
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

    def notify(self, partitions: Iterable[Partition] | None) -> None:
        """This member's state has new records in these partitions, or with None perhaps in all."""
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
