"""Wakes the reads that wait for records, or for changes of a volume."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterable, Set

from holdfast_kvstore.errors import Busy, Unavailable

Partition = tuple[int, int]
"""The id of a topic, and the number of one of its partitions; or a volume's id and CHANGE_LOG."""
_WAITING_MAX = 20_000
"""Of one tenant."""


class _Wait(asyncio.Event):
    has_expired = False

    def expire(self) -> None:
        self.has_expired = not self.is_set()
        self.set()


class AppendNotifier:
    """Used on the event loop."""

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
