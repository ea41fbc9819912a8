"""Reports the usage of tenants and spaces. Only the leader knows how much their blocks take."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from holdfast_kvstore.cluster.cluster_map import ClusterMap
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.state.accounting.limits import describe_account
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.view import StateView, tenant_info
from holdfast_proto import command_pb2 as records
from holdfast_proto import meta_pb2 as meta


def described(
    member: MemberContext, view: StateView, tenant: records.TenantRecord
) -> meta.TenantInfo:
    """Returns a tenant with the usage that the store knows of."""
    info = tenant_info(tenant)
    info.volumes.CopyFrom(catalog.usage_of(view.reader, tenant.number))
    if (account := describe_account(view, tenant, member.share_bytes())) is not None:
        info.account.CopyFrom(account)
    return info


def add_usage(member: MemberContext, cluster_map: ClusterMap, infos: list[meta.TenantInfo]) -> None:
    """Sets each tenant's usage, if this member is the leader."""
    if member.leadership.look() is None:
        return
    usages = {info.number: info.usage for info in infos}
    for usage in usages.values():
        usage.SetInParent()
    for node in usage_loads(member, cluster_map):
        for load in node.tenants:
            if (found := usages.get(load.tenant_number)) is not None:
                found.memory_bytes += load.memory_bytes
                found.flash_bytes += load.flash_bytes
                found.node_memory_bytes_max = max(found.node_memory_bytes_max, load.memory_bytes)
                found.node_flash_bytes_max = max(found.node_flash_bytes_max, load.flash_bytes)


def add_space_usage(member: MemberContext, infos: Iterable[meta.SpaceInfo]) -> None:
    """Sets each space's usage. Raises NotLeader."""
    member.require_leader()
    with member.machine.view() as view:
        cluster_map = view.map()
    usages = {info.number: info.usage for info in infos}
    for usage in usages.values():
        usage.SetInParent()
    for node in usage_loads(member, cluster_map):
        for load in node.spaces:
            if (found := usages.get(load.space_number)) is not None:
                found.memory_bytes += load.memory_bytes
                found.flash_bytes += load.flash_bytes


def usage_loads(member: MemberContext, cluster_map: ClusterMap) -> Iterator[meta.NodeLoad]:
    """Yields the last usage that each serving node has reported."""
    for node in cluster_map.nodes:
        heard = member.detector.heard_from(node.id)
        if heard is not None and heard.usage is not None and node.is_asked:
            yield heard.usage
