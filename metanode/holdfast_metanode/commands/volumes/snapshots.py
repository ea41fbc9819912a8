"""Takes snapshots of volumes, clones them and rolls them back, each in constant time."""

from __future__ import annotations

from holdfast_kvstore.errors import AlreadyExists, ConditionFailed, QuotaExceeded
from holdfast_kvstore.objects.access import Action
from holdfast_kvstore.objects.limits import RESERVED_LAYERS, SNAPSHOTS_MAX
from holdfast_kvstore.objects.names import check_volume_name
from holdfast_metanode.commands.operation import declare
from holdfast_metanode.commands.sites.policies import enforce
from holdfast_metanode.commands.volumes import checkpoints
from holdfast_metanode.commands.volumes.expiry import expiry_of, set_expiry
from holdfast_metanode.commands.volumes.recalls import require_unleased
from holdfast_metanode.commands.volumes.reencode import inherit_change
from holdfast_metanode.commands.volumes.requests import (
    draft_volume,
    managed_volume,
    require_history_right,
    store_volume,
)
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.namespace import bases, catalog, layers
from holdfast_metanode.state.namespace.change_log import ChangeLog
from holdfast_metanode.state.namespace.editor import queue_orphans
from holdfast_metanode.state.namespace.layer_index import index_beneath
from holdfast_metanode.state.namespace.rows import DELEGATION
from holdfast_metanode.state.sites.diverged import check_may_spread
from holdfast_metanode.state.sites.gate import check_served
from holdfast_metanode.state.sites.residency import own_rules
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns

_INDEXED_AT_ONCE = 128
"""The most rows that the snapshot command indexes itself. Garbage collection does the rest."""
_CHECKPOINT_LAYERS = 256
"""The part of `RESERVED_LAYERS` that checkpoints may use."""
_QUOTA_MAX = 2**63 - 1


@declare("snapshot_volume")
def snapshot_volume(change: Change, command: records.VolumeCommand) -> records.Result:
    """Takes a read-only snapshot of a volume, in constant time.

    The snapshot notes the position of the volume's change log.
    """
    caller = change.caller_of(command.principal)
    name, writer = command.request.target, change.writer
    is_checkpoint = checkpoints.only_checkpoints(change, caller, command.request.name)
    volume = managed_volume(change, command, for_checkpoint=is_checkpoint)
    check_volume_name("snapshot", name)
    if catalog.find_volume(writer, volume.tenant_number, f"{volume.name}@{name}"):
        raise AlreadyExists(f"volume {volume.name!r} already has a snapshot {name!r}")
    if is_checkpoint:
        checkpoints.check_new_checkpoint(change, caller, volume, name)
    if volume.snapshots >= SNAPSHOTS_MAX:
        raise QuotaExceeded(
            f"volume {volume.name!r} has {SNAPSHOTS_MAX} snapshots, which is the limit: delete one"
        )
    require_unleased(change, volume, [DELEGATION])
    reserve = _CHECKPOINT_LAYERS if is_checkpoint else RESERVED_LAYERS
    layer = layers.freeze(writer, volume, reserve)
    layers.add_reference(writer, layer, 1)
    index_beneath(writer, volume.layer, volume.tenant_number, _INDEXED_AT_ONCE)
    snapshot = ns.VolumeRecord(
        id=layers.next_id(writer),
        tenant_number=volume.tenant_number,
        name=volume.name,
        snapshot=name,
        redundancy=volume.redundancy,
        spaces=volume.spaces,
        created_at_ms=change.now_ms,
        layer=layer,
        inode_last=volume.inode_last,
        used_bytes=volume.used_bytes,
        files=volume.files,
        position=volume.position,
        versioning=volume.versioning,
        undone=volume.undone,
        is_checkpoint=is_checkpoint,
    )
    if change.hot.rules.has_site_identities:
        snapshot.revision = volume.revision = volume.revision + 1
    catalog.add_volume(writer, snapshot)
    volume.snapshots += 1
    catalog.put_volume(writer, volume)
    return records.Result(volume=snapshot)


