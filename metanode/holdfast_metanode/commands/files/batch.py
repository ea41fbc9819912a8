"""Applies a batch of file operations in order. Each one succeeds or fails on its own."""

from __future__ import annotations

import importlib
import pkgutil
import struct
from collections.abc import Callable, Sequence
from functools import partial

import structlog

from holdfast_kvstore.cluster.sites import not_now
from holdfast_kvstore.errors import HoldfastError, Internal, InvalidArgument, NotFound, to_wire
from holdfast_kvstore.namespace.operations import Link, Operation, Rename, Source, Target
from holdfast_kvstore.namespace.translation import copy_paths_back, translate
from holdfast_kvstore.objects.access import Action
from holdfast_kvstore.objects.names import encode_literal
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.security.audit import Category
from holdfast_metanode.commands import files
from holdfast_metanode.commands.files import permissions
from holdfast_metanode.commands.files.context import FILE_OPERATIONS, Batch, FileOperation
from holdfast_metanode.commands.files.lease_gate import SubtreeLeaseGate
from holdfast_metanode.commands.files.open_volumes import OpenVolumes
from holdfast_metanode.commands.files.sharing import SharingGate
from holdfast_metanode.commands.operation import declare
from holdfast_metanode.state.audit.bounds import Bounds
from holdfast_metanode.state.audit.files import append_records, audit_level, file_record
from holdfast_metanode.state.audit.logs import AuditLogs, log_id
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.namespace.addressing import check_not_reset, present_path
from holdfast_metanode.state.streams import topics
from holdfast_proto import audit_pb2 as audit
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns

_LOG = structlog.get_logger("state")
_WORK_MAX = 10_000
"""The most rows that one batch may touch, so that it does not stall Raft. At this limit the batch
ends, and the client resends the remaining operations."""
BUGS = (ArithmeticError, AssertionError, LookupError, TypeError, ValueError, struct.error)
"""Exceptions that signal a bug. If uncaught, they would let a tenant crash every member."""

# Importing a module of this package declares its operations.
for _module in pkgutil.iter_modules(files.__path__):
    importlib.import_module(f"{files.__name__}.{_module.name}")
_APPEND_RECORDS = ns.WriteOperation.APPEND_RECORDS
_WORK_PER_RECORD = 4
_WORK_THAT_ENDS_A_BATCH = 1 << 30
"""When the audit backlog is full, this is added to a batch's work to exceed `_WORK_MAX` and end the
batch. The client resends the remaining operations, which then wait until the backlog shrinks."""


@declare("write_files")
def apply(change: Change, command: records.WriteFiles) -> records.Result:
    """Applies a batch. Raises NotFound (no such tenant) or Unauthenticated (invalid key)."""
    change.hot.tenant(command.principal.tenant_number)
    try:
        with (savepoint := change.writer.savepoint()):
            volumes = OpenVolumes(change.writer)
            outcome = apply_all(batch := Batch(change, command, volumes), command)
            volumes.save()
            if batch.has_overdrawn_by_removing:
                savepoint.undo()
                volumes = OpenVolumes(change.writer)
                outcome = apply_all(Batch(change, command, volumes, may_remove=False), command)
                volumes.save()
            return outcome
    except BUGS:
        raise undone_bug("a batch of file operations") from None


def undone_bug(what: str) -> Internal:
    """Logs the exception that is being handled, and returns the error for the caller."""
    _LOG.exception(f"{what} failed unexpectedly and was undone")
    return Internal(
        "internal error in the metadata node; nothing was changed: see its log, and report the bug"
    )


def apply_all(batch: Batch, command: records.WriteFiles) -> records.Result:
    """Applies the operations. The caller saves the batch's open volumes."""
    outcome = records.Result()
    reply, messages = outcome.batch, command.operations
    reply.grace_ms = command.grace_ms
    results, change, audit = reply.results, batch.change, None
    gate = SharingGate(batch) if change.hot.is_site else None
    rules = change.hot.rules
    leases = SubtreeLeaseGate(batch) if rules.grants_subtree_leases else None
    change.is_result_plain = gate is None
    for done, message in enumerate(messages):
        if done and batch.work > _WORK_MAX:
            break
        result, kind = results.add(), message.kind
        try:
            declared = FILE_OPERATIONS.get(kind)
            if declared is None or not rules.knows(kind):
                raise InvalidArgument(f"file operation {kind} is not known")
            operation = translate(message, declared.read)
            arguments = batch, gate, leases, declared, operation, message, result
            if not (rules.tracks_inodes and message.HasField("lineage")):
                is_applied = _apply_one(*arguments)
            else:
                attempt = partial(_apply_one, *arguments)
                is_applied = _apply_by_inode(batch, operation, message.lineage, attempt)
            if not is_applied:
                continue
        except HoldfastError as error:
            if gate is not None:
                gate.note_failure(message.volume, error)
            set_error(result, error)
            change.is_result_plain = False
        else:
            if kind == _APPEND_RECORDS and result.appended:
                change.is_result_plain = False
            if batch.is_audited and declared.is_audited:
                audit = audit or BatchAudit(batch, command.caller)
                copy_paths_back(operation, message)
                audit.record(message, result, is_copy=declared.source_needs == (Action.READ,))
    if leases is not None:
        leases.save()
    if (gate is not None and gate.held_back) or (leases is not None and leases.held_back):
        # Fail the operations that were not tried, too. Otherwise the client would resend them at
        # once, and they could overtake the blocked ones.
        while len(results) < len(messages):
            set_error(results.add(), not_now("the batch was too much work"))
    if audit is not None:
        audit.save()
    return outcome


