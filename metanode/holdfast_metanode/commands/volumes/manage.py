"""Creates volumes, and changes their settings."""

from __future__ import annotations

from holdfast_kvstore.cluster.redundancy import Redundancy
from holdfast_kvstore.errors import InvalidArgument
from holdfast_kvstore.namespace.editor import new_inode
from holdfast_kvstore.namespace.tree import DIRECTORY, ROOT, inode_key
from holdfast_kvstore.objects.names import check_volume_name
from holdfast_kvstore.objects.slices import STANDARD_CLASSES
from holdfast_metanode.commands.operation import declare
from holdfast_metanode.commands.sites.policies import enforce
from holdfast_metanode.commands.volumes.expiry import expiry_of, set_expiry
from holdfast_metanode.commands.volumes.pools import default_redundancy, open_pool
from holdfast_metanode.commands.volumes.recalls import require_unleased
from holdfast_metanode.commands.volumes.reencode import change_redundancy
from holdfast_metanode.commands.volumes.requests import (
    apply_settings,
    draft_volume,
    managed_volume,
    require_history_right,
    store_volume,
)
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.namespace.catalog import update_settings
from holdfast_metanode.state.namespace.editor import queue_orphans
from holdfast_metanode.state.namespace.rows import rows_prefix
from holdfast_metanode.state.namespace.slice_copies import describe_reencoding
from holdfast_metanode.state.sites.revisions import note_change
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns


@declare("create_volume")
def create_volume(change: Change, command: records.VolumeCommand) -> records.Result:
    """Creates an empty volume. With `exist_ok`, returns the volume of that name if there is one."""
    caller, request = change.caller_of(command.principal), command.request
    check_volume_name("volume", request.name)
    caller.require_volume(request.name)
    found = catalog.find_volume(change.reader, caller.tenant_number, request.name)
    if found is not None and request.exist_ok:
        change.is_audited = False
        found = catalog.get_volume(change.reader, caller.tenant_number, request.name)
        return records.Result(volume=found)
    volume = draft_volume(change, caller, request.name, request)
    redundancy = request.redundancy or default_redundancy(change.map())
    volume.redundancy = str(Redundancy.parse(redundancy))
    pool = open_pool(
        change,
        caller.tenant_number,
        volume.redundancy,
        command.chunk_bytes_max,
        force=request.force,
    )
    volume.spaces.extend(pool.spaces[:STANDARD_CLASSES])
    volume.inode_last = ROOT
    store_volume(change, volume, parent_layer=0)
    root = new_inode(DIRECTORY, change.now_ms)
    change.writer.put(rows_prefix(volume.layer) + inode_key(ROOT), root.SerializeToString())
    enforce(change, volume)
    return records.Result(volume=catalog.volume_of_id(change.reader, volume.id))


@declare("update_volume")
def update_volume(change: Change, command: records.VolumeCommand) -> records.Result:
    """Changes a volume's quotas, audit level, change log, versioning, expiry or other settings.

    A quota below the present usage is accepted, and then refuses growth.
    """
    volume, request = managed_volume(change, command), command.request
    caller = change.caller_of(command.principal)
    if request.versioning == ns.VERSIONING_SUSPENDED:
        require_history_right(caller, volume.name, "suspend versioning")
    if request.set_lifecycle:
        require_history_right(caller, volume.name, "change lifecycle rules")
    apply_settings(change, caller, volume, request)
    expiry = expiry_of(change, caller, volume.name, request)
    if request.HasField("lifetime_ms"):
        set_expiry(volume, expiry)
    require_unleased(change, volume)  # Mounts must learn of the new settings.
    if caller.creator_id != volume.creator:
        volume.creator = ""
    if versioning := request.versioning:
        if versioning not in ns.Versioning.values():
            raise InvalidArgument(f"versioning state {versioning} is not known")
        volume.versioning = versioning
    with change.savepoint():
        update_settings(change.writer, volume, request)
        change_redundancy(change, caller, volume, command)
    if request.HasField("changes_kept") and change.hot.rules.keeps_accounts:
        queue_orphans(change.writer, volume)  # The orphan sweep also trims the change log.
    # Note the change explicitly, because the settings are stored outside the volume's record.
    note_change(change.writer, volume, change.now_ms, change.hot.rules)
    catalog.put_volume(change.writer, volume)
    describe_reencoding(change.reader, volume)
    return records.Result(volume=volume)
