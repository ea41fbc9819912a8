"""Registers a new or returning data node. `SetPlacement` assigns groups to it later."""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from holdfast_kvstore.cluster.cluster_map import HOLE, ClusterMap, Node, NodeState
from holdfast_kvstore.errors import InvalidArgument, NotFound, QuotaExceeded
from holdfast_kvstore.policies import LIMITS
from holdfast_metanode.commands.operation import declare
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.flash_marks import was_replaced
from holdfast_metanode.state.topology.moving import recall, settle, with_node
from holdfast_proto import command_pb2 as records


@declare("join_node")
def apply(change: Change, operation: records.JoinNode) -> records.Result:
    """Adds a data node, or readmits a known one with its id, groups and weight.

    A node with a new incarnation has only its durable blocks left. A node is down until a heartbeat
    says that it serves, and a draining node keeps draining. From level `HOLDERS` on, every join
    raises the epoch to fence durable writes: a restarted node never serves under an epoch that its
    previous process saw.

    Raises InvalidArgument, NotFound (a removed or unknown id) or QuotaExceeded.
    """
    before = change.map()
    node_id = operation.id
    known = {node.id: node for node in before.nodes}
    if not operation.tcp_address:
        raise InvalidArgument("cannot add the data node: its join request has no address")
    if node_id and node_id not in known:
        raise NotFound(
            f"node {node_id} was removed from this cluster or never belonged to it: start it with "
            "an empty data folder to join as a new node"
        )
    if node_id:
        after = _return(change, before, known[node_id], operation)
    else:
        node_id, after = _enter(change, before, operation)
    if after is not before:
        change.put_map(after)
    return records.Result(node=records.NodeResult(id=node_id, epoch=after.epoch))


def _node(node_id: int, operation: records.JoinNode) -> Node:
    return Node(
        id=node_id,
        incarnation=operation.incarnation,
        tcp_address=operation.tcp_address,
        unix_path=operation.unix_path,
        boot_id=operation.boot_id,
        host=operation.host,
        rack=operation.rack,
        weight=operation.weight,
        capacity_bytes=operation.capacity_bytes,
        state=NodeState.DOWN,
        takes_durable=operation.takes_durable,
    )


def _enter(
    change: Change, before: ClusterMap, operation: records.JoinNode
) -> tuple[int, ClusterMap]:
    if len(before.nodes) >= LIMITS.nodes_max:
        raise QuotaExceeded(
            f"cannot add the data node: the cluster has reached the limit of {LIMITS.nodes_max} "
            "data nodes; remove one first"
        )
    counters = change.counters()
    node_id = counters.node_last + 1
    entering = _node(node_id, operation)
    counters.node_last = node_id
    change.put_counters(counters)
    # The new node has the highest id, so appending it keeps the other nodes' slots unchanged.
    after = replace(before, epoch=before.epoch + 1, nodes=(*before.nodes, entering))
    return node_id, after


def _return(
    change: Change, before: ClusterMap, known: Node, operation: records.JoinNode
) -> ClusterMap:
    state = known.state
    if known.incarnation != operation.incarnation or state is NodeState.OUT:
        state = NodeState.DRAINING if state is NodeState.DRAINING else NodeState.DOWN
    returning = replace(_node(known.id, operation), weight=known.weight, state=state)
    keeps_holders = change.rules().keeps_holders
    if returning == known and not keeps_holders:
        return before
    after = with_node(before, returning)
    # Flash that had failed may be readable again after a restart.
    has_flash = known.takes_durable or (keeps_holders and returning.takes_durable)
    if returning.incarnation != known.incarnation and not (after.durable and has_flash):
        slot = after.slot_of(known.id)
        previous = np.where(after.previous == slot, np.int32(HOLE), after.previous)
        after = settle(change, replace(after, previous=previous))
    if (
        returning.takes_durable
        and after.durable
        and change.rules().recalls_old_disks
        and was_replaced(change.reader, known.id, returning.incarnation)
    ):
        after = recall(change, after, after.slot_of(known.id))
    return after
