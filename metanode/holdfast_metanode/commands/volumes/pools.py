"""Pools: the hidden durable spaces that a tenant's volumes of one redundancy share."""

from __future__ import annotations

from holdfast_kvstore.cluster.cluster_map import ClusterMap, NodeState
from holdfast_kvstore.cluster.redundancy import Redundancy
from holdfast_kvstore.cluster.spaces import DURABLE
from holdfast_kvstore.errors import FailedPrecondition, InvalidArgument
from holdfast_kvstore.objects.slices import STANDARD_CHUNK_BYTES, chunk_redundancy
from holdfast_metanode.commands.spaces.fitted import add_fitted_spaces
from holdfast_metanode.commands.spaces.manage import add_space, check_places, remove_space
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.topology.requirements import (
    able_nodes,
    check_owners_have_flash,
    hosts_of,
)
from holdfast_proto import command_pb2 as records

_DEFAULTS = ((6, "ec:4+2"), (4, "ec:2+2"), (3, "mirror:3"), (2, "mirror:2"), (0, "single"))
"""Pairs of a minimum number of hosts and the default redundancy for it."""


def default_redundancy(cluster_map: ClusterMap) -> str:
    """Returns the cheapest redundancy that tolerates as many failures as the cluster allows."""
    return next(text for hosts, text in _DEFAULTS if _durable_hosts(cluster_map) >= hosts)


def open_pool(
    change: Change, tenant_number: int, text: str, chunk_bytes_max: int, *, force: bool
) -> records.PoolRecord:
    """Returns a pool, and creates it if necessary. Raises before it changes anything.

    A new pool omits the largest size class if its chunks exceed `chunk_bytes_max`. That happens if
    the data nodes have little flash.
    """
    pool = catalog.find_pool(change.reader, tenant_number, text)
    if pool is not None:
        return pool
    redundancy = Redundancy.parse(text)
    check_cluster(change.map(), redundancy, force=force)
    pool, tenant = records.PoolRecord(), change.tenant_of_number(tenant_number)
    is_small = 0 < chunk_bytes_max < redundancy.chunk_bytes(STANDARD_CHUNK_BYTES[-1])
    for chunk_bytes in STANDARD_CHUNK_BYTES[:-1] if is_small else STANDARD_CHUNK_BYTES:
        add_space(change, tenant, space_terms(tenant_number, redundancy, chunk_bytes), hidden=True)
        pool.spaces.append(change.counters().space_last)
    add_fitted_spaces(change, tenant_number, pool.spaces)
    change.writer.put(catalog.pool_key(tenant_number, text), pool.SerializeToString())
    return pool


def space_terms(
    tenant_number: int, redundancy: Redundancy, chunk_bytes: int
) -> records.CreateSpace:
    """Returns the request that creates a pool's space for one size class."""
    scheme = chunk_redundancy(redundancy, chunk_bytes)
    return records.CreateSpace(
        tenant_number=tenant_number,
        name=f"volumes/{chunk_bytes}",
        block_bytes=chunk_bytes,
        redundancy=str(scheme),
        storage_class=DURABLE,
        write_quorum=_write_quorum(scheme),
        force=True,
    )


def remove_unused_pools(change: Change, tenant_number: int, *, with_garbage: bool = False) -> None:
    """Removes a tenant's pools that no volume or topic uses. A pool that still has slices is
    removed only if `with_garbage` is set."""
    for key, value in list(change.reader.scan(catalog.pool_key(tenant_number, ""))):
        pool = records.PoolRecord.FromString(value)
        if not pool.volumes and (with_garbage or not pool.slices):
            tenant = change.tenant_of_number(tenant_number)
            for number in pool.spaces:
                remove_space(change, tenant, change.space_of_number(tenant, number))
            change.writer.delete(key)


def _write_quorum(redundancy: Redundancy) -> int:
    """Returns the write quorum that lets one owner be down."""
    return max(1, redundancy.owners - 1)


def _durable_hosts(cluster_map: ClusterMap) -> int:
    """Counts the hosts with flash. Down nodes count too, so that an outage does not lower the
    default redundancy."""
    states = (NodeState.UP, NodeState.DOWN)
    nodes = cluster_map.nodes
    return len(hosts_of([n for n in nodes if n.takes_durable and n.weight and n.state in states]))


def check_cluster(cluster_map: ClusterMap, redundancy: Redundancy, *, force: bool) -> None:
    """Raises unless the cluster can give a volume or topic this redundancy."""
    if redundancy.parity == 1:
        raise InvalidArgument(
            f"a volume of {redundancy} could not stay both writable and redundant with a node "
            f"down: use ec:{redundancy.data}+2 or a mirror"
        )
    usable = sum(node.takes_durable for node in able_nodes(cluster_map))
    if usable < _write_quorum(redundancy):
        raise FailedPrecondition(
            f"a volume of redundancy {redundancy} needs at least {_write_quorum(redundancy)} "
            f"running data nodes with flash, and the cluster has {usable}: give data nodes a "
            "[flash] section (`holdfast up --flash SIZE`)"
        )
    check_places(cluster_map.group_count, redundancy)
    if force:
        return
    if (hosts := _durable_hosts(cluster_map)) < redundancy.owners:
        raise FailedPrecondition(
            f"a volume of redundancy {redundancy} needs data nodes with flash on "
            f"{redundancy.owners} hosts, and the cluster has {hosts}: add hosts, choose another "
            "redundancy, or accept lower fault tolerance with force (--force)"
        )
    check_owners_have_flash(cluster_map)
