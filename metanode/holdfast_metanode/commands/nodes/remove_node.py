"""Removes a data node from the cluster map. Its id is never reused."""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from holdfast_kvstore.cluster.cluster_map import HOLE, ClusterMap, Int32Array, NodeState
from holdfast_kvstore.errors import FailedPrecondition
from holdfast_metanode.commands.operation import declare
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.topology.holders import keeps_holders
from holdfast_metanode.state.topology.moving import compacted, move, settle
from holdfast_proto import command_pb2 as records


@declare("remove_node")
def apply(change: Change, operation: records.RemoveNode) -> records.Result:
    """Removes a node, which must be empty unless forced. Raises NotFound, FailedPrecondition."""
    before = change.map()
    node = before.node(operation.node)
    first, owned = before.groups_of(node.id, 1).size, before.groups_of(node.id).size
    left = before.groups_left_on(node.id).size
    is_empty = owned == 0 and left == 0
    # A node that is out can be removed at once, unless its flash has durable blocks.
    is_gone = node.state is NodeState.OUT and not before.may_hold(before.slot_of(node.id))
    idle = is_gone or (is_empty and node.state in (NodeState.DRAINING, NodeState.OUT))
    if not idle and not operation.force:
        raise FailedPrecondition(
            f"cannot remove node {node.id}: it is {node.state.name.lower()} and still has {first} "
            f"groups as their first owner, replicas of {owned - first} others and {left} that are "
            f"being rebalanced; {_advice(node.state)}"
        )
    without = _without(before, node.id)
    _hand_over(change, without, node.id)
    if keeps_holders(before):
        after = _close_gaps(change, before, without, node.id)
    else:
        after = settle(change, without)
    change.put_map(after)
    return records.Result(node=records.NodeResult(id=node.id, epoch=after.epoch))


def _advice(state: NodeState) -> str:
    if state is NodeState.OUT:
        return (
            "the new owners still need the durable blocks on its flash, so bring it back, then "
            "drain it; if its flash is lost, remove it with --force"
        )
    if state is NodeState.DOWN:
        return (
            "if its process has ended, the blocks in its memory are already lost, so remove it "
            "with --force; if it is only paused or unreachable, bring it back, then drain it"
        )
    return (
        "drain it and wait until it holds nothing, or remove it with --force and lose the blocks "
        "that have no other replica"
    )


def _hand_over(change: Change, after: ClusterMap, removed: int) -> None:
    """Reassigns the moves that waited only for the removed node to the remaining owners."""
    for group, record in list(change.moves()):
        if removed in record.pending:
            record.pending.remove(removed)
            if not record.pending:
                record.pending.extend(owner.id for owner in after.owners_of(group))
            change.put_move(group, record)


def _close_gaps(
    change: Change, before: ClusterMap, without: ClusterMap, node_id: int
) -> ClusterMap:
    """Returns the map `without`, with each group's remaining owners shifted into the gap that the
    removed node left. The shifts become pending moves.

    If a moving group has lost its only owner, one of its holders becomes the owner. Otherwise the
    move would wait for no node and would end, and the map would forget who has the blocks.
    """
    gapped = _renumbered(before.owners, before.slot_of(node_id))
    owners = without.owners.copy()
    orphaned = owners[:, 0] == HOLE
    owners[orphaned, 0] = compacted(without.previous)[orphaned, 0]
    return move(change, replace(without, epoch=before.epoch, owners=gapped), owners)


def _without(before: ClusterMap, node_id: int) -> ClusterMap:
    slot = before.slot_of(node_id)
    return replace(
        before,
        epoch=before.epoch + 1,
        nodes=tuple(node for node in before.nodes if node.id != node_id),
        owners=compacted(_renumbered(before.owners, slot)),
        previous=_renumbered(before.previous, slot),
    )


def _renumbered(table: Int32Array, slot: int) -> Int32Array:
    kept = np.where(table == slot, np.int32(HOLE), table)
    return np.where(kept > slot, kept - 1, kept).astype(np.int32)