@declare("clone_volume")
def clone_volume(change: Change, command: records.VolumeCommand) -> records.Result:
    """Creates a writable copy of a volume or snapshot, in constant time.

    The caller must be allowed to read all of the source, and to manage the clone.
    """
    caller, request, writer = change.caller_of(command.principal), command.request, change.writer
    caller.require_volume(request.name, Action.READ)
    source = catalog.get_volume(writer, caller.tenant_number, request.name, request.id)
    check_served(writer, source, change.now_ms)
    check_may_spread(writer, source)
    live = catalog.find_volume(writer, caller.tenant_number, source.name)
    clone = draft_volume(change, caller, request.target, request, live)
    expiry = expiry_of(change, caller, clone.name, request)
    _limit_growth(clone, source, request)
    require_unleased(change, source, [DELEGATION])
    usage = catalog.usage_of(writer, caller.tenant_number)
    catalog.check_quotas(clone, usage, source.used_bytes, source.files)
    frozen = layers.freeze(writer, source, reserve=0)
    catalog.put_volume(writer, source)
    clone.origin, clone.redundancy = request.name, source.redundancy
    clone.spaces.extend(source.spaces)
    clone.inode_last, clone.versioning = source.inode_last, source.versioning
    clone.used_bytes, clone.files = source.used_bytes, source.files
    clone.residency.extend(own_rules(writer, source))
    if live is not None and change.hot.rules.supports_merges:
        clone.origin_id, clone.origin_inode_last = live.id, source.inode_last
        bases.set_base(writer, clone, frozen)
    set_expiry(clone, expiry)
    store_volume(change, clone, frozen)
    if live is not None and live.origin_id and change.hot.rules.expires_clones:
        origin = live if source.snapshot else source
        origin.clones_made += 1
        catalog.put_volume(writer, origin)
    if change.hot.rules.reserves_layers:
        layers.mark_branch(writer, clone.layer)
    queue_orphans(writer, clone)
    inherit_change(writer, live or source, clone)
    enforce(change, clone)
    return records.Result(volume=catalog.volume_of_id(writer, clone.id))


def _limit_growth(
    clone: ns.VolumeRecord, source: ns.VolumeRecord, request: ns.VolumeRequest
) -> None:
    """Lowers the clone's quotas to its first size plus what it may add."""
    for field, used, added in (
        ("quota_bytes", source.used_bytes, request.added_bytes),
        ("quota_files", source.files, request.added_files),
    ):
        if added:
            setattr(clone, field, min(used + added, getattr(clone, field) or _QUOTA_MAX))


@declare("rollback_volume")
def rollback_volume(change: Change, command: records.VolumeCommand) -> records.Result:
    """Returns a volume to the content of one of its snapshots, in constant time.

    All snapshots are kept, even later ones. The change log is kept, and gets a `rollback` entry.
    """
    caller = change.caller_of(command.principal)
    name, writer = command.request.target, change.writer
    needs_checkpoint = checkpoints.only_checkpoints(change, caller, command.request.name)
    volume = managed_volume(change, command, for_checkpoint=needs_checkpoint)
    require_history_right(caller, volume.name, "roll a volume back")
    snapshot = catalog.get_volume(writer, volume.tenant_number, f"{volume.name}@{name}")
    if needs_checkpoint:
        checkpoints.require_checkpoint(caller, snapshot, "roll back to")
    require_unleased(change, volume)
    if command.request.HasField("if_position") and command.request.if_position != volume.position:
        raise ConditionFailed(f"volume {volume.name!r} was not rolled back, because it has changed")
    usage = catalog.usage_of(writer, volume.tenant_number)
    nbytes, files = snapshot.used_bytes - volume.used_bytes, snapshot.files - volume.files
    catalog.charge(volume, usage, nbytes, files)
    layers.add_reference(writer, volume.layer, -1)
    volume.layer = layers.create_layer(writer, snapshot.layer)
    if volume.origin_id and change.hot.rules.reserves_layers:
        layers.mark_branch(writer, volume.layer)  # The snapshot's layer may be the origin's.
    if change.hot.rules.notes_restores:
        volume.rolled_back_at_ms = change.now_ms
    queue_orphans(writer, volume)
    if change.hot.rules.settles_merges:
        bases.note_rollback(volume, snapshot)
    ChangeLog(writer, volume, change.now_ms).append("rollback", source=name)
    if change.hot.rules.tracks_inodes:
        volume.rolled_back_position = volume.position
    catalog.put_volume(writer, volume)
    catalog.put_usage(writer, volume.tenant_number, usage)
    return records.Result(volume=volume)
