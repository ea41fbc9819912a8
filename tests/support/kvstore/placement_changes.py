"""Changes of a cluster, and the least movement that they need."""

import numpy as np

from holdfast_kvstore import placement
from holdfast_kvstore.cluster.cluster_map import Node
from tests.support.kvstore.clusters import Shape, random_nodes


def least_movement(before: list[Node], after: list[Node], groups: int, width: int) -> list[float]:
    """By prefix: how many groups must move to whoever's share has grown."""
    old, new = (placement.shares(nodes, groups, width) for nodes in (before, after))
    grown = np.hstack([old, np.zeros((width, len(after) - len(before)))])
    least: list[float] = np.maximum(new - grown, 0).sum(axis=1).tolist()
    return least


def is_roomy(nodes: list[Node], groups: int, width: int) -> bool:
    """Whether every rack and host leaves room: what leaves one may go to any other.

    A rack that is in nearly every group anyway cannot take its share of what another rack's node
    had: somebody else must take that and give something else up, so that more has to move.
    """
    share = placement.shares(nodes, groups, width)[-1]
    for kind in ("rack", "host"):
        labels = [getattr(node, kind) or str(node.id) for node in nodes]
        totals = dict.fromkeys(labels, 0.0)
        for label, groups_of_node in zip(labels, share.tolist(), strict=True):
            totals[label] += groups_of_node
        if max(totals.values()) > 0.8 * groups:
            return False
    return True


def node_like(nodes: list[Node], seed: int, shape: Shape) -> Node:
    return random_nodes(seed, 1, shape, first_id=len(nodes) + 1_000)[0]
