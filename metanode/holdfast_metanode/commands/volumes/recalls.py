"""Recalls subtree leases, and revokes those that their holders do not release."""

from __future__ import annotations

from collections.abc import Sequence

from holdfast_metanode.commands.operation import declare
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.namespace.staged_merges import drop_merge
from holdfast_metanode.state.namespace.subtree_leases import (
    HELD,
    WritableSubtreeLeases,
    in_use,
    recalled_by,
)
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns


@declare("change_leases")
def change_leases(change: Change, command: records.LeaseCommand) -> records.Result:
    """Recalls the delegations that block readers, and revokes leases whose recall timed out."""
    writer = change.writer
    for volume_id, name in map(recalled_by, command.recalled):
        if (volume := catalog.volume_of_id(writer, volume_id)) is not None:
            leases = WritableSubtreeLeases(writer, volume, change.appended_to)
            if leases.find(name) is not None:
                leases.recall(name)
    for expired in command.expired:
        value = writer.get(expired.key)
        if value is None or (expired.HasField("value") and value != expired.value):
            continue
        volume_id, name = recalled_by(expired.key)
        if value and (volume := catalog.volume_of_id(writer, volume_id)) is not None:
            WritableSubtreeLeases(writer, volume, change.appended_to).expire(name, change.now_ms)
            if name.id == volume.merge.lease:  # The merge's client has stopped.
                drop_merge(writer, volume)
            catalog.put_volume(writer, volume)
        # The recall's row is still there only if its lease was already gone.
        if writer.get(expired.key) == value:
            writer.delete(expired.key)
    return records.Result()


def require_unleased(
    change: Change, volume: ns.VolumeRecord, kinds: Sequence[bytes] = HELD
) -> None:
    """Recalls all of a volume's leases of these kinds, and raises `in_use` if there are any."""
    leases = WritableSubtreeLeases(change.writer, volume, change.appended_to)
    if volume.leases and leases.recall_others(kinds, b"", is_tree=True):
        raise in_use(volume)
