"""Records a merge's changes in the audit log, just before they become visible in the target."""

from __future__ import annotations

from collections.abc import Iterator

from holdfast_metanode.commands.files.batch import BatchAudit
from holdfast_metanode.commands.merges import staging
from holdfast_metanode.commands.merges.step import Step
from holdfast_metanode.state.namespace.rows import CHANGE
from holdfast_proto import namespace_pb2 as ns

_KINDS = {
    "put": ns.WriteOperation.COPY,
    "mkdir": ns.WriteOperation.MKDIR,
    "attributes": ns.WriteOperation.SET_ATTRIBUTES,
    "rename": ns.WriteOperation.RENAME,
    "delete": ns.WriteOperation.DELETE,
}


def audit_changes(step: Step) -> Iterator[None]:
    """Writes the audit records, and yields after each. A put counts as a copy from the source."""
    staged, source = step.progress.staged, step.source.volume
    is_audited = staged.audit or source.audit == "all"
    if not is_audited or step.is_refused or step.command.request.is_dry_run:
        return
    staging.check_quotas(step.writer, step.sides.target)
    audit = BatchAudit(step.batch, step.command.batch.caller)
    for _, value in step.plan.items(CHANGE):
        change = ns.ChangeRecord.FromString(value)
        operation = ns.WriteOperation(kind=_KINDS[change.kind], volume=staged.id, path=change.path)
        operation.source = change.source
        if is_copy := operation.kind == operation.COPY:
            operation.source_volume, operation.source = source.id, change.path
        result = ns.OperationResult(entry=ns.NamedInode(number=change.inode))
        audit.record(operation, result, is_copy=is_copy)
        audit.save()
        yield
