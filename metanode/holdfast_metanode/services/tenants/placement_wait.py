"""Waits until the groups have owners for the blocks of a new space."""

from __future__ import annotations

import asyncio

from holdfast_kvstore.cluster.spaces import SpaceSpec
from holdfast_kvstore.errors import Unavailable
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.state.topology.durable_requirements import is_durably_placed
from holdfast_metanode.state.topology.shard_requirements import has_places


async def wait_placed(member: MemberContext, spec: SpaceSpec, what: str, *, created: bool) -> None:
    """Returns once every group has as many owners as `spec` needs; most have them already.

    Before that, a caller would put blocks to too few owners. A new erasure-coded or durable space
    also waits for nodes that have just joined. Raises Unavailable, naming `what`, if it was
    `created` just now; an older space is served as well as possible.
    """
    all_up = created and (spec.redundancy.is_erasure_coded or spec.is_durable)
    try:
        async with asyncio.timeout(member.config.raft.command_deadline_ms / 1000):
            while not _is_placed(member, spec, all_up):
                await member.notifier.changed()
    except TimeoutError:
        if created:
            raise Unavailable(
                f"{what} was created, but placement for {spec.redundancy} has not finished yet: "
                "open it again in a moment"
            ) from None


def _is_placed(member: MemberContext, spec: SpaceSpec, all_up: bool) -> bool:
    owners = spec.redundancy.owners
    with member.machine.view() as view:
        cluster_map = view.map()
    if spec.is_durable and not is_durably_placed(cluster_map, owners):
        return False
    return has_places(cluster_map, owners, all_up=all_up)
