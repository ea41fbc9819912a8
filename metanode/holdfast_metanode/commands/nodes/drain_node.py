"""Starts draining a data node: its groups are rebalanced to other nodes."""

from __future__ import annotations

from dataclasses import replace

from holdfast_kvstore.cluster.cluster_map import NodeState
from holdfast_kvstore.errors import FailedPrecondition
from holdfast_metanode.commands.operation import declare
from holdfast_metanode.state import levels
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.topology.moving import with_node
from holdfast_proto import command_pb2 as records


@declare("drain_node", level=levels.INITIAL)
def apply(change: Change, operation: records.DrainNode) -> records.Result:
    """Draining twice is fine. Raises NotFound; FailedPrecondition for the last owner or one out."""
    before = change.map()
    node = before.node(operation.node)
    if node.state is NodeState.DRAINING:
        return records.Result(node=records.NodeResult(id=node.id, epoch=before.epoch))
    if node.state is NodeState.OUT:
        raise FailedPrecondition(
            f"cannot drain node {node.id}: it is out and owns no groups; remove it instead"
        )
    if not any(other.owns and other.id != node.id for other in before.nodes):
        raise FailedPrecondition(
            f"cannot drain node {node.id}: it is the only one that can own groups; add another "
            "data node first"
        )
    after = with_node(before, replace(node, state=NodeState.DRAINING))
    change.put_map(after)
    return records.Result(node=records.NodeResult(id=node.id, epoch=after.epoch))
