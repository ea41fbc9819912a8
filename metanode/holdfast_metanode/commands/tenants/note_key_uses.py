"""Stores when access keys were last used."""

from __future__ import annotations

from holdfast_metanode.commands.operation import declare
from holdfast_metanode.state import access, key_history, levels
from holdfast_metanode.state.change import Change
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2


@declare("note_key_uses", level=levels.RECOVERY)
def apply(change: Change, command: namespace_pb2.KeyUses) -> records.Result:
    """The use of a derived key is also one of its parent. A refused attempt is not a use."""
    for key_id, at_ms in sorted(command.used_at_ms.items()):
        key = access.find_access_key(change.reader, key_id)
        if key is None or 0 < key.info.expires_at_ms <= at_ms:
            continue
        key_history.note_use(change.writer, key.tenant_number, key_id, at_ms)
        if access.stored_access_key(change.reader, key.info.parent) is not None:
            key_history.note_use(change.writer, key.tenant_number, key.info.parent, at_ms)
    return records.Result()
