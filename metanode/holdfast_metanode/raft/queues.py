"""The host's queues: what it takes in its next turn, and the messages that it sends."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from functools import partial

from holdfast_kvstore.errors import Busy, HoldfastError
from holdfast_kvstore.upgrade import LEVEL_MIN
from holdfast_metanode.raft.interfaces import Network
from holdfast_metanode.raft.requests import Item, Proposal, Received, RowsReceived
from holdfast_native import RaftEffects, RaftMessage, RaftStatus
from holdfast_proto import command_pb2 as records

GROUP_BYTES_MAX = 128 << 10
_GROUP_OPERATIONS_MAX = 512
"""Limits on a group of writes. Reads and heartbeats must wait while a group is applied."""
DELAY_MS = 20
_EMPTY_APPEND_BYTES_MAX = 64
"""The core does not expose a message's entries, so an empty append is recognized by its size."""
_SMALL_APPEND_BYTES_MAX = 32 << 10
_MESSAGES = (Received, RowsReceived)


class Inbox:
    """A bounded queue that the host drains whole in each turn, which gives group commit."""

    def __init__(self, items_max: int) -> None:
        self._items_max = items_max
        self._items: deque[Item] = deque()
        self.wake: Callable[[], None] = lambda: None
        """A function that is called after `put`."""
        self.wake_from_job: Callable[[], None] = lambda: None
        """A function that is called after `put_outcome`, on the job's thread."""

    def __len__(self) -> int:
        return len(self._items)

    def put(self, item: Item) -> None:
        """Adds an item, or raises Busy if the queue is full. Raft messages may fill it to twice the
        limit, and are then dropped, because Raft resends them."""
        if isinstance(item, _MESSAGES):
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
        return [self._items.popleft() for _ in range(len(self._items))]


def grouped(writes: Sequence[Proposal]) -> Iterator[Proposal]:
    """Merges one turn's file writes, whoever has sent them, into shared proposals, in order."""
    first = nbytes = operations = 0
    for index, write in enumerate(writes):
        nbytes, operations = nbytes + len(write.data), operations + write.operations
        if index > first and (nbytes > GROUP_BYTES_MAX or operations > _GROUP_OPERATIONS_MAX):
            yield _merged(writes[first:index])
            first, nbytes, operations = index, len(write.data), write.operations
    if writes:
        yield _merged(writes[first:])


def _merged(writes: Sequence[Proposal]) -> Proposal:
    if len(writes) == 1:
        return writes[0]
    command = records.Command(version=LEVEL_MIN)
    command.write_group.parts.extend([write.data for write in writes])
    deadline_ms = max(write.deadline_ms for write in writes)
    return Proposal(command.SerializeToString(), deadline_ms, partial(_tell_each, writes))


def _tell_each(writes: Sequence[Proposal], outcome: bytes | HoldfastError) -> None:
    parts = records.Result.FromString(outcome).group.parts if isinstance(outcome, bytes) else ()
    for write, part in zip(writes, parts or [outcome] * len(writes), strict=True):
        write.done(part)


class Outbox:
    """Sends Raft messages, and briefly holds back those that no commit waits for.

    Each message costs its recipient a turn, and often a sync. So two kinds of append wait to be
    sent with later ones: those that only carry the commit index, and small ones to followers that
    are not needed for a majority. If a needed follower fails, commits take `DELAY_MS` longer, until
    the next tick chooses another follower. Raft tolerates any delay, and each member's messages
    stay in order.

    It is used only on the event loop. The host calls `flush` once `due_ms` has passed.
    """

    def __init__(self, network: Network) -> None:
        self._network = network
        self._held: list[RaftMessage] = []
        self._spare: frozenset[int] = frozenset()
        self.due_ms: int | None = None

    def choose_majority(self, status: RaftStatus) -> None:
        """Chooses the followers that get each entry at once: the most up-to-date majority."""
        voters = status.configuration.voters
        followers = [
            each
            for each in status.progress
            if each.member_id in voters and each.member_id != status.member_id
        ]
        followers.sort(key=lambda each: (-each.matched, each.member_id in self._spare))
        spare = [] if status.configuration.joint else followers[len(voters) // 2 :]
        self._spare = frozenset(each.member_id for each in spare)

    def send_or_hold(self, effects: RaftEffects, now_ms: int) -> None:
        """Sends or holds back the messages that may leave before the log is synced."""
        is_commit = not effects.entry_count and bool(effects.committed)
        messages = effects.messages
        urgent = {message.to for message in messages if not self._may_wait(message, is_commit)}
        self._held += messages
        self._send_to(urgent)
        if self._held and self.due_ms is None:
            self.due_ms = now_ms + DELAY_MS

    def send(self, messages: Sequence[RaftMessage]) -> None:
        """Sends `messages` at once, after any that were held back for the same members."""
        self._held += messages
        self._send_to({message.to for message in messages})

    def flush(self) -> None:
        self._send_to({message.to for message in self._held})

    def _may_wait(self, message: RaftMessage, is_commit: bool) -> bool:
        if message.kind != "append":
            return False
        if message.to in self._spare:
            return len(message.data) <= _SMALL_APPEND_BYTES_MAX
        return is_commit and len(message.data) <= _EMPTY_APPEND_BYTES_MAX

    def _send_to(self, members: set[int]) -> None:
        if not members:
            return
        self._network.send([message for message in self._held if message.to in members])
        self._held = [message for message in self._held if message.to not in members]
        if not self._held:
            self.due_ms = None
