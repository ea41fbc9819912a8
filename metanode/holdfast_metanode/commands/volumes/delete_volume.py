"""Deletes a volume or a snapshot. Garbage collection then removes its rows and data."""

from __future__ import annotations

from holdfast_kvstore.errors import ConditionFailed, NotEmpty
from holdfast_kvstore.namespace.tree import ROOT, Tree
from holdfast_kvstore.objects.access import Action
from holdfast_metanode.commands.operation import declare
from holdfast_metanode.commands.sites.purges import keep_rules
from holdfast_metanode.commands.sites.sharing import end_for_deletion
from holdfast_metanode.commands.volumes.checkpoints import only_checkpoints, require_checkpoint
from holdfast_metanode.commands.volumes.expiry import check_grounds
from holdfast_metanode.commands.volumes.pools import remove_unused_pools
from holdfast_metanode.commands.volumes.recalls import require_unleased
from holdfast_metanode.commands.volumes.requests import is_bound, require_history_right
from holdfast_metanode.state import key_history, tables, triggers
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.namespace import bases, catalog, layers
from holdfast_metanode.state.namespace.diff_reads import state_name
from holdfast_metanode.state.namespace.rows import DELEGATION, Rows
from holdfast_metanode.state.namespace.staged_merges import drop_merge
from holdfast_metanode.state.sites import diverged
from holdfast_metanode.state.sites.gate import require_exclusive
from holdfast_metanode.store.interface import Writer
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns


@declare("delete_volume")
def apply(change: Change, command: records.VolumeCommand) -> records.Result:
    """Deletes a volume, but not its clones. If it has files or snapshots, `force` is needed."""
    caller, request, writer = change.caller_of(command.principal), command.request, change.writer
    needs_checkpoint = "@" in request.name and only_checkpoints(change, caller, request.name)
    caller.require_volume(request.name, None if needs_checkpoint else Action.MANAGE)
    require_history_right(caller, request.name, "delete a volume or snapshot")
    tenant_number = caller.tenant_number
    volume = catalog.get_volume(writer, tenant_number, request.name)
    if needs_checkpoint:
        require_checkpoint(caller, volume, "delete")
    if volume.snapshot:
        owner = catalog.get_volume(writer, tenant_number, volume.name)
        require_exclusive(writer, owner, change.now_ms)
        owner.snapshots -= 1
        catalog.put_volume(writer, owner)
        _remove(writer, volume)
        return records.Result(volume=volume)
    if is_expired := command.HasField("expired"):
        check_grounds(change, volume, command.expired)
    require_unleased(change, volume, [DELEGATION])
    if request.if_state not in ("", state_name(volume)):
        raise ConditionFailed(f"volume {volume.name!r} was not deleted, because it has changed")
    root = Tree(Rows(writer, layers.stack_of(writer, volume.layer)), volume).inode(ROOT)
    has_versions = volume.versioning and volume.files
    if (root.size or has_versions or volume.snapshots) and not request.force:
        raise NotEmpty(
            f"volume {volume.name!r} has {volume.files} files and {volume.snapshots} snapshots: "
            "delete them first, or delete the volume with force (--force)"
        )
    require_unleased(change, volume)
    if volume.home:
        end_for_deletion(change, volume)
    keep_rules(change, volume)
    diverged.forget(writer, volume)
    if is_expired and volume.expiry.is_set_by_key:
        if not volume.creator:  # An update by any key but its creator has cleared this.
            key_history.remember_limits(writer, volume)
    elif caller.key is None:
        key_history.forget_limits(writer, volume)
    elif is_bound(change, caller) and caller.creator_id != volume.creator:
        key_history.remember_limits(writer, volume)
    for snapshot in list(catalog.scan_volumes(writer, tenant_number, volume.name)):
        _remove(writer, snapshot)
    _remove(writer, volume)
    triggers.keep_change_log(writer, volume)
    layers.add_reference(writer, volume.private_rows, -1)
    writer.delete(tables.u64_key(tables.LIFECYCLE_VOLUMES, volume.id))
    catalog.count_volume(writer, volume, -1)
    remove_unused_pools(change, tenant_number)
    return records.Result(volume=volume)


def _remove(writer: Writer, volume: ns.VolumeRecord) -> None:
    layers.add_reference(writer, volume.layer, -1)
    bases.set_base(writer, volume, 0)
    drop_merge(writer, volume)
    catalog.remove_volume(writer, volume)
