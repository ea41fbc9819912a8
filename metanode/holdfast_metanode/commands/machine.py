"""The replicated state machine: applies committed log entries identically on every member."""

from __future__ import annotations

from collections import deque
from collections.abc import Generator, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Any

from holdfast_kvstore.errors import (
    FailedPrecondition,
    HoldfastError,
    NotFound,
    VersionSkew,
)
from holdfast_metanode.commands.limited import is_held_to_limits, within_limits
from holdfast_metanode.commands.operation import failure_of
from holdfast_metanode.commands.registry import OPERATIONS, check_level
from holdfast_metanode.commands.sites.propagation import is_propagated, propagating
from holdfast_metanode.commands.write_group import SharedParts, UndoneError, Workspace, recall
from holdfast_metanode.state import history, tables
from holdfast_metanode.state.accounting.ledger import Ledger
from holdfast_metanode.state.accounting.limits import Allowance
from holdfast_metanode.state.audit.logs import AuditLogs
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.row_journal import RowJournal
from holdfast_metanode.state.sessions import charge_of
from holdfast_metanode.state.view import MapCache, OpenView, StateView
from holdfast_metanode.store.interface import (
    APPLIED,
    Changes,
    Checkpoint,
    Store,
    Writer,
    read_applied,
)
from holdfast_metanode.upgrade import census
from holdfast_proto import command_pb2 as records

CHANGE_LOG = -1
"""The partition number that stands for a volume's change log."""
_LOCAL = (
    "write_files",
    "append_audit",
    "change_audit",
    "change_leases",
    "compact_segments",
    "merge_segments",
    "merge_volume",
    "note_key_uses",
    "publish_events",
)
"""Operations that change nothing that clients or data nodes watch."""
_CENSUS_STEPS = ("raise_level", "collect_garbage")
_LARGE_RESULT_BYTES = 256 << 10
_FINGERPRINTS_KEPT = 16_384


@dataclass(slots=True)
class Applied:
    """One committed entry, for `StateMachine.apply`."""

    index: int
    term: int
    data: bytes
    """A serialized `Command`, or empty for an entry that only advances the log position."""
    configuration: bytes = b""
    """The new Raft configuration, encoded, if the entry is a membership change."""


@dataclass(slots=True)
class Delta:
    """The row changes made by consecutive log entries on files, topics or audit logs."""

    first_index: int
    last_term: int
    fingerprints: list[int]
    """The store's fingerprint before the first entry, and after each entry."""
    rows: Changes
    appended_to: set[tuple[int, int]]
    """The partitions and change logs that grew. See `StateMachine.appended_to`."""

    @property
    def last_index(self) -> int:
        return self.first_index + len(self.fingerprints) - 2

    def extend(self, later: Delta) -> None:
        self.last_term = later.last_term
        self.fingerprints += later.fingerprints[1:]
        self.rows |= later.rows
        self.appended_to |= later.appended_to


class _OtherStateError(Exception):
    """A `Delta` does not belong to this state, or is damaged."""


