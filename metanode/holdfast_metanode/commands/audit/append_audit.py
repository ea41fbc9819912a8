"""Stores the audit records that belong to no change: reads and refusals."""

from __future__ import annotations

from holdfast_kvstore.errors import QuotaExceeded
from holdfast_kvstore.security.audit import Category
from holdfast_metanode.commands.operation import declare
from holdfast_metanode.state import levels
from holdfast_metanode.state.audit.bounds import Bounds
from holdfast_metanode.state.audit.logs import AuditLogs, log_id
from holdfast_metanode.state.change import Change
from holdfast_proto import audit_pb2 as audit
from holdfast_proto import command_pb2 as records

_REFUSALS_BACKLOG_FACTOR = 4
"""Refusals cannot be slowed down, so they get more room while they wait for the archive."""


@declare("append_audit", level=levels.VOLUMES)
def apply(change: Change, operation: records.AppendAudit) -> records.Result:
    """The leader's maintenance step also drops expired records. Raises Busy for reads."""
    logs, bounds = AuditLogs(change.writer, change.now_ms), Bounds.of(change.reader)
    if bounds and operation.records and not (first := operation.records[0]).count:
        head = logs.head(log_id(first.tenant_number, first.category))
        bounds.check_backlog(change.reader, head, first.actor)
    if operation.HasField("is_store_full"):
        logs.state.is_store_full = operation.is_store_full
        logs.expire()
    for record in operation.records:
        head = logs.head(log_id(record.tenant_number, record.category))
        if bounds and record.count and not _has_room(change, bounds, head, record):
            head.omitted += record.count
        else:
            logs.append(record)
    logs.save()
    return records.Result()


def _has_room(
    change: Change, bounds: Bounds, head: audit.AuditLogHead, record: audit.AuditRecord
) -> bool:
    if record.category == Category.OPERATOR:
        return True
    try:
        bounds.check_share(change.reader, head, record.actor)
    except QuotaExceeded:
        return False
    return head.used_bytes < _REFUSALS_BACKLOG_FACTOR * bounds.backlog_bytes
