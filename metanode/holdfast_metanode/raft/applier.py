"""Applies committed entries, by running their commands or by copying the leader's rows."""

from __future__ import annotations

from collections.abc import Callable, Sequence

import structlog

from holdfast_metanode.commands.machine import Applied, Delta, StateMachine
from holdfast_metanode.raft.interfaces import Network
from holdfast_metanode.raft.queues import GROUP_BYTES_MAX
from holdfast_metanode.raft.row_exchange import RowReceiver, RowSender, take_message
from holdfast_native import RaftCore, RaftEntry

_LOG = structlog.get_logger("raft")
_GATHER_MS = 20
"""How long a follower gathers committed entries while no read waits for them. Applying them one by
one would need a transaction each, and would delay the acknowledgement of new entries."""
_AWAITED_BYTES_MAX = 4 << 10
"""The size limit of a transaction that callers wait for. It is small to keep their wait short,
since even a single entry can be large."""
_ROWS_WAIT_MS = 300
"""How long a follower waits for the leader's rows before it runs the commands itself. While a
client is watching for changes, it waits only `_GATHER_MS`."""


class Applier:
    """Holds the committed entries that are not applied yet. The host decides when to apply them."""

    def __init__(
        self, member_id: int, core: RaftCore, machine: StateMachine, network: Network
    ) -> None:
        self._core = core
        self._machine = machine
        self._receiver = RowReceiver(member_id, network)
        self.sender = RowSender(machine, network)
        self.unapplied: list[RaftEntry] = []
        self.due_ms = 0
        """The latest time to apply the pending entries, or 0 if one is a membership change."""
        self.counts = {"run": 0, "copied": 0}
        """How many entries were applied by running their commands, and how many by copying rows."""
        self.refused_deltas = 0
        self.is_watched: Callable[[], bool] = lambda: False
        """Whether a call waits at this member for records or changes."""

    def add(self, committed: Sequence[RaftEntry], now_ms: int) -> None:
        if not self.unapplied:
            self.due_ms = now_ms + self._wait_ms(now_ms)
        self.unapplied += committed
        if any(entry.kind == "configuration" for entry in committed):
            self.due_ms = 0

    def _wait_ms(self, now_ms: int) -> int:
        waits_for_rows = self._receiver.expects_rows(now_ms) and not self.is_watched()
        return _ROWS_WAIT_MS if waits_for_rows else _GATHER_MS

    def take_rows(self, data: bytes, now_ms: int) -> None:
        take_message(data, self.sender if self._core.is_leader else None, self._receiver, now_ms)

    def tick(self, now_ms: int) -> None:
        """Renews a follower's request for rows, or expires such requests on the leader."""
        core = self._core
        self.sender.tick(core.is_leader, now_ms)
        if not core.is_leader and core.leader is not None:
            self._receiver.ask(core.leader, now_ms)

    def is_due(self, now_ms: int) -> bool:
        """Returns whether a follower should apply its pending entries now. It must have some."""
        if now_ms >= self.due_ms:
            return True
        first = self.unapplied[0].index
        if first > self._receiver.complete_to:
            return False
        delta = self._receiver.next_delta(first)
        if delta is None or delta.first_index > first:
            return True
        return delta.last_index <= self.unapplied[-1].index

    def apply_some(
        self, now_ms: int, *, needs_results: bool
    ) -> tuple[list[RaftEntry], list[bytes]]:
        """Applies the next entries in one transaction of bounded size. Returns the entries and
        their results. There are no results if the leader's rows were copied instead."""
        unapplied, results = self.unapplied, []
        first, count_max = unapplied[0].index, len(unapplied)
        delta = None if needs_results else self._receiver.next_delta(first)
        if delta is not None and delta.first_index > first:
            count_max, delta = min(count_max, delta.first_index - first), None
        if delta is not None and self._copy(delta):
            count = delta.last_index - first + 1
            self.due_ms = self.due_ms and now_ms + self._wait_ms(now_ms)
        else:
            count = nbytes = 0
            nbytes_max = _AWAITED_BYTES_MAX if needs_results else GROUP_BYTES_MAX
            while count < count_max and nbytes < nbytes_max:
                nbytes += len(unapplied[count].data)
                count += 1
            entries = [applied_entry(self._core, entry) for entry in unapplied[:count]]
            results = self._machine.apply(entries)
            self.sender.note(entries[-1].index, now_ms)
        self.counts["run" if results else "copied"] += count
        self.unapplied = unapplied[count:]
        return unapplied[:count], results

    def _copy(self, delta: Delta) -> bool:
        """Copies the leader's rows. Returns False if they do not fit this log or state."""
        last = delta.last_index - delta.first_index
        if last >= len(self.unapplied) or self.unapplied[last].term != delta.last_term:
            return False
        if self._machine.copy(delta):
            return True
        self.refused_deltas += 1
        if self.refused_deltas.bit_count() == 1:
            _LOG.warning(
                "the leader's rows do not fit this member's state, so it runs the commands itself",
                index=delta.first_index,
                times=self.refused_deltas,
            )
        return False


def applied_entry(core: RaftCore, entry: RaftEntry) -> Applied:
    """Converts an entry for the state machine, and applies any membership change to `core`."""
    if entry.kind == "configuration":
        configuration = core.apply_configuration_change(entry.index)
        return Applied(entry.index, entry.term, b"", configuration.encode())
    return Applied(entry.index, entry.term, entry.data)
