"""Checks that a cluster has enough nodes with flash for the blocks of a durable space."""

from __future__ import annotations

import numpy as np

from holdfast_kvstore.cluster.cluster_map import HOLE, ClusterMap
from holdfast_kvstore.cluster.spaces import SpaceSpec
from holdfast_kvstore.errors import FailedPrecondition
from holdfast_metanode.state.topology.shard_requirements import able_nodes, hosts_of


def check_durable_requirements(cluster_map: ClusterMap, spec: SpaceSpec, *, force: bool) -> int:
    """How many nodes take the blocks of a durable space.

    Raises FailedPrecondition where its blocks would survive less than its redundancy promises once
    they are stored, and where nodes without flash own groups, which these would have to give away.
    force: only where its blocks could not even be read.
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
    """Whether only nodes that take durable blocks stand in the first `owners` places."""
    slots = np.unique(cluster_map.owners[:, :owners]).tolist()
    return all(slot == HOLE or cluster_map.nodes[slot].takes_durable for slot in slots)
