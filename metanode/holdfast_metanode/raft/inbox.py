"""The bounded queue of what the host takes in its next turn, and the merging of its writes."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from functools import partial

from holdfast_kvstore.errors import Busy, HoldfastError
from holdfast_metanode.raft.requests import Item, Proposal, Received
from holdfast_metanode.state import levels
from holdfast_proto import command_pb2 as records

GROUP_BYTES_MAX = 128 << 10
"""A group is applied without a break, so this bounds how long it holds up reads and heartbeats."""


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


def grouped(writes: Sequence[Proposal]) -> Iterator[Proposal]:
    """Merges one turn's file writes, whoever has sent them, into shared proposals, in order."""
    first = nbytes = 0
    for index, write in enumerate(writes):
        if index > first and nbytes + len(write.data) > GROUP_BYTES_MAX:
            yield _merged(writes[first:index])
            first, nbytes = index, 0
        nbytes += len(write.data)
    if writes:
        yield _merged(writes[first:])


def _merged(writes: Sequence[Proposal]) -> Proposal:
    if len(writes) == 1:
        return writes[0]
    command = records.Command(version=levels.RECOVERY)
    command.write_group.parts.extend([write.data for write in writes])
    deadline_ms = max(write.deadline_ms for write in writes)
    return Proposal(command.SerializeToString(), deadline_ms, partial(_tell_each, writes))


def _tell_each(writes: Sequence[Proposal], outcome: bytes | HoldfastError) -> None:
    parts = records.Result.FromString(outcome).group.parts if isinstance(outcome, bytes) else ()
    for write, part in zip(writes, parts or [outcome] * len(writes), strict=True):
        write.done(part)
