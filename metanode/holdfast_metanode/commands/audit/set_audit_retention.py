"""Changes for how long, and up to what size, audit records are kept."""

from __future__ import annotations

from holdfast_kvstore.checks import check_integer
from holdfast_metanode.commands.operation import declare
from holdfast_metanode.state import levels
from holdfast_metanode.state.audit.logs import AuditLogs
from holdfast_metanode.state.change import Change
from holdfast_proto import audit_pb2 as audit
from holdfast_proto import command_pb2 as records

_RANGES = {
    # At least a day, so that the record of this change outlives what the change deletes.
    "max_age_s": (86_400, 100 * 365 * 86_400),
    "max_log_bytes": (64 << 10, 1 << 40),
    "max_total_bytes": (1 << 20, 1 << 40),
    "max_archive_bytes": (1 << 20, 1 << 50),
}


def _level(request: audit.AuditRetentionRequest) -> int:
    return levels.RECOVERY if request.HasField("max_archive_bytes") else levels.VOLUMES


@declare("set_audit_retention", level=_level)
def apply(change: Change, request: audit.AuditRetentionRequest) -> records.Result:
    """Raises InvalidArgument. A log that is now too large shrinks as it gets new records."""
    logs = AuditLogs(change.writer, change.now_ms)
    for field, value in request.ListFields():
        if field.name in _RANGES:
            if (field.name, value) != ("max_archive_bytes", 0):
                check_integer(field.name, value, *_RANGES[field.name])
            setattr(logs.state.retention, field.name, value)
    logs.save()
    return records.Result(audit_retention=logs.state.retention)