class StateMachine:
    """Applies commands to a store. The outcome depends only on the store and the entries.

    An operation's `HoldfastError` becomes its result. Any other exception undoes the transaction
    and must stop the member, whose state would otherwise diverge from the others'.
    """

    def __init__(self, store: Store) -> None:
        self._store = store
        self._writing = MapCache()
        self._reading = MapCache()
        self._journal = RowJournal()
        self._workspace: Workspace | None = None
        self._prepared: tuple[tuple[int, int], Generator[list[bytes], None, None]] | None = None
        self._current: tuple[AbstractContextManager[StateView], StateView] | None = None
        self.memo: dict[object, Any] = {}
        """A cache for values derived from the `current` view. Closing the view empties it."""
        self.cluster_changes = 0
        """Counts installed checkpoints and applied entries, except file and audit entries."""
        self.appended_to: set[tuple[int, int]] = set()
        """(topic id, partition) for each partition that got records, and (volume id, CHANGE_LOG)
        for each volume whose record was written. The caller of `apply` empties the set."""
        self.fingerprints: deque[tuple[int, int]] = deque(maxlen=_FINGERPRINTS_KEPT)
        """The index of each recent entry, and the store's fingerprint after it. Never empty."""
        self.deltas: list[Delta] | None = None
        """If this is a list, it collects the deltas that other members may copy."""
        self._open()

    def _open(self) -> None:
        with self._store.write() as writer:
            found = int.from_bytes(writer.get(tables.FORMAT) or b"", "big")
            if found > tables.FORMAT_VERSION:
                raise VersionSkew("metadata store", str(tables.FORMAT_VERSION), str(found))
            if found == 0:
                writer.put(tables.FORMAT, tables.FORMAT_VERSION.to_bytes(2, "big"))
            self.fingerprints.append((read_applied(writer).index, writer.fingerprint))

    # ------------------------------------------------------------------------ reads

    def view(self) -> AbstractContextManager[StateView]:
        """Opens a view of the last commit. Only the node's event loop may call this."""
        return OpenView(self._store, self._reading, self._journal)

    def current(self) -> StateView:
        """Returns a shared view of the last commit, valid until the caller's next `await`."""
        if self._current is None:
            self._current = (opened := self.view()), opened.__enter__()
        return self._current[1]

    def release(self) -> None:
        """Closes the `current` view. Call it before writing to the store, and before closing it."""
        self.memo.clear()
        if (current := self._current) is not None:
            self._current = None
            current[0].__exit__(None, None, None)

    def applied(self) -> records.AppliedRecord:
        with self._store.read() as reader:
            return read_applied(reader)

    # ------------------------------------------------------------------------ writes

    def prepare(self, entry: Applied) -> None:
        """Applies the next entry before it is committed, in a transaction that stays open.

        The changes are invisible until `apply` gets the same entry. It must only write files.
        """
        self.discard()
        next(transaction := self._transaction([entry]))
        self._prepared = (entry.index, entry.term), transaction

    def discard(self) -> None:
        if (prepared := self._prepared) is not None:
            self._prepared = None
            prepared[1].close()

    def apply(self, entries: Sequence[Applied]) -> list[bytes]:
        """Applies entries in order, and returns one serialized `Result` for each. They share one
        transaction, except that an entry passed to `prepare` has its own."""
        results: list[bytes] = []
        if entries and self._prepared and self._prepared[0] == (entries[0].index, entries[0].term):
            (_, transaction), self._prepared = self._prepared, None
            results, entries = next(transaction), entries[1:]
        if entries:
            self.discard()
            next(transaction := self._transaction(entries))
            results += next(transaction)
        return results

    def _transaction(self, entries: Sequence[Applied]) -> Generator[list[bytes], None, None]:
        """Applies `entries`. Yields an empty list before the commit, and the results after it."""
        self.release()
        earlier, self.appended_to = self.appended_to, set()
        cluster_changes = self.cluster_changes
        try:
            with self._store.write() as writer:
                position = read_applied(writer)
                if (before := writer.fingerprint) != self.fingerprints[-1][1]:
                    self._workspace = None  # Something else has written to the store.
                results, fingerprints = [], []
                for entry in entries:
                    assert entry.index == position.index + 1, "entries apply without a gap"
                    history.note_entry(writer, position.term, entry.term, entry.index, entry.data)
                    results.append(self._apply_entry(writer, entry.data))
                    position.index, position.term = entry.index, entry.term
                    if entry.configuration:
                        position.configuration = entry.configuration
                    if entry is entries[-1]:
                        writer.put(APPLIED, position.SerializeToString())
                    fingerprints.append((entry.index, writer.fingerprint))
                appended_to, self.appended_to = self.appended_to, earlier
                rows, is_local = writer.changes(), cluster_changes == self.cluster_changes
                self._journal.note(position.index, rows)
                yield []
                self.release()
        except BaseException:
            self._writing.clear()
            self._workspace = None
            raise
        self.fingerprints.extend(fingerprints)
        self.appended_to |= appended_to
        if is_local and self.deltas is not None:
            all_of = [before, *[fingerprint for _, fingerprint in fingerprints]]
            self.deltas.append(Delta(entries[0].index, position.term, all_of, rows, appended_to))
        yield results

    def copy(self, delta: Delta) -> bool:
        """Stores the rows that the next entries changed on another member, without applying them.

        Returns False, and changes nothing, unless the fingerprints before and after match.
        """
        self.discard()
        self.release()
        self._workspace = None
        try:
            with self._store.write() as writer:
                before = read_applied(writer).index + 1, writer.fingerprint
                if before != (delta.first_index, delta.fingerprints[0]):
                    raise _OtherStateError
                writer.copy(delta.rows)
                position = read_applied(writer)
                found = position.index, position.term, writer.fingerprint
                if found != (delta.last_index, delta.last_term, delta.fingerprints[-1]):
                    raise _OtherStateError
                self._journal.note(position.index, delta.rows)
        except _OtherStateError:
            return False
        self.fingerprints.extend(enumerate(delta.fingerprints[1:], delta.first_index))
        self.appended_to |= delta.appended_to
        return True

    def start_at(self, index: int, term: int, configuration: bytes) -> None:
        """Gives an empty store the position at which the log begins."""
        with self._store.write() as writer:
            record = records.AppliedRecord(index=index, term=term, configuration=configuration)
            writer.put(APPLIED, record.SerializeToString())

    def install(self, checkpoint: Checkpoint) -> None:
        self.discard()
        self.release()
        self._journal.skip_to(checkpoint.index)
        self._store.install(checkpoint.index)
        self._writing.clear()
        self._reading.clear()
        self._workspace = None
        self.cluster_changes += 1
        self._open()

    def _apply_entry(self, writer: Writer, data: bytes) -> bytes:
        if not data:
            self.cluster_changes += 1
            return b""
        command = records.Command.FromString(data)
        if not command.HasField("write_group"):
            return self._apply_command(writer, command)
        parts = list(map(records.Command.FromString, command.write_group.parts))
        try:
            check_level(command, self._workspace_of(writer).hot.level)
        except HoldfastError as error:
            results = [failure_of(error).SerializeToString()] * len(parts)
        else:
            results = self._apply_parts(writer, parts)
        outcome = records.Result()
        outcome.group.parts.extend(results)
        return outcome.SerializeToString()

    def _apply_parts(self, writer: Writer, parts: list[records.Command]) -> list[bytes]:
        results: list[bytes] = []
        while len(results) < len(parts):
            workspace, alone = self._workspace_of(writer), 1
            shared = SharedParts(workspace)
            try:
                results += shared.apply(parts[len(results) :])
                self._note_appends(workspace.ledger, shared.change)
            except UndoneError as undone:
                self._workspace, alone = None, undone.count
            for part in parts[len(results) : len(results) + alone]:
                results.append(self._apply_command(writer, part))
        return results

    def _note_appends(self, ledger: Ledger, change: Change) -> None:
        self.appended_to |= change.appended_to
        while ledger.written_volumes:
            self.appended_to.add((ledger.written_volumes.popitem()[0], CHANGE_LOG))

    def _workspace_of(self, writer: Writer) -> Workspace:
        if self._workspace is None:
            self._workspace = Workspace(writer, self._writing)
        assert self._workspace.writer is writer, "a store keeps its writer"
        return self._workspace

    def _apply_command(self, writer: Writer, command: records.Command) -> bytes:
        name = command.WhichOneof("operation")
        # Stop on an unknown command rather than skip it. Feature levels normally prevent this.
        assert name is not None, "this build does not know a command that the cluster logged"
        if name == "write_files":
            return self._apply_once(self._workspace_of(writer), name, command)
        self._workspace = None
        self.cluster_changes += name not in _LOCAL
        return self._apply_once(Workspace(writer, self._writing), name, command)

    def _apply_once(self, workspace: Workspace, name: str, command: records.Command) -> bytes:
        """Applies a command, or returns the stored result if the command is a retry."""
        writer, ledger, sessions = workspace.writer, workspace.ledger, workspace.sessions
        session = recall(sessions, command)
        if isinstance(session, bytes):
            return session
        stored_counters = writer.get(tables.COUNTERS)
        counters = records.CountersRecord.FromString(stored_counters or b"")
        now_ms = command.stamped_at_ms
        if name != "rewind_time":
            now_ms = max(now_ms, counters.now_ms)
        change = Change(ledger, self._writing, now_ms, command.share_bytes, workspace.hot)
        is_charged = ledger.is_active and session is not None and command.tenant_number
        allowance = _allowance_of_caller(change, command) if is_charged else None
        result = self._run(change, ledger, name, command)
        data, created = result.SerializeToString(deterministic=True), 0
        if session is not None:
            kept = (data, 0) if allowance is None else _kept(change, allowance, result, data)
            created = 0 if kept is None else sessions.remember(command, session, now_ms, *kept)
        if writer.get(tables.COUNTERS) != stored_counters:
            counters = change.counters()
        counters.sessions += created - sessions.expire(counters.sessions + created, now_ms)
        counters.now_ms = now_ms
        counters.commands += 1
        writer.put(tables.COUNTERS, counters.SerializeToString())
        ledger.settle()
        self._note_appends(ledger, change)
        if name in _CENSUS_STEPS and change.rules().keeps_accounts:
            census.advance(writer)
        return data

    def _run(
        self, change: Change, ledger: Ledger, name: str, command: records.Command
    ) -> records.Result:
        try:
            if name != "bootstrap_cluster":
                check_level(command, change.hot.level)
            if is_audited := command.HasField("audit"):
                _find_audited_tenant(change, command)
            if is_propagated(change, name):
                with propagating(change, ledger):
                    result = _handle(change, ledger, name, command)
            else:
                result = _handle(change, ledger, name, command)
            if is_audited and change.is_audited:
                _record(change, command)
        except HoldfastError as error:
            result = failure_of(error)
        return result


