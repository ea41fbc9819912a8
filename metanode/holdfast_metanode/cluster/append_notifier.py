"""Wakes the reads that wait for records, or for changes of a volume."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Set

from holdfast_kvstore.errors import Busy, Unavailable

Partition = tuple[int, int]
"""The id of a topic, and the number of one of its partitions; or a volume's id and CHANGE_LOG."""
_WAITING_MAX = 20_000


class AppendNotifier:
    """Used on the services' event loop."""

    def __init__(self) -> None:
        self._events: dict[Partition, set[asyncio.Event]] = {}
        self._waiting = 0
        self._is_closed = False

    def notify(self, partitions: Iterable[Partition]) -> None:
        """Records were appended to these partitions, and this member's state has them."""
        for partition in partitions:
            for event in self._events.get(partition, ()):
                event.set()

    def close(self) -> None:
        """Ends every wait, because the member stops."""
        self._is_closed = True
        self.notify(self._events)

    async def appended(self, partitions: Set[Partition], timeout_s: float) -> bool:
        """Waits for an append to one of the partitions. Returns False if none came in time."""
        if self._is_closed:
            raise Unavailable("this metadata member is shutting down: ask another one")
        if self._waiting >= _WAITING_MAX:
            raise Busy(f"{_WAITING_MAX} reads are already waiting at this metadata node")
        event = asyncio.Event()
        self._waiting += 1
        for partition in partitions:
            self._events.setdefault(partition, set()).add(event)
        try:
            async with asyncio.timeout(timeout_s):
                return await event.wait()
        except TimeoutError:
            return False
        finally:
            self._waiting -= 1
            for partition in partitions:
                self._events[partition].remove(event)
                if not self._events[partition]:
                    del self._events[partition]
