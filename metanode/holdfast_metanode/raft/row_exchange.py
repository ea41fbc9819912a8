"""Carries the rows that the leader has changed to the followers that ask for them.

Copying rows is much cheaper for a follower than running the commands. It is only an optimization: a
follower runs the commands whenever their rows are missing or fail its checks. See
docs/decisions/0040-applying-writes.md.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterable

import structlog
from google.protobuf.message import DecodeError

from holdfast_kvstore.version import VERSION
from holdfast_metanode.commands.machine import Delta, StateMachine
from holdfast_metanode.raft.interfaces import Network
from holdfast_metanode.raft.queues import DELAY_MS
from holdfast_proto.members_pb2 import RowChanges, RowMessage

_LOG = structlog.get_logger("raft")
SAMPLE_ENTRIES = 101
"""Followers run one in this many entries themselves, instead of copying its rows. All pick the same
entry, so that they can outvote a leader that computed it wrongly."""
_SEND_MS = 100
"""How long the leader gathers rows. A row that changes often is sent once in this time."""
_SEND_BYTES = 512 << 10
_DELTA_BYTES_MAX = 4 << 20
_ASK_MS = 1000
_ASKED_MS = 5 * _ASK_MS
_DELTAS_KEPT_MAX = 32


class RowSender:
    """Sends the leader's changed rows. Call `note` after each `apply` of the state machine."""

    def __init__(self, machine: StateMachine, network: Network) -> None:
        self._machine = machine
        self._network = network
        self._asked_until_ms: dict[int, int] = {}
        self._deltas: list[Delta] = []
        self._bytes = self._applied = 0
        self.due_ms: int | None = None

    def add(self, member_id: int, now_ms: int) -> None:
        """Subscribes a follower to rows for `_ASKED_MS`."""
        self._asked_until_ms[member_id] = now_ms + _ASKED_MS
        if self._machine.deltas is None:
            self._machine.deltas = []

    def tick(self, is_leader: bool, now_ms: int) -> None:
        asked = self._asked_until_ms.items() if is_leader else ()
        self._asked_until_ms = {member: until for member, until in asked if now_ms < until}
        if not self._asked_until_ms:
            self._machine.deltas = None

    def note(self, applied: int, now_ms: int) -> None:
        """Collects the deltas that the state machine has produced, and schedules `send`."""
        if (deltas := self._machine.deltas) is None:
            return
        # If the last entry has no delta, it changed the cluster's state, not files. Send soon in
        # that case, because watchers at the followers wait for that entry.
        wait_ms = _SEND_MS if deltas and deltas[-1].last_index == applied else DELAY_MS
        for delta in deltas:
            nbytes = sum(map(len, delta.rows)) + sum(map(len, filter(None, delta.rows.values())))
            is_sampled = -delta.first_index % SAMPLE_ENTRIES <= delta.last_index - delta.first_index
            if is_sampled or nbytes > _DELTA_BYTES_MAX:
                continue
            self._bytes += nbytes
            if self._deltas and self._deltas[-1].last_index + 1 == delta.first_index:
                self._deltas[-1].extend(delta)
            else:
                self._deltas.append(delta)
        due_ms = now_ms if self._bytes >= _SEND_BYTES else now_ms + wait_ms
        self.due_ms = due_ms if self.due_ms is None else min(self.due_ms, due_ms)
        self._applied = applied
        deltas.clear()

    def send(self) -> None:
        changes = list(map(_encoded, self._deltas))
        message = RowMessage(applied=self._applied, changes=changes, crc32=_checksum(changes))
        self._network.send_rows(list(self._asked_until_ms), message.SerializeToString())
        self._deltas, self._bytes, self.due_ms = [], 0, None


class RowReceiver:
    """Asks the leader for rows on a follower, and keeps them until their entries are committed."""

    def __init__(self, member_id: int, network: Network) -> None:
        self._request = RowMessage(sender=member_id, asks_as=VERSION).SerializeToString()
        self._network = network
        self._asked: tuple[int | None, int] = (None, 0)
        """The leader that was asked last, and when to ask it again."""
        self._deltas: dict[int, Delta] = {}
        self._expects_until_ms = 0
        self.complete_to = 0
        """The log index up to which no further rows will come."""

    def ask(self, leader: int, now_ms: int) -> None:
        """Asks the leader for rows, unless it has just been asked."""
        if leader != self._asked[0] or now_ms >= self._asked[1]:
            self._asked = leader, now_ms + _ASK_MS
            self._network.send_rows([leader], self._request)

    def expects_rows(self, now_ms: int) -> bool:
        """Returns whether a leader has sent rows lately. One of another release never does."""
        return now_ms < self._expects_until_ms

    def add(self, message: RowMessage, now_ms: int) -> None:
        """Stores a leader's deltas. Raises DecodeError or ValueError if they are damaged."""
        if _checksum(message.changes) != message.crc32:
            raise ValueError("the rows do not match their checksum")
        self._expects_until_ms, self.complete_to = now_ms + _ASKED_MS, message.applied
        for data in message.changes[: _DELTAS_KEPT_MAX - len(self._deltas)]:
            delta = _decoded(data)
            self._deltas[delta.first_index] = delta

    def next_delta(self, index: int) -> Delta | None:
        """Returns the first delta that begins at `index` or later, and forgets the earlier ones."""
        self._deltas = {first: it for first, it in self._deltas.items() if first >= index}
        return self._deltas[min(self._deltas)] if self._deltas else None


def take_message(data: bytes, sender: RowSender | None, receiver: RowReceiver, now_ms: int) -> None:
    """Passes a request for rows to `sender` (None on a follower), and rows to `receiver`."""
    try:
        message = RowMessage.FromString(data)
        if not message.asks_as:
            receiver.add(message, now_ms)
        elif sender is not None and message.asks_as == VERSION:
            sender.add(message.sender, now_ms)
    except (DecodeError, ValueError) as error:
        _LOG.warning("ignored a damaged message with the leader's rows", error=str(error))


def _checksum(changes: Iterable[bytes]) -> int:
    checksum = 0
    for data in changes:
        checksum = zlib.crc32(data, checksum)
    return checksum


def _encoded(delta: Delta) -> bytes:
    rows = delta.rows
    removed = [key for key, value in rows.items() if value is None]
    for key in removed:
        del rows[key]
    changes = RowChanges(
        first_index=delta.first_index,
        last_term=delta.last_term,
        fingerprints=delta.fingerprints,
        keys=list(rows),
        values=list(rows.values()),  # type: ignore[arg-type]
        removed=removed,
    )
    # A negative `part` may be a subtree lease's id. That needs all 64 bits, so the sign is sent
    # separately.
    for number, part in delta.appended_to:
        changes.appended_to.add(id=number, part=abs(part), is_volume=part < 0)
    return changes.SerializeToString()


def _decoded(data: bytes) -> Delta:
    changes = RowChanges.FromString(data)
    if len(changes.fingerprints) < 2:
        raise ValueError("the rows belong to no entry")
    rows: dict[bytes, bytes | None] = dict(zip(changes.keys, changes.values, strict=True))
    rows |= dict.fromkeys(changes.removed)
    appended_to = {(it.id, -it.part if it.is_volume else it.part) for it in changes.appended_to}
    fingerprints = list(changes.fingerprints)
    return Delta(changes.first_index, changes.last_term, fingerprints, rows, appended_to)