def _handle(change: Change, ledger: Ledger, name: str, command: records.Command) -> records.Result:
    handler, arguments = OPERATIONS[name].handler, getattr(command, name)
    if ledger.is_active and is_held_to_limits(command):
        with within_limits(change, ledger, name):
            return handler(change, arguments)
    return handler(change, arguments)


def _allowance_of_caller(change: Change, command: records.Command) -> Allowance | None:
    try:
        return change.first_allowance(command.tenant_number)
    except NotFound:
        return None


def _kept(
    change: Change, allowance: Allowance, result: records.Result, data: bytes
) -> tuple[bytes, int] | None:
    """Returns the result to store for retries, and the bytes to charge the tenant for it.

    Returns None for a tenant that is over its quota. Such a tenant can only delete data, renew
    leases and lower its settings. These commands are safe to repeat, so they need no stored result.
    """
    if allowance.is_overdrawn():
        return None
    nbytes = change.charge_for(result, data)
    if nbytes > _LARGE_RESULT_BYTES and allowance.is_overdrawn(nbytes):
        result = failure_of(
            FailedPrecondition("the command was applied, but its result is not kept")
        )
        return result.SerializeToString(), charge_of(result)
    return data, nbytes


def _find_audited_tenant(change: Change, command: records.Command) -> None:
    """Fills in the tenant number of a command's audit record. It is called before and after the
    command, because the command may create or delete the tenant."""
    if command.audit.tenant and not command.audit.tenant_number:
        command.audit.tenant_number = change.tenant_number(command.audit.tenant) or 0


def _record(change: Change, command: records.Command) -> None:
    """Writes a command's audit record, if the cluster's feature level supports audit logs."""
    if change.rules().audits_commands:
        _find_audited_tenant(change, command)
        command.audit.outcome = "done"
        command.audit.detail = f"{change.audit_note} {command.audit.detail}".strip()
        logs = AuditLogs(change.writer, change.now_ms)
        logs.append(command.audit)
        logs.save()
