"""The replicated state machine: applies committed log entries identically on every member."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import dataclass

from holdfast_kvstore.errors import (
    FailedPrecondition,
    HoldfastError,
    NotFound,
    VersionSkew,
    to_wire,
)
from holdfast_metanode.commands.limited import is_held_to_limits, keeps_accounts, within_limits
from holdfast_metanode.commands.registry import OPERATIONS, check_level
from holdfast_metanode.state import levels, tables
from holdfast_metanode.state.accounting import census
from holdfast_metanode.state.accounting.ledger import Ledger
from holdfast_metanode.state.accounting.limits import Allowance
from holdfast_metanode.state.audit.logs import AuditLogs
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.sessions import Sessions, charge_of
from holdfast_metanode.state.view import MapCache, StateView
from holdfast_metanode.store.applied import APPLIED, read_applied
from holdfast_metanode.store.interface import Checkpoint, Store, Writer
from holdfast_proto import command_pb2 as records

CHANGE_LOG = -1
"""Stands for a volume's change log where the number of a partition is expected."""
_LOCAL = (
    "write_files",
    "write_group",
    "append_audit",
    "change_audit",
    "merge_segments",
    "note_key_uses",
    "publish_events",
)
"""Operations that change nothing which clients or data nodes watch."""
_CENSUS_STEPS = ("raise_level", "collect_garbage")
_LARGE_RESULT_BYTES = 256 << 10
_FINGERPRINTS_KEPT = 16_384


@dataclass(frozen=True, slots=True)
class Applied:
    """One committed entry, for `StateMachine.apply`."""

    index: int
    term: int
    data: bytes
    """A serialised `Command`, or empty for an entry that only moves the position."""
    configuration: bytes = b""
    """The encoded configuration in force from here on, for a membership change."""


class StateMachine:
    """Applies commands to a store.

    Deterministic: what it does depends on the store and the entries alone. An error of an
    operation is its result; anything else that is raised is a fault, undoes the transaction and
    must stop the member, because its state would leave the others'.
    """

    def __init__(self, store: Store) -> None:
        self._store = store
        self._writing = MapCache()
        self._reading = MapCache()
        self.cluster_changes = 0
        """Counts the entries applied by this object, except those on files and audit records."""
        self.appended_to: set[tuple[int, int]] = set()
        """The partitions that have got records, and (id, CHANGE_LOG) for each volume whose record
        was written. The caller of `apply` takes them out."""
        self.fingerprints: deque[tuple[int, int]] = deque(maxlen=_FINGERPRINTS_KEPT)
        """The index of each recent entry, and the store's fingerprint after it. Never empty."""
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

    @contextmanager
    def view(self) -> Iterator[StateView]:
        """Typed reads of the last commit. For one thread (the services')."""
        with self._store.read() as reader:
            yield StateView(reader, self._reading)

    def applied(self) -> records.AppliedRecord:
        """Position in the Raft log of the last commit."""
        with self._store.read() as reader:
            return read_applied(reader)

    # ------------------------------------------------------------------------ writes

    def apply(self, entries: Sequence[Applied]) -> list[bytes]:
        """Applies entries in order in one transaction; one serialised `Result` an entry."""
        if not entries:
            return []
        try:
            with self._store.write() as writer:
                position = read_applied(writer)
                results, fingerprints = [], []
                for entry in entries:
                    assert entry.index == position.index + 1, "entries apply without a gap"
                    command = records.Command.FromString(entry.data)
                    if command.HasField("write_group"):
                        results.append(self._apply_group(writer, command.write_group))
                    else:
                        results.append(self._apply_one(writer, command) if entry.data else b"")
                    self.cluster_changes += command.WhichOneof("operation") not in _LOCAL
                    position.index, position.term = entry.index, entry.term
                    if entry.configuration:
                        position.configuration = entry.configuration
                    fingerprints.append((entry.index, writer.fingerprint))
                writer.put(APPLIED, position.SerializeToString())
            self.fingerprints.extend(fingerprints)
            return results
        except BaseException:
            self._writing.clear()
            raise

    def start_at(self, index: int, term: int, configuration: bytes) -> None:
        """Gives an empty store the position at which the log begins."""
        with self._store.write() as writer:
            record = records.AppliedRecord(index=index, term=term, configuration=configuration)
            writer.put(APPLIED, record.SerializeToString())

    def install(self, checkpoint: Checkpoint) -> None:
        """Replaces the state by a staged checkpoint."""
        self._store.install(checkpoint.index)
        self._writing.clear()
        self._reading.clear()
        self._open()

    def _apply_group(self, writer: Writer, group: records.WriteGroup) -> bytes:
        parts = [self._apply_one(writer, records.Command.FromString(it)) for it in group.parts]
        return records.Result(group=records.WriteGroup(parts=parts)).SerializeToString()

    def _apply_one(self, writer: Writer, command: records.Command) -> bytes:
        counters = records.CountersRecord.FromString(writer.get(tables.COUNTERS) or b"")
        now_ms = max(command.stamped_at_ms, counters.now_ms)
        if command.HasField("rewind_time"):
            now_ms = command.stamped_at_ms
        ledger = Ledger(writer)
        change = Change(ledger, self._writing, now_ms, command.share_bytes)
        sessions = Sessions(ledger, now_ms)
        try:
            if command.client_id:
                recalled = sessions.recall(command.client_id, command.sequence)
                if recalled is not None:
                    return recalled
        except HoldfastError as error:
            return _failure(error).SerializeToString()
        is_charged = ledger.is_active and command.client_id and command.tenant_number
        allowance = _allowance_of_caller(change, command) if is_charged else None
        result = self._run(change, ledger, command)
        data, created = result.SerializeToString(deterministic=True), 0
        if allowance is not None:
            created = _remember_for_tenant(sessions, command, allowance, result, data)
        elif command.client_id:
            created = sessions.remember(command.client_id, command.sequence, data)
        counters = change.counters()
        gone = sessions.expire(counters.sessions + created)
        counters.sessions += created - gone
        counters.now_ms = now_ms
        counters.commands += 1
        change.put_counters(counters)
        ledger.settle()
        self.appended_to.update((volume, CHANGE_LOG) for volume in ledger.written_volumes)
        if command.WhichOneof("operation") in _CENSUS_STEPS and keeps_accounts(change):
            census.advance(writer)
        return data

    def _run(self, change: Change, ledger: Ledger, command: records.Command) -> records.Result:
        name = command.WhichOneof("operation")
        # A member too old for a command must stop, not skip it; levels keep that from happening.
        assert name is not None, "this build does not know a command that the cluster logged"
        try:
            if name != "bootstrap_cluster":
                check_level(command, change.cluster().level)
            _find_audited_tenant(change, command)
            is_limited = ledger.is_active and is_held_to_limits(command)
            with within_limits(change, ledger, name) if is_limited else nullcontext():
                result = OPERATIONS[name].handler(change, getattr(command, name))
            self.appended_to |= change.appended_to
            if command.HasField("audit") and change.is_audited:
                _record(change, command)
        except HoldfastError as error:
            result = _failure(error)
        return result


