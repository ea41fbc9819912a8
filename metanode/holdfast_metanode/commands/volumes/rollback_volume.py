"""Returns a volume to the content of one of its snapshots, in constant time."""

from __future__ import annotations

from holdfast_metanode.commands.operation import declare
from holdfast_metanode.commands.volumes.requests import (
    caller_of,
    managed_volume,
    require_history_right,
)
from holdfast_metanode.state import levels
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.namespace import catalog, layers
from holdfast_metanode.state.namespace.change_log import ChangeLog
from holdfast_metanode.state.namespace.editor import queue_orphans
from holdfast_proto import command_pb2 as records


@declare("rollback_volume", level=levels.VOLUMES)
def apply(change: Change, command: records.VolumeCommand) -> records.Result:
    """All snapshots stay, later ones too. The change log goes on, with a `rollback` entry."""
    volume, name, writer = managed_volume(change, command), command.request.target, change.writer
    require_history_right(caller_of(change, command), volume.name, "roll a volume back")
    snapshot = catalog.get_volume(writer, volume.tenant_number, f"{volume.name}@{name}")
    usage = catalog.usage_of(writer, volume.tenant_number)
    nbytes, files = snapshot.used_bytes - volume.used_bytes, snapshot.files - volume.files
    catalog.charge(volume, usage, nbytes, files)
    layers.add_reference(writer, volume.layer, -1)
    volume.layer = layers.create_layer(writer, snapshot.layer)
    queue_orphans(writer, volume)
    ChangeLog(writer, volume, change.now_ms).append("rollback", source=name)
    catalog.put_volume(writer, volume)
    catalog.put_usage(writer, volume.tenant_number, usage)
    return records.Result(volume=volume)
