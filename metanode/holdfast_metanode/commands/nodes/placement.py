"""The operations on placement groups: their owners, their moves and their number."""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from holdfast_kvstore.cluster.cluster_map import HOLE, NodeState
from holdfast_kvstore.errors import InvalidArgument, StaleEpoch
from holdfast_kvstore.placement import split
from holdfast_metanode.commands.operation import declare
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.topology.moving import move
from holdfast_proto import command_pb2 as records


@declare("set_placement")
def set_placement(change: Change, operation: records.SetPlacement) -> records.Result:
    """Installs the owners of all placement groups, as computed by the leader's controller.

    Raises StaleEpoch when the map changed since it was planned, InvalidArgument, and
    FailedPrecondition where a moving group would lose a holder of durable blocks.
    """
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


@declare("moves_done")
def moves_done(change: Change, operation: records.MovesDone) -> records.Result:
    """Records that a data node has finished copying groups from their previous owners.

    It ignores groups that have been reassigned since the report, or that do not wait for this node,
    and those that wait for a recalled node to be up.
    Raises NotFound, or StaleEpoch if the node's incarnation has changed.
    """
    before = change.map()
    node = before.node(operation.node)
    if node.incarnation != operation.incarnation:
        raise StaleEpoch(before.epoch, operation.epoch)
    finished, down = [], {it.id for it in before.nodes if it.state is NodeState.DOWN}
    for group in sorted(set(operation.groups)):
        found = change.move(group)
        if found is None or operation.epoch < found.since_epoch or node.id not in found.pending:
            continue
        if not down.isdisjoint(found.recalled):
            continue
        found.pending.remove(node.id)
        if found.pending:
            change.put_move(group, found)
        else:
            finished.append(group)
    if not finished:
        return records.Result(map=records.MapResult(epoch=before.epoch))
    change.delete_moves(finished)
    previous = before.previous.copy()
    previous[finished] = HOLE
    after = replace(before, epoch=before.epoch + 1, previous=previous)
    change.put_map(after)
    return records.Result(map=records.MapResult(epoch=after.epoch))


@declare("split_groups")
def split_groups(change: Change, operation: records.SplitGroups) -> records.Result:
    """Splits every placement group. Blocks keep their owners; later rebalancing is finer.

    Group g becomes groups g * factor to g * factor + factor - 1. Raises InvalidArgument.
    """
    before = change.map()
    factor = operation.factor
    owners = split(before.owners, factor)
    if factor == 1:
        return records.Result(map=records.MapResult(epoch=before.epoch))
    after = replace(
        before, epoch=before.epoch + 1, owners=owners, previous=split(before.previous, factor)
    )
    moves = list(change.moves())
    change.delete_moves([group for group, _ in moves])
    for group, record in moves:
        # Ignore reports in flight: they use the old group numbers, which now mean other blocks.
        record.since_epoch = after.epoch
        for part in range(group * factor, (group + 1) * factor):
            change.put_move(part, record)
    change.put_map(after)
    return records.Result(map=records.MapResult(epoch=after.epoch))
