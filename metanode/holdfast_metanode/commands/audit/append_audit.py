"""Stores the audit records that belong to no change: reads and refusals."""

from __future__ import annotations

from holdfast_metanode.commands.operation import declare
from holdfast_metanode.state import levels
from holdfast_metanode.state.audit.logs import AuditLogs
from holdfast_metanode.state.change import Change
from holdfast_proto import command_pb2 as records


@declare("append_audit", level=levels.VOLUMES)
def apply(change: Change, operation: records.AppendAudit) -> records.Result:
    """The leader's maintenance step also drops expired records."""
    logs = AuditLogs(change.writer, change.now_ms)
    if operation.HasField("is_store_full"):
        logs.state.is_store_full = operation.is_store_full
        logs.expire()
    for record in operation.records:
        logs.append(record)
    logs.save()
    return records.Result()
