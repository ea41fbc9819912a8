"""Stops draining a data node, so that groups are assigned to it again."""

from __future__ import annotations

from dataclasses import replace

from holdfast_kvstore.cluster.cluster_map import NodeState
from holdfast_kvstore.errors import FailedPrecondition
from holdfast_metanode.commands.operation import declare
from holdfast_metanode.state import levels
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.topology.moving import with_node
from holdfast_proto import command_pb2 as records


@declare("undrain_node", level=levels.HANDOVER)
def apply(change: Change, operation: records.UndrainNode) -> records.Result:
    """Undraining twice is fine. Raises NotFound; FailedPrecondition for a node that is out.

    One that is silent is marked down at the leader's next look, before groups are given anew.
    """
    before = change.map()
    node = before.node(operation.node)
    if node.state is NodeState.OUT:
        raise FailedPrecondition(
            f"cannot undrain node {node.id}: it is out; start it, and groups are assigned to it "
            "automatically"
        )
    if node.state is not NodeState.DRAINING:
        return records.Result(node=records.NodeResult(id=node.id, epoch=before.epoch))
    after = with_node(before, replace(node, state=NodeState.UP))
    change.put_map(after)
    return records.Result(node=records.NodeResult(id=node.id, epoch=after.epoch))
