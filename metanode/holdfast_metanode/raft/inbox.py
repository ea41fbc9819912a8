"""The bounded queue of what the host takes in its next turn."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from holdfast_kvstore.errors import Busy
from holdfast_metanode.raft.requests import Item, Received


class Inbox:
    """The host takes all that has gathered: that is the group commit."""

    def __init__(self, items_max: int) -> None:
        self._items_max = items_max
        self._items: deque[Item] = deque()
        self.wake: Callable[[], None] = lambda: None
        """Is called after `put`."""
        self.wake_from_job: Callable[[], None] = lambda: None
        """Is called after `put_outcome`, on the job's thread."""

    def __len__(self) -> int:
        return len(self._items)

    def put(self, item: Item) -> None:
        """Raises Busy when full. Raft's messages have as much room again, and are dropped beyond
        it: Raft sends them again."""
        if isinstance(item, Received):
            if len(self._items) >= 2 * self._items_max:
                return
        elif len(self._items) >= self._items_max:
            raise Busy(
                f"the request queue of this metadata member is full ({self._items_max} "
                "requests): try again"
            )
        self._items.append(item)
        self.wake()

    def put_outcome(self, item: Item) -> None:
        """Adds the outcome of one of the host's jobs, from any thread. No bound applies."""
        self._items.append(item)
        self.wake_from_job()

    def take(self) -> list[Item]:
        """Returns everything that is there."""
        return [self._items.popleft() for _ in range(len(self._items))]
