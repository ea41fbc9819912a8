"""Installs the owners of all placement groups, as computed by the leader's controller."""

from __future__ import annotations

import numpy as np

from holdfast_kvstore.cluster.cluster_map import HOLE
from holdfast_kvstore.errors import InvalidArgument, StaleEpoch
from holdfast_metanode.commands.operation import declare
from holdfast_metanode.state import levels
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.topology.moving import move
from holdfast_proto import command_pb2 as records


@declare("set_placement", level=levels.INITIAL)
def apply(change: Change, operation: records.SetPlacement) -> records.Result:
    """Raises StaleEpoch when the map changed since it was planned, InvalidArgument, and
    FailedPrecondition where a moving group would lose a holder of durable blocks."""
    before = change.map()
    if operation.base_epoch != before.epoch:
        raise StaleEpoch(before.epoch, operation.base_epoch)
    flat = np.frombuffer(operation.owners, dtype="<i2").astype(np.int32)
    if flat.size != before.owners.size:
        raise InvalidArgument(
            f"cannot set the placement: it has {flat.size} entries, but the cluster map has "
            f"{before.owners.size}"
        )
    owners = flat.reshape(before.owners.shape)
    if owners.size and (owners.min() < HOLE or owners.max() >= len(before.nodes)):
        raise InvalidArgument(
            "cannot set the placement: it refers to a node that is not among the "
            f"{len(before.nodes)} nodes of the cluster map"
        )
    after = move(change, before, owners)
    change.put_map(after)
    return records.Result(map=records.MapResult(epoch=after.epoch))
