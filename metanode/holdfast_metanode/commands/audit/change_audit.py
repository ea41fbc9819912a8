"""Changes the audit logs' archive and settings."""

from __future__ import annotations

from holdfast_metanode.commands.operation import declare
from holdfast_metanode.state import levels
from holdfast_metanode.state.change import Change
from holdfast_proto import audit_pb2
from holdfast_proto import command_pb2 as records


@declare("change_audit", level=levels.RECOVERY)
def apply(change: Change, command: audit_pb2.AuditCommand) -> records.Result:
    """The command has no fields yet."""
    return records.Result()
