"""Changes a volume's quotas, audit level, change log, versioning, properties or lifecycle."""

from __future__ import annotations

from holdfast_kvstore.errors import InvalidArgument
from holdfast_metanode.commands.limited import keeps_accounts
from holdfast_metanode.commands.operation import declare
from holdfast_metanode.commands.volumes.requests import (
    apply_settings,
    caller_of,
    managed_volume,
    require_history_right,
)
from holdfast_metanode.state import levels
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.namespace.catalog import update_settings
from holdfast_metanode.state.namespace.editor import queue_orphans
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns


@declare("update_volume", level=levels.VOLUMES)
def apply(change: Change, command: records.VolumeCommand) -> records.Result:
    """A quota below the present usage is accepted, and then refuses growth."""
    volume, request = managed_volume(change, command), command.request
    caller = caller_of(change, command)
    if request.versioning == ns.VERSIONING_SUSPENDED:
        require_history_right(caller, volume.name, "suspend versioning")
    if request.set_lifecycle:
        require_history_right(caller, volume.name, "change lifecycle rules")
    apply_settings(change, caller, volume, request)
    if caller.key is None or caller.key.id != volume.creator:
        volume.creator = ""
    if versioning := request.versioning:
        if versioning not in ns.Versioning.values():
            raise InvalidArgument(f"versioning state {versioning} is not known")
        volume.versioning = versioning
    update_settings(change.writer, volume, request)
    if request.HasField("changes_kept") and keeps_accounts(change):
        queue_orphans(change.writer, volume)  # Their sweep also trims the change log.
    catalog.put_volume(change.writer, volume)
    return records.Result(volume=volume)
