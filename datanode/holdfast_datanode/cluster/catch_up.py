"""Replays the deletes that this node missed while it was away, before it serves again."""

from __future__ import annotations

import time
from collections.abc import Callable

import numpy as np
import structlog

from holdfast_datanode.cluster.durable_survey import durable_survey, owned_groups
from holdfast_datanode.cluster.view import View
from holdfast_kvstore.cluster.cluster_map import HOLE, ClusterMap, Node
from holdfast_kvstore.errors import HoldfastError, Unavailable
from holdfast_native import NativeError
from holdfast_native import Node as NativeNode
from holdfast_proto import meta_pb2

_log = structlog.get_logger(__name__)
_DEADLINE_S = 1.0
"""The time limit for asking all peers, per storage class. The node stays marked down meanwhile."""
_PEER_DEADLINE_MS = 250
_DOWN_PATIENCE = 10
"""The factor on both limits for cache blocks, if the node is marked down already."""


def catch_up(node: NativeNode, view: View, fetch_ticket: Callable[[], meta_pb2.Ticket]) -> None:
    """Asks the other owners of this node's groups for the deletes that this node has missed.

    Deletes that are not fetched in time are applied later by background repair. Until then, a
    client can still read a deleted cache block here. It cannot read a deleted durable block,
    because it compares the owners' stamps.

    Raises Unavailable if there is no map or no metadata node yet, in which case the cluster does
    not consider this node up.
    """
    map_ = view.map
    if map_ is None or view.assignment is None:
        raise Unavailable("the cluster map has not been received yet")
    try:
        ticket = fetch_ticket().bytes
    except Unavailable:
        raise
    except HoldfastError as error:
        _log.warning("failed to catch up on missed deletes", error=error.message)
        return
    if view.durable:
        groups = owned_groups(map_, view.node)
        survey = durable_survey(node, view, map_, groups, 0, _PEER_DEADLINE_MS)
        if dropped := survey.catch_up(ticket, int(_DEADLINE_S * 1000)):
            _log.info(
                "dropped durable blocks that were deleted while this node was away",
                blocks=dropped,
            )
    is_up = any(it.id == view.node and it.is_asked for it in map_.nodes)
    patience = 1 if is_up else _DOWN_PATIENCE
    ends_at_s, peer_ms = time.monotonic() + patience * _DEADLINE_S, patience * _PEER_DEADLINE_MS
    for peer in co_owners(map_, view.node):
        if time.monotonic() >= ends_at_s:
            return
        try:
            dropped = node.catch_up(peer.tcp_address, peer.id, ticket, peer_ms)
        except NativeError as error:
            _log.warning("failed to catch up on missed deletes", peer=peer.id, error=str(error))
            continue
        if dropped:
            _log.info(
                "dropped cache blocks that were deleted while this node was away",
                peer=peer.id,
                blocks=dropped,
            )


def co_owners(map_: ClusterMap, node_id: int) -> list[Node]:
    """Returns the other live nodes that own, or previously owned, any of this node's groups."""
    slots = [slot for slot, node in enumerate(map_.nodes) if node.id == node_id]
    rows = np.concatenate([map_.owners, map_.previous], axis=1)
    named = np.unique(rows[np.isin(rows, slots).any(axis=1)])
    others = [map_.nodes[slot] for slot in named.tolist() if slot != HOLE and slot not in slots]
    return [node for node in others if node.is_asked]
