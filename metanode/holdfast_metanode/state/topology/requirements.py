"""Checks that a cluster has enough nodes, hosts and flash for durable and erasure-coded blocks."""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from holdfast_kvstore.cluster.cluster_map import HOLE, ClusterMap, Node, NodeState
from holdfast_kvstore.cluster.redundancy import Redundancy
from holdfast_kvstore.cluster.spaces import SpaceSpec
from holdfast_kvstore.errors import FailedPrecondition


def check_durable_requirements(cluster_map: ClusterMap, spec: SpaceSpec, *, force: bool) -> int:
    """Checks that the cluster can hold a durable space. Returns how many nodes can store it.

    Raises FailedPrecondition if its blocks would survive fewer failures than its redundancy
    promises, or if nodes without flash own groups, which they would have to give away. With
    `force`, it raises only if the blocks could not even be read.
    """
    able = able_nodes(cluster_map)
    taking = [node for node in able if node.takes_durable]
    needed = spec.redundancy.data if force else spec.redundancy.owners
    forced = ", or create the space with force (--force) and accept lower fault tolerance"
    if len(taking) < needed:
        raise FailedPrecondition(
            f"durable blocks of {spec.redundancy} need {needed} data nodes with flash for them, "
            f"{len(taking)} of the {len(able)} that can take blocks now have it: give others a "
            f"[flash] section that takes durable blocks{'' if force else forced}",
            redundancy=str(spec.redundancy),
            nodes_needed=str(needed),
            nodes=str(len(taking)),
        )
    if force:
        return len(taking)
    if not spec.redundancy.failures:
        raise FailedPrecondition(
            "durable blocks of a space with redundancy single are lost with one node: use mirror:2 "
            f"or ec:K+M{forced}"
        )
    if spec.write_quorum == spec.redundancy.data:
        raise FailedPrecondition(
            f"with a write quorum of {spec.write_quorum} a block of {spec.redundancy} may be lost "
            f"with one node just after it was stored: use {spec.redundancy.data + 1} or more"
            f"{forced}"
        )
    if len(hosts_of(taking)) < spec.redundancy.owners:
        raise FailedPrecondition(
            f"durable blocks of {spec.redundancy} need nodes with flash for them on "
            f"{spec.redundancy.owners} hosts, but this cluster has them on "
            f"{len(hosts_of(taking))}: start more{forced}"
        )
    check_owners_have_flash(cluster_map)
    return len(taking)


def check_owners_have_flash(cluster_map: ClusterMap) -> None:
    """Raises FailedPrecondition if a node without flash for durable blocks owns groups."""
    without = [
        str(cluster_map.nodes[slot].id)
        for slot in sorted(cluster_map.owning_slots)
        if not cluster_map.nodes[slot].takes_durable
    ]
    if without:
        raise FailedPrecondition(
            "once a durable space exists, groups are placed only on nodes with flash for durable "
            f"blocks, and node {', '.join(without)} has none: give it a [flash] section, drain it, "
            "or create the space with force (--force), which gives its groups to the others",
            nodes_without=",".join(without),
        )


def is_durably_placed(cluster_map: ClusterMap, owners: int) -> bool:
    """Returns whether the first `owners` owners of every group all take durable blocks."""
    slots = np.unique(cluster_map.owners[:, :owners]).tolist()
    return all(slot == HOLE or cluster_map.nodes[slot].takes_durable for slot in slots)


def check_shard_requirements(
    cluster_map: ClusterMap, redundancy: Redundancy, *, force: bool
) -> None:
    """Raises FailedPrecondition if a block would survive fewer failures than its scheme promises.

    With `force`, it raises only if the block could not even be read.
    """
    able = able_nodes(cluster_map)
    hosts = hosts_of(able)
    details = {
        "redundancy": str(redundancy),
        "nodes_needed": str(redundancy.owners),
        "nodes": str(len(able)),
        "hosts": str(len(hosts)),
    }
    if len(able) < redundancy.data:
        raise FailedPrecondition(
            f"{redundancy} needs {redundancy.data} data nodes to hold a block at all and "
            f"{redundancy.owners} for all its shards, {_found(cluster_map, able)}: start more, or "
            "use fewer data shards",
            **details,
        )
    if force:
        return
    advice = (
        "start more, use fewer shards (as ec:2+1), or create the space with force (--force) and "
        "accept lower fault tolerance"
    )
    if len(able) < redundancy.owners:
        raise FailedPrecondition(
            f"{redundancy} needs {redundancy.owners} data nodes, {_found(cluster_map, able)}: "
            f"{advice}",
            **details,
        )
    if len(hosts) < redundancy.owners:
        raise FailedPrecondition(
            f"{redundancy} needs data nodes on {redundancy.owners} hosts, but this cluster has "
            f"them on {len(hosts)}: {advice}",
            **details,
        )


def has_places(cluster_map: ClusterMap, owners: int, *, all_up: bool = False) -> bool:
    """Returns whether the placement gives groups `owners` owners yet, which takes a while after the
    map is widened. If fewer nodes own groups, that many owners suffice. With `all_up`, nodes that
    are up count even if they own no group yet."""
    width = min(owners, cluster_map.width)
    if (cluster_map.owners[0, :width] != HOLE).all():
        return True  # The usual case, which needs no look at the other groups.
    filled = int((cluster_map.owners[:, :width] != HOLE).sum(axis=1).max())
    nodes = len(cluster_map.owning_slots)
    if all_up:
        up = [n for n in placed_on(cluster_map) if n.weight > 0 and n.state is NodeState.UP]
        nodes = max(nodes, len(up))
    return filled >= min(width, nodes)


def placed_on(cluster_map: ClusterMap) -> tuple[Node, ...]:
    """Returns the nodes, with weight 0 for those without flash if there are durable spaces."""
    if not cluster_map.durable:
        return cluster_map.nodes
    return tuple(n if n.takes_durable else replace(n, weight=0) for n in cluster_map.nodes)


def able_nodes(cluster_map: ClusterMap) -> list[Node]:
    """Returns the nodes with a weight that are up, or have joined and not served yet."""
    owning = cluster_map.owning_slots
    return [
        node
        for slot, node in enumerate(cluster_map.nodes)
        if node.weight > 0
        and (node.state is NodeState.UP or (node.state is NodeState.DOWN and slot not in owning))
    ]


def hosts_of(nodes: list[Node]) -> set[tuple[str, str | int]]:
    """Returns the hosts that `nodes` run on."""
    return {node.failure_host for node in nodes}


def _found(cluster_map: ClusterMap, able: list[Node]) -> str:
    others = len(cluster_map.nodes) - len(able)
    aside = f" ({others} more are down, out, draining or of weight 0)" if others else ""
    return f"{len(able)} of this cluster can take blocks now{aside}"
