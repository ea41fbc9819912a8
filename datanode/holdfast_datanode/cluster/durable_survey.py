"""Prepares a survey, which compares this node's durable records with those of other nodes."""

from __future__ import annotations

from collections.abc import Mapping

import numpy as np
import numpy.typing as npt

from holdfast_datanode.cluster.assignment import bitmap
from holdfast_datanode.cluster.view import View
from holdfast_datanode.native.interface import SpaceTerms
from holdfast_kvstore.cluster.cluster_map import ClusterMap, Int32Array
from holdfast_native import DurableSurvey, Node

Groups = npt.NDArray[np.bool_]
"""One flag for each placement group."""


def owned_groups(map_: ClusterMap, node_id: int) -> Groups:
    """Returns a mask of the groups of which the node is an owner."""
    return _rows_with(map_, map_.owners, node_id)


def left_groups(map_: ClusterMap, node_id: int) -> Groups:
    """Returns a mask of the moving groups of which the node is a previous owner."""
    return _rows_with(map_, map_.previous, node_id)


def _rows_with(map_: ClusterMap, table: Int32Array, node_id: int) -> Groups:
    slots = [slot for slot, node in enumerate(map_.nodes) if node.id == node_id]
    return np.asarray(np.isin(table, slots).any(axis=1))


def serving_epoch(map_: ClusterMap, node_id: int) -> int:
    """Returns the map's epoch, or 0 if the map says that the node does not serve."""
    return map_.epoch if any(it.id == node_id and it.is_asked for it in map_.nodes) else 0


def durable_survey(
    node: Node,
    view: View,
    map_: ClusterMap,
    groups: Groups,
    torn_after_s: int,
    deadline_ms: int,
    *,
    only: Mapping[int, SpaceTerms] | None = None,
) -> DurableSurvey:
    """Returns a survey of `groups`, in which each peer has `deadline_ms` for each page.

    It covers all durable spaces, unless `only` names some.
    """
    return DurableSurvey(
        node,
        nodes=[(each.id, each.tcp_address, each.is_asked) for each in map_.nodes],
        width=map_.width,
        owners=map_.owners.data,
        previous=map_.previous.data,
        groups=bitmap(groups),
        spaces=view.spaces if only is None else only,
        data_chunks=view.cut,
        write_quorums=view.durable,
        torn_after_ms=torn_after_s * 1000,
        deadline_ms=deadline_ms,
    )
