"""What the leader asks of a new space before it is logged."""

from __future__ import annotations

from dataclasses import replace

from holdfast_kvstore.cluster.spaces import SpaceSpec
from holdfast_kvstore.errors import FailedPrecondition, QuotaExceeded
from holdfast_metanode.state.levels import DURABLE
from holdfast_metanode.state.topology.durable_requirements import check_durable_requirements
from holdfast_metanode.state.topology.shard_requirements import check_shard_requirements, placed_on
from holdfast_metanode.state.view import StateView

SPACES_MAX = 1 << 20
"""Spaces of a cluster: data nodes are told all of them in one message."""


def check_new_space(view: StateView, spec: SpaceSpec, *, force: bool, write_quorum: int) -> None:
    """write_quorum: what the caller named, 0 for nothing.

    Raises QuotaExceeded; FailedPrecondition where its blocks would have too few nodes among those
    that groups are placed on, or fewer than the write quorum.
    """
    if view.counters().spaces >= SPACES_MAX:
        raise QuotaExceeded(
            f"cannot create the space: the cluster has reached the limit of {SPACES_MAX} spaces; "
            "delete some first"
        )
    cluster_map = view.map()
    if spec.redundancy.is_erasure_coded:
        placed = replace(cluster_map, nodes=placed_on(cluster_map))
        check_shard_requirements(placed, spec.redundancy, force=force)
    if not spec.is_durable or view.cluster().level < DURABLE:
        return  # below that level nodes do not tell of their flash, and the command is refused
    taking = check_durable_requirements(cluster_map, spec, force=force)
    if taking < write_quorum:
        raise FailedPrecondition(
            f"a write quorum of {write_quorum} needs as many data nodes with flash for durable "
            f"blocks, but only {taking} have it now: ask for {taking} or fewer"
        )
