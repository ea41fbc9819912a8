"""Takes a read-only snapshot of a volume, in constant time."""

from __future__ import annotations

from holdfast_kvstore.errors import AlreadyExists, QuotaExceeded
from holdfast_kvstore.objects.limits import SNAPSHOTS_MAX
from holdfast_kvstore.objects.names import check_volume_name
from holdfast_metanode.commands.operation import declare
from holdfast_metanode.commands.volumes.requests import managed_volume
from holdfast_metanode.state import levels
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.namespace import catalog, layers
from holdfast_metanode.state.namespace.layer_index import index_beneath
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns

_INDEXED_AT_ONCE = 128
"""Rows. Garbage collection indexes the rest."""


@declare("snapshot_volume", level=levels.VOLUMES)
def apply(change: Change, command: records.VolumeCommand) -> records.Result:
    """The snapshot notes the position of the volume's change log."""
    volume, name, writer = managed_volume(change, command), command.request.target, change.writer
    check_volume_name("snapshot", name)
    if catalog.find_volume(writer, volume.tenant_number, f"{volume.name}@{name}"):
        raise AlreadyExists(f"volume {volume.name!r} already has a snapshot {name!r}")
    if volume.snapshots >= SNAPSHOTS_MAX:
        raise QuotaExceeded(
            f"volume {volume.name!r} has {SNAPSHOTS_MAX} snapshots, which is the limit: delete one"
        )
    layer = layers.freeze(writer, volume)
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
    )
    catalog.add_volume(writer, snapshot)
    volume.snapshots += 1
    catalog.put_volume(writer, volume)
    return records.Result(volume=snapshot)