def _apply_one(
    batch: Batch,
    gate: SharingGate | None,
    leases: SubtreeLeaseGate | None,
    declared: FileOperation,
    operation: Operation,
    message: ns.WriteOperation,
    result: ns.OperationResult,
) -> bool:
    """Checks and applies one operation. Returns False if it did not run the handler, because the
    operation is a repeat or the sharing gate has answered it."""
    if not _admit(batch, gate, declared, operation, result):
        return False
    if leases is None:
        _run(batch, declared, operation, result)
    elif not message.HasField("deferred"):
        leases.before(operation, bool(declared.needs))
        _run(batch, declared, operation, result)
        leases.after(operation)
    else:
        run = partial(_run, batch, declared, operation, result)
        return leases.apply_deferred(operation, message.deferred, result, run)
    return True


def _apply_by_inode(
    batch: Batch, operation: Operation, lineage: ns.Lineage, attempt: Callable[[], bool]
) -> bool:
    """Tries the operation at the caller's paths and, if they are stale, at the current ones."""
    check_not_reset(batch.editor(operation.target.volume).volume, lineage)
    try:
        return attempt()
    except NotFound as error:
        if error.reason is not Reason.STALE or not _follow_moves(batch, operation, lineage):
            raise
    return attempt()


def _follow_moves(batch: Batch, operation: Operation, lineage: ns.Lineage) -> bool:
    """Updates an operation's paths to where its inodes are now. Returns whether any changed."""
    target, has_moved = operation.target, False
    tree, rights = batch.editor(target.volume).tree, permissions.rights_of(batch, target.volume)
    parts: list[tuple[Target | Source, Sequence[int], bool]] = [
        (target, lineage.directories, not target.parent)
    ]
    if isinstance(operation, Link | Rename):
        parts.append((operation.source, lineage.source_directories, not operation.source.parent))
    for part, directories, is_of_inode in parts:
        path = present_path(tree, rights, part.path, directories, part.inode * is_of_inode)
        has_moved |= path != part.path
        part.path = path
    return has_moved


def _admit(
    batch: Batch,
    gate: SharingGate | None,
    declared: FileOperation,
    operation: Operation,
    result: ns.OperationResult,
) -> bool:
    """Checks quotas and permissions. Returns False if the sharing gate has already answered."""
    if declared.grows and not (declared.checks_room and batch.change.hot.rules.charges_groups):
        batch.check_room()
    else:
        batch.check_margin(operation)
    if declared.needs and batch.caller.key is not None:
        permissions.check_paths(batch, declared, operation)
    if gate is not None:
        if gate.allocate_at_former_home(operation, result):
            return False
        gate.check(operation)
    return True


def _run(
    batch: Batch, declared: FileOperation, operation: Operation, result: ns.OperationResult
) -> None:
    target, context = operation.target, operation.context
    key = batch.caller.key if declared.needs else None
    if context.session:
        batch.locks(target.volume).session(context.session)
    if target.parent and declared.needs:
        tree = batch.editor(target.volume).tree
        tree.check_parent(encode_literal(target.path), target.parent)
    if key is not None and key.scope.rules:
        permissions.check_effects(batch, declared, operation)
    batch.origin, batch.hops = context.origin, context.hops
    declared.handler(batch, operation, result)


def set_error(result: ns.OperationResult, error: HoldfastError) -> None:
    """Replaces the content of `result` with `error`."""
    code, message, details = to_wire(error)
    result.Clear()
    result.error.CopyFrom(ns.OperationError(code=code, message=message, details=details))


class BatchAudit:
    """Records the changes of a batch in the audit log, within the batch's own command.

    It is created only if the batch uses an audited volume or topic. Call `save` at the end.
    """

    def __init__(self, batch: Batch, caller: audit.AuditRecord) -> None:
        self._batch = batch
        self._caller = caller
        self._logs = AuditLogs(batch.writer, batch.now_ms)
        self._bounds = Bounds.of(batch.writer)

    def record(
        self, operation: ns.WriteOperation, result: ns.OperationResult, *, is_copy: bool
    ) -> None:
        """Records an operation that succeeded. A copy is also a read of its source volume."""
        batch = self._batch
        if operation.kind == _APPEND_RECORDS:
            topic = topics.find_topic(batch.writer, batch.caller.tenant_number, operation.path)
            if topic is not None and topic.audit:
                for record in append_records(self._caller, operation, result):
                    self._append(record, Category.WRITE)
            return
        volume = batch.editor(operation.volume).volume
        record = file_record(self._caller, volume, operation, result)
        source = None
        if is_copy and operation.source_volume not in (0, volume.id):
            source = batch.tree(operation.source_volume).volume
            record.detail = f"source_volume={catalog.full_name(source)} {record.detail}".strip()
        if volume.audit:
            self._append(record, Category.WRITE)
        if source is not None and audit_level(batch.writer, source) == "all":
            record.volume, record.detail = catalog.full_name(source), f"to_volume={volume.name}"
            record.path, record.source, record.target = record.source, "", record.path
            self._append(record, Category.READ)

    def save(self) -> None:
        self._logs.save()

    def _append(self, record: audit.AuditRecord, category: Category) -> None:
        record.tenant_number, record.category = self._batch.caller.tenant_number, category
        self._logs.append(record)
        self._batch.other_work += _WORK_PER_RECORD
        head = self._logs.head(log_id(record.tenant_number, category))
        if self._bounds and self._bounds.is_backlog_full(self._batch.writer, head, record.actor):
            self._batch.other_work += _WORK_THAT_ENDS_A_BATCH
