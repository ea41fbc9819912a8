"""Checks whether durable data survives a node's removal, or a host's maintenance."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from dataclasses import replace

import numpy as np

from holdfast_kvstore.cluster.cluster_map import HOLE, ClusterMap, NodeState
from holdfast_kvstore.cluster.redundancy import Redundancy
from holdfast_kvstore.cluster.spaces import SpaceSpec
from holdfast_kvstore.cluster.survival import survival_of
from holdfast_kvstore.errors import FailedPrecondition, InvalidArgument, NotFound
from holdfast_kvstore.settings.addresses import TLS_SCHEME, split_address
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.commands.audit.logs import archive_redundancy
from holdfast_metanode.services.operators.node_info import lacking_chunks, member_statuses
from holdfast_metanode.state.maintenance import windows_of
from holdfast_metanode.state.namespace.former_pools import former_pools, former_spaces
from holdfast_metanode.state.view import ARCHIVE_TENANT, StateView
from holdfast_proto.meta_pb2 import MaintenanceRequest

MAINTENANCE_S_MAX = 7 * 86_400
_HOSTS_NAMED_MAX = 8


def _durable_spaces(view: StateView) -> Iterator[SpaceSpec]:
    specs = (SpaceSpec.decode(record.spec) for record in view.spaces())
    return (spec for spec in specs if spec.is_durable)


def check_enough_remain(member: MemberContext, node_id: int) -> None:
    """Raises FailedPrecondition if too few nodes would remain for the owners of durable blocks.

    The audit archive does not count, because its redundancy is lowered as the cluster shrinks.
    """
    with member.machine.view() as view:
        remaining = sum(
            node.id != node_id
            and node.takes_durable
            and node.weight > 0
            and node.state is NodeState.UP
            for node in view.map().nodes
        )
        former = [
            it
            for it in former_pools(view.reader)
            if Redundancy.parse(it.redundancy).owners > remaining
        ]
        ignored = {number for pool in former for number in pool.record.spaces}
        needed = max(
            (
                1 if spec.tenant_number == ARCHIVE_TENANT else spec.redundancy.owners
                for spec in _durable_spaces(view)
                if spec.number not in ignored
            ),
            default=0,
        )
        in_use = next(iter(former), None)
        tenant = in_use and view.tenant_of_number(in_use.tenant_number).name
    if remaining < needed:
        raise FailedPrecondition(
            f"the blocks of durable spaces need {needed} data nodes that have flash for them and "
            f"are up; {remaining} are left without node {node_id}: add another one first"
        )
    if in_use is not None:
        raise FailedPrecondition(
            f"the old copies of tenant {tenant!r} with its former redundancy {in_use.redundancy} "
            f"need more data nodes than the {remaining} that are left without node {node_id}: "
            "wait until they are deleted, and release the backups that hold them"
        )


def check_maintenance(member: MemberContext, request: MaintenanceRequest) -> None:
    """Raises NotFound or InvalidArgument, and FailedPrecondition if data would be unreadable."""
    if request.duration_s > MAINTENANCE_S_MAX:
        raise InvalidArgument("maintenance can last for at most 7 days: drain the nodes instead")
    with member.machine.view() as view:
        cluster_map, windows = view.map(), windows_of(view.reader, member.clock.unix_ms())
        hosts = sorted({node.host for node in cluster_map.nodes})
        if request.host not in (*hosts, *windows):
            known = ", ".join(hosts[:_HOSTS_NAMED_MAX]) + ", ..." * (len(hosts) > _HOSTS_NAMED_MAX)
            raise NotFound(
                f"no data node runs on host {request.host[:256]!r}; the hosts are {known}"
            )
        if request.force or not request.duration_s:
            return
        former, archive = former_spaces(view.reader), archive_redundancy(view)
        used = {
            spec.redundancy
            for spec in _durable_spaces(view)
            if spec.number not in former
            and (spec.tenant_number != ARCHIVE_TENANT or spec.redundancy == archive)
        }
    lacking = {node for node in member.detector.loads() if lacking_chunks(member, node)}
    without = _without(cluster_map, {request.host, *windows}, lacking)
    for redundancy in sorted(used, key=str):
        if survival_of(without, redundancy).groups_lost or _lacks_moved(without, redundancy):
            away = sorted({it.host for it in without.nodes if not it.is_asked} - {request.host})
            others = f", beside {', '.join(away[:_HOSTS_NAMED_MAX])}" if away else ""
            raise FailedPrecondition(
                f"data of redundancy {redundancy} would be unreadable without host {request.host}"
                f"{others}: wait until the other hosts are back and rebuilt, raise that "
                "redundancy, or accept it with force (--force)"
            )
    _check_members(member, cluster_map, request.host, windows)


def _without(cluster_map: ClusterMap, hosts: Collection[str], lacking: set[int]) -> ClusterMap:
    nodes = (
        replace(node, state=NodeState.DOWN) if node.host in hosts or node.id in lacking else node
        for node in cluster_map.nodes
    )
    return replace(cluster_map, nodes=tuple(nodes))


def _lacks_moved(cluster_map: ClusterMap, redundancy: Redundancy) -> bool:
    """Returns whether some group could not be read, because too few of its owners run. For a moving
    group, the previous owners count."""
    before = np.where(cluster_map.previous != HOLE, cluster_map.previous, cluster_map.owners)
    is_up = np.array([node.is_asked for node in cluster_map.nodes] + [False])
    return bool((is_up[before[:, : redundancy.owners]].sum(axis=1) < redundancy.data).any())


def _check_members(
    member: MemberContext, cluster_map: ClusterMap, host: str, windows: Collection[str]
) -> None:
    """Raises FailedPrecondition if the members would lose their majority without `host`.

    A member counts as being on a host if its address is that host's name or unique address.
    """
    hosts_at: dict[str, set[str]] = {}
    for node in cluster_map.nodes:
        for name in (node.host, split_address(node.tcp_address.removeprefix(TLS_SCHEME))[0]):
            hosts_at.setdefault(name, set()).add(node.host)
    voters = [it for it in member_statuses(member) if not it.learner and it.address]
    at = {it.id: hosts_at.get(split_address(it.address)[0], set()) for it in voters}
    leaving = {
        number for number, hosts in at.items() if len(hosts) == 1 and hosts <= {host, *windows}
    }
    left = [it for it in voters if it.id not in leaving and it.id not in member.silent_peers]
    if {host} in at.values() and 2 * len(left) <= len(voters):
        raise FailedPrecondition(
            f"no majority of the metadata nodes would be running without host {host}: start the "
            "others, or accept it with force (--force)"
        )
