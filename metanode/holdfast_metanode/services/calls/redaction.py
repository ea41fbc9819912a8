"""Takes out of responses what the caller's access key may not see."""

from __future__ import annotations

from collections.abc import Sequence

from holdfast_kvstore.errors import ConditionFailed, QuotaExceeded
from holdfast_kvstore.objects.access import Action
from holdfast_kvstore.objects.names import shortened
from holdfast_kvstore.reasons import Reason, reason_of
from holdfast_metanode.commands.machine import StateMachine
from holdfast_metanode.state.access import Caller
from holdfast_metanode.state.namespace.catalog import volume_of_id
from holdfast_metanode.state.rights import VolumeRights
from holdfast_metanode.store.interface import Reader
from holdfast_proto import namespace_pb2 as ns

_Kind = ns.WriteOperation
_OWN_RESULTS = {_Kind.PUT, _Kind.CREATE, _Kind.SYMLINK, _Kind.COPY}
_OWN_RESULTS |= {_Kind.PUT_PART, _Kind.COPY_PART, _Kind.COMPLETE_UPLOAD}
"""These results need no redaction: they hold only what the caller sent or may read anyway."""
_TELLING_ERRORS = (ConditionFailed.code, QuotaExceeded.code)
_ON_PATHS = (Action.READ, Action.LIST, Action.CREATE, Action.WRITE)
_OF_WHOLE_VOLUME: tuple[str, ...] = (
    "used_bytes",
    "files",
    "upload_bytes",
    "quota_bytes",
    "quota_files",
)
_OF_WHOLE_VOLUME += ("snapshots", "revision", "revised_at_ms", "reencoding", "is_deleting")
_OF_WHOLE_VOLUME += ("expiry", "clones_made", "mounted_at_ms", "is_checkpoint")
_OF_WHOLE_VOLUME += ("last_used_at_ms", "has_unmerged_work")
_OF_WHOLE_VOLUME += ("undone", "base", "earlier_bases", "merged_state")


def redact_volume(caller: Caller, volume: ns.VolumeRecord) -> ns.VolumeRecord:
    """Redacts a volume's record in place for the caller's key, and adds the key's rights.

    Another site gets the whole record, which it caches and redacts for each of its keys.
    """
    volume.ClearField("merge")
    if caller.key is None or caller.site:
        return volume
    rights = caller.rights_in(volume.name)
    volume.is_key_confined = rights.reach() is not None
    if rights.is_for_folders:
        volume.hides_usage = True
        for name in _OF_WHOLE_VOLUME:
            volume.ClearField(name)  # type: ignore[arg-type]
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


def redact_listed(caller: Caller, volume: ns.VolumeRecord) -> ns.VolumeRecord:
    """As `redact_volume`, for an entry of a listing.

    A key for folders gets no snapshot's name or time. If it can delete, it gets the snapshots' ids,
    because the maintenance of its tables must keep the files to which their older versions refer.
    """
    if redact_volume(caller, volume).hides_usage and volume.snapshot:
        volume.snapshot, volume.created_at_ms, volume.position = str(volume.id), 0, 0
    return volume


def redact_error(
    reader: Reader, caller: Caller, volume_id: int, result: ns.OperationResult
) -> None:
    """Names a snapshot in an operation's error as `redact_listed` does."""
    volume = volume_of_id(reader, volume_id) if caller.key is not None else None
    if volume and volume.snapshot and caller.rights_in(volume.name).is_for_folders:
        named = f"{volume.name}@{volume.snapshot}"
        result.error.message = result.error.message.replace(named, f"{volume.name}@{volume.id}")


def require_snapshot_lister(caller: Caller, query: ns.VolumeQuery) -> None:
    """Raises PermissionDenied for a key for folders, unless `redact_listed` is meant for it."""
    rights = caller.rights_in(query.name)
    gets_ids = query.needs_only_ids and rights.prefixes(Action.DELETE_CURRENT)
    if rights.is_for_folders and not gets_ids:
        raise rights.refusal(f"list the snapshots of volume {shortened(query.name)}")


def redact_results(
    machine: StateMachine, caller: Caller, operations: Sequence[_Kind], reply: ns.BatchResults
) -> None:
    """Redacts the results of a write batch in place, for the caller's access key."""
    by_volume: dict[int, VolumeRights] = {}
    for operation, result in zip(operations, reply.results, strict=False):
        if result.HasField("error"):
            for volume_id in filter(None, (operation.volume, operation.source_volume)):
                redact_error(machine.current().reader, caller, volume_id, result)
        has_entry = operation.kind not in _OWN_RESULTS and result.HasField("entry")
        if not (has_entry or (result.HasField("error") and result.error.code in _TELLING_ERRORS)):
            continue
        if operation.volume not in by_volume:
            volume = volume_of_id(machine.current().reader, operation.volume)
            by_volume[operation.volume] = caller.rights_in(volume.name if volume else "")
        rights, inode = by_volume[operation.volume], result.entry.inode
        if result.error.code == QuotaExceeded.code:
            if rights.is_for_folders and operation.volume:
                result.error.message = (
                    "the volume or its tenant is at a quota or limit: ask its owner"
                )
            continue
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
