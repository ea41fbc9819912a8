"""Takes out of responses what the caller's access key may not see."""

from __future__ import annotations

from collections.abc import Sequence

from holdfast_kvstore.errors import ConditionFailed
from holdfast_kvstore.objects.access import Action
from holdfast_kvstore.objects.names import shortened
from holdfast_kvstore.reasons import Reason, reason_of
from holdfast_metanode.commands.machine import StateMachine
from holdfast_metanode.state.access import Caller
from holdfast_metanode.state.namespace.catalog import volume_of_id
from holdfast_metanode.state.rights import VolumeRights
from holdfast_proto import namespace_pb2 as ns

_Kind = ns.WriteOperation
_OWN_RESULTS = {_Kind.PUT, _Kind.CREATE, _Kind.SYMLINK, _Kind.COPY}
_OWN_RESULTS |= {_Kind.PUT_PART, _Kind.COPY_PART, _Kind.COMPLETE_UPLOAD}
"""These results need no redaction: they hold only what the caller sent or may read anyway."""
_ON_PATHS = (Action.READ, Action.LIST, Action.CREATE, Action.WRITE)


def redact_volume(caller: Caller, volume: ns.VolumeRecord) -> ns.VolumeRecord:
    """Redacts a volume's record in place for the caller's key, and adds the key's rights.

    Another site gets the whole record, which it caches and redacts for each of its keys.
    """
    volume.ClearField("merge")
    if caller.key is None or caller.site:
        return volume
    rights = caller.rights_in(volume.name)
    volume.is_key_confined = rights.reach() is not None
    del volume.permitted[:]
    for action in _ON_PATHS:
        volume.permitted.add(actions=[action], prefixes=rights.prefixes(action))
    if not caller.covers_volume(volume.origin.partition("@")[0]):
        volume.origin = ""
    rules = volume.settings.lifecycle
    for index in reversed(range(len(rules))):
        if not rights.allows_some(None, rules[index].prefix):
            del rules[index]
    return volume


def redact_results(
    machine: StateMachine, caller: Caller, operations: Sequence[_Kind], reply: ns.BatchResults
) -> None:
    """Redacts the results of a write batch in place, for the caller's access key."""
    by_volume: dict[int, VolumeRights] = {}
    for operation, result in zip(operations, reply.results, strict=False):
        has_entry = operation.kind not in _OWN_RESULTS and result.HasField("entry")
        if not (
            has_entry or (result.HasField("error") and result.error.code == ConditionFailed.code)
        ):
            continue
        if operation.volume not in by_volume:
            volume = volume_of_id(machine.current().reader, operation.volume)
            by_volume[operation.volume] = caller.rights_in(volume.name if volume else "")
        rights, inode = by_volume[operation.volume], result.entry.inode
        path = "" if operation.by_number else result.entry.path or operation.path
        if (inode.inline or inode.extents) and not rights.allows(Action.READ, path):
            inode.inline, inode.extents, inode.is_withheld = b"", b"", True
        if not rights.may_stat(path):
            _redact_attributes(operation, result)


def _redact_attributes(operation: ns.WriteOperation, result: ns.OperationResult) -> None:
    if not result.HasField("entry"):
        # Mask the ETag instead of removing it. The S3 gateway needs one to tell a changed object
        # from a missing one.
        if (
            result.error.details.get("etag")
            and reason_of(result.error.details) is not Reason.SOURCE_CHANGED
        ):
            result.error.details["etag"] = "*"
            result.error.message = f"{shortened(operation.path)} does not meet the condition"
        return
    inode = result.entry.inode
    shown = ns.Inode(kind=inode.kind, version=inode.version, delete_marker=inode.delete_marker)
    has_data = operation.inline or operation.pieces
    if has_data or operation.kind in (_Kind.TRUNCATE, _Kind.UPDATE):
        shown.size, shown.etag, shown.is_withheld = inode.size, inode.etag, inode.is_withheld
    inode.CopyFrom(shown)
    result.previous_etag = ""