def _allowance_of_caller(change: Change, command: records.Command) -> Allowance | None:
    with suppress(NotFound):
        return change.allowance(command.tenant_number)
    return None


def _remember_for_tenant(
    sessions: Sessions,
    command: records.Command,
    allowance: Allowance,
    result: records.Result,
    data: bytes,
) -> int:
    """Results are charged too. An overdrawn tenant can only delete, renew and lower its settings,
    which is safe to repeat, so its results are not kept."""
    if allowance.is_overdrawn():
        return 0
    nbytes = charge_of(result)
    if nbytes > _LARGE_RESULT_BYTES and allowance.is_overdrawn(nbytes):
        result = _failure(FailedPrecondition("the command was applied, but its result is not kept"))
        data, nbytes = result.SerializeToString(), charge_of(result)
    return sessions.remember(
        command.client_id, command.sequence, data, command.tenant_number, nbytes
    )


def _find_audited_tenant(change: Change, command: records.Command) -> None:
    """An operator names a tenant, which may exist only before the command or only after it."""
    if command.audit.tenant and not command.audit.tenant_number:
        command.audit.tenant_number = change.tenant_number(command.audit.tenant) or 0


def _record(change: Change, command: records.Command) -> None:
    """Below the level of audit records, members of an older release would not store the same."""
    if change.cluster().level >= levels.VOLUMES:
        _find_audited_tenant(change, command)
        command.audit.outcome = "done"
        command.audit.detail = f"{change.audit_note} {command.audit.detail}".strip()
        logs = AuditLogs(change.writer, change.now_ms)
        logs.append(command.audit)
        logs.save()


def _failure(error: HoldfastError) -> records.Result:
    code, message, details = to_wire(error)
    return records.Result(failure=records.Failure(code=code, message=message, details=details))
