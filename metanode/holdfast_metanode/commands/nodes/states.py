"""The operations on a data node's state and weight."""

from __future__ import annotations

from dataclasses import replace

from holdfast_kvstore.cluster.cluster_map import NodeState
from holdfast_kvstore.errors import FailedPrecondition, InvalidArgument, StaleEpoch
from holdfast_metanode.commands.operation import declare
from holdfast_metanode.state import maintenance
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.topology.moving import restart_recalls, settle, with_node
from holdfast_proto import command_pb2 as records
from holdfast_proto.meta_pb2 import MaintenanceRequest

_FROM = {
    NodeState.UP: (NodeState.DOWN,),
    NodeState.DOWN: (NodeState.UP,),
    NodeState.OUT: (NodeState.DOWN, NodeState.DRAINING),
}


@declare("set_node_state")
def set_node_state(change: Change, operation: records.SetNodeState) -> records.Result:
    """Marks a data node up, down or out, as decided by the leader's failure detector.

    An impossible transition changes nothing. An out node stays out until it joins again. Raises
    NotFound, InvalidArgument, or StaleEpoch if the node's incarnation has changed meanwhile.
    """
    before = change.map()
    node = before.node(operation.node)
    if operation.state not in [int(state) for state in _FROM]:
        raise InvalidArgument(f"node state {operation.state} cannot be set")
    wanted = NodeState(operation.state)
    if node.incarnation != operation.incarnation:
        raise StaleEpoch(before.epoch, before.epoch)
    if node.state not in _FROM[wanted]:
        return records.Result(node=records.NodeResult(id=node.id, epoch=before.epoch))
    after = with_node(before, replace(node, state=wanted))
    if wanted is NodeState.OUT:
        after = settle(change, after)
    elif wanted is NodeState.UP and after.durable and change.rules().recalls_old_disks:
        restart_recalls(change, after, node.id)
    change.put_map(after)
    return records.Result(node=records.NodeResult(id=node.id, epoch=after.epoch))


@declare("drain_node")
def drain_node(change: Change, operation: records.DrainNode) -> records.Result:
    """Starts draining a data node, if it is not draining yet: its groups move to other nodes.

    Raises NotFound, or FailedPrecondition if the node is out or is the last possible owner.
    """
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


@declare("undrain_node")
def undrain_node(change: Change, operation: records.UndrainNode) -> records.Result:
    """Stops draining a data node, so that groups are assigned to it again.

    Undraining twice is fine. Raises NotFound; FailedPrecondition for a node that is out. An
    unresponsive node is marked down at the leader's next check, before groups are reassigned.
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


@declare("set_maintenance")
def set_maintenance(change: Change, request: MaintenanceRequest) -> records.Result:
    """Begins, extends or ends a host's maintenance window. The leader has checked the request."""
    windows = maintenance.windows_of(change.reader, change.now_ms)
    windows.pop(request.host, None)
    if request.duration_s:
        windows[request.host] = change.now_ms + request.duration_s * 1000
    maintenance.put_windows(change.writer, windows)
    return records.Result()


@declare("set_weight")
def set_weight(change: Change, operation: records.SetWeight) -> records.Result:
    """Sets a data node's weight, which determines its share of the groups. Raises NotFound."""
    before = change.map()
    node = before.node(operation.node)
    epoch = before.epoch
    if node.weight != operation.weight:
        after = with_node(before, replace(node, weight=operation.weight))
        change.put_map(after)
        epoch = after.epoch
    return records.Result(node=records.NodeResult(id=node.id, epoch=epoch))
