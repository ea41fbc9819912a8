"""Describes data nodes and members for operators, and checks whether a node may drain."""

from __future__ import annotations

from holdfast_kvstore.cluster.cluster_map import ClusterMap, Node, NodeState
from holdfast_kvstore.errors import FailedPrecondition
from holdfast_kvstore.settings.addresses import TLS_SCHEME
from holdfast_kvstore.version import VERSION
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.state.durable_demand import DurableDemand
from holdfast_metanode.state.maintenance import windows_of
from holdfast_metanode.state.topology.moving import groups_to_move
from holdfast_proto import meta_pb2 as meta
from holdfast_proto.jobs_pb2 import DaemonJobs


def node_infos(
    member: MemberContext, cluster_map: ClusterMap, demand: DurableDemand
) -> list[meta.NodeInfo]:
    """Describes every data node. Only the leader can fill in heartbeat ages and loads."""
    moving = groups_to_move(cluster_map).tolist()
    if not cluster_map.nodes:
        return []
    first = cluster_map.loads()[0].tolist()
    with member.machine.view() as view:
        windows = windows_of(view.reader, member.clock.unix_ms())
    found = []
    for slot, node in enumerate(cluster_map.nodes):
        info = meta.NodeInfo(
            id=node.id,
            incarnation=node.incarnation,
            tcp_address=node.tcp_address.removeprefix(TLS_SCHEME),
            tls=node.tcp_address.startswith(TLS_SCHEME),
            unix_path=node.unix_path,
            boot_id=node.boot_id,
            host=node.host,
            rack=node.rack,
            weight=node.weight,
            state=meta.NodeState.ValueType(node.state),
            groups=first[slot],
            groups_to_move=moving[slot],
            takes_durable=node.takes_durable,
            maintenance_until_ms=windows.get(node.host, 0),
        )
        heard = member.detector.heard_from(node.id)
        if heard is not None:
            info.heartbeat_age_ms = max(0, member.clock.monotonic_ms() - heard.at_ms)
            info.load.CopyFrom(heard.load)
            for name in ("tenants", "spaces", "traffic", "tenant_traffic", "jobs"):
                info.load.ClearField(name)
            info.load.chunks_to_rebuild = lacking_chunks(member, node.id)
            info.durable_full = demand.is_full(heard.load)
        found.append(info)
    return found


def lacking_chunks(member: MemberContext, node_id: int) -> int:
    """Returns how many chunks a node lacks, by its own count or by that of writers."""
    heard = member.detector.heard_from(node_id)
    missed = member.missed_writes.unrepaired(member.host.role_status.term, node_id)
    return max(missed, heard.load.chunks_to_rebuild if heard else 0)


def member_statuses(member: MemberContext) -> list[meta.MemberStatus]:
    """Describes every member. Only the leader knows their log positions and reachability."""
    status = member.host.status
    progress = {found.member_id: found for found in status.progress}
    configuration = status.configuration
    statuses = []
    for member_id in sorted({*configuration.voters, *configuration.learners}):
        found = progress.get(member_id)
        own = member_id == status.member_id
        statuses.append(
            meta.MemberStatus(
                id=member_id,
                address=member.peer_addresses.address_of(member_id) or "",
                leader=member_id == member.host.role_status.leader,
                learner=member_id in configuration.learners,
                match_index=found.matched if found else 0,
                reachable=own or bool(found and found.recently_active),
                version=VERSION if own else member.peer_versions.get(member_id, ""),
            )
        )
    return statuses


def daemon_jobs(member: MemberContext, status: meta.StatusReply) -> list[DaemonJobs]:
    """Returns the jobs that the daemons in `status` have last reported to this member."""
    of_members = member.peer_jobs | {member.config.member.id: member.jobs.report()}
    loads = member.detector.loads()
    found = [
        *(("metanode", it.id, of_members.get(it.id, ())) for it in status.members),
        *(("datanode", it.id, loads[it.id].jobs) for it in status.nodes if it.id in loads),
        *(("gateway", f"{it.protocol} {it.gateway.address}", it.jobs) for it in status.gateways),
    ]
    return [DaemonJobs(kind=kind, name=str(name), jobs=jobs) for kind, name, jobs in found if jobs]


def check_drain(cluster_map: ClusterMap, node_id: int) -> None:
    """Raises NotFound, and FailedPrecondition while no other node could take the blocks."""
    if cluster_map.node(node_id).state is NodeState.DRAINING:
        return
    others = [node for node in cluster_map.nodes if node.id != node_id]
    if any(node.state is NodeState.UP and node.weight > 0 for node in others):
        return
    found = ", ".join(map(_described, others)) or "there is no other"
    raise FailedPrecondition(
        f"cannot drain node {node_id}: no other data node could take its blocks now ({found}); "
        "start one or add one, then try again"
    )


def _described(node: Node) -> str:
    state = node.state.name.lower()
    return f"node {node.id} is {state}" + ("" if node.weight else " with weight 0")
