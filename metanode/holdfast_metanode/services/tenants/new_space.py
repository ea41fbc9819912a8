"""Checks new spaces, volumes and topics on the leader, and waits until they have owners."""

from __future__ import annotations

import asyncio
from dataclasses import replace

from holdfast_kvstore.cluster.redundancy import Redundancy
from holdfast_kvstore.cluster.spaces import CACHE, SpaceSpec
from holdfast_kvstore.errors import FailedPrecondition, InvalidArgument, QuotaExceeded, Unavailable
from holdfast_metanode.cluster.capacity_checks import reported_loads
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.cluster.flash_room import room_bytes
from holdfast_metanode.state.namespace.catalog import pool_spaces
from holdfast_metanode.state.namespace.slice_copies import SliceOwner
from holdfast_metanode.state.topology.cache_redundancy import cache_redundancy
from holdfast_metanode.state.topology.requirements import (
    check_durable_requirements,
    check_shard_requirements,
    has_places,
    is_durably_placed,
    placed_on,
)
from holdfast_metanode.state.view import StateView
from holdfast_proto import command_pb2 as records

SPACES_MAX = 1 << 20
"""The most spaces in a cluster, because data nodes receive all of them in one message."""


def choose_redundancy(view: StateView, operation: records.CreateSpace, automatic: str) -> None:
    """Sets the redundancy of a new cache space. Raises InvalidArgument for a durable one, and
    FailedPrecondition before any data node has joined, when the space would stay unprotected."""
    if operation.storage_class not in ("", CACHE):
        raise InvalidArgument(
            f'redundancy "{automatic}" is only for cache spaces: use "mirror:N" or "ec:K+M"'
        )
    if not view.map().nodes:
        raise FailedPrecondition(
            f'redundancy "{automatic}" depends on the data nodes, and none has joined yet'
        )
    operation.redundancy = str(cache_redundancy(view.map(), automatic))
    operation.force = True  # The choice counts nodes that are down.


def check_new_space(view: StateView, spec: SpaceSpec, *, force: bool, write_quorum: int) -> None:
    """Checks that the cluster can hold a new space. `write_quorum` is 0 if none was requested.

    Raises QuotaExceeded, or FailedPrecondition if there are too few data nodes for the space's
    redundancy or write quorum.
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
    if not spec.is_durable:
        return
    taking = check_durable_requirements(cluster_map, spec, force=force)
    if taking < write_quorum:
        raise FailedPrecondition(
            f"a write quorum of {write_quorum} needs as many data nodes with flash for durable "
            f"blocks, but only {taking} have it now: ask for {taking} or fewer"
        )


async def wait_placed(member: MemberContext, spec: SpaceSpec, what: str, *, created: bool) -> None:
    """Waits until every placement group has as many owners as `spec` needs.

    Before that, a caller would put blocks to too few owners. A new erasure-coded or durable space
    also waits for nodes that have just joined. If the deadline passes and the space was just
    `created`, this raises Unavailable with `what` in its message. For an older space it returns.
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


async def durable_chunk_bytes_max(member: MemberContext) -> int:
    """Returns the largest chunk that every data node can store in a new pool, or 0 if unknown."""
    loads = await reported_loads(member)
    return min(filter(None, (load.durable_block_bytes_max for load in loads.values())), default=0)


def reencoding_room_bytes(member: MemberContext, redundancy: str) -> int:
    """Returns the flash that a change to `redundancy` may use."""
    with member.machine.view() as view:
        return room_bytes(view.map(), member.detector.loads(), Redundancy.parse(redundancy))


async def wait_pool_placed(member: MemberContext, owner: SliceOwner, what: str) -> None:
    """As `wait_placed`, for the pool that new data of a volume or topic goes to."""
    with member.machine.view() as view:
        if not (spaces := pool_spaces(view.reader, owner.tenant_number, owner.redundancy)):
            return
        widest = view.space_of_number(view.tenant_of_number(owner.tenant_number), spaces[-1])
    await wait_placed(member, SpaceSpec.decode(widest.spec), what, created=True)
