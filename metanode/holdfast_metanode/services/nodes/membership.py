"""The service for data nodes: joins, heartbeats, finished moves and the cluster view."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

from holdfast_kvstore.cluster.cluster_map import ClusterMap, NodeState
from holdfast_kvstore.errors import FailedPrecondition, NotFound, Unavailable, WrongCluster
from holdfast_kvstore.qos.shares import DemandTable
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.security.secret import CLOCK_HEADER
from holdfast_kvstore.settings.addresses import TLS_SCHEME
from holdfast_kvstore.upgrade import older_release
from holdfast_metanode.audit.rules import audited, not_audited
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.cluster.flash_marks import log_reported_marks
from holdfast_metanode.cluster.rollback import check_witness, witness_of
from holdfast_metanode.cluster.updates import NodeUpdates
from holdfast_metanode.services.calls.refusals import count_reported
from holdfast_metanode.services.operators.admin import whole_weight
from holdfast_metanode.state import recovery
from holdfast_metanode.state.flash_marks import describe_flash
from holdfast_metanode.state.view import StateView
from holdfast_proto import command_pb2 as records
from holdfast_proto import meta_pb2 as meta
from holdfast_proto.audit_pb2 import AuditRecord
from holdfast_proto.meta_pb2_grpc import MembershipServicer
from holdfast_proto.recovery_pb2 import NodeKnowledge, RecoveryRecord

_PUSH_INTERVAL_S = 0.02
_TIME_DIGITS_MAX = 15


class MembershipService(MembershipServicer):
    """Heartbeats and joins go to the leader; the view may be watched on any member."""

    def __init__(self, member: MemberContext) -> None:
        self._member = member
        self._updates = NodeUpdates()
        self._demands = DemandTable(4 * member.config.nodes.heartbeat_interval_ms)
        self._serving = (0, 0)
        """A cached epoch, and the number of nodes that serve in it."""

    @audited("id")
    async def Join(self, request: meta.JoinRequest, context: Any) -> meta.JoinReply:
        member = self._member
        self._hear_witness(request)
        with member.machine.view() as view:
            cluster = view.cluster()
            if request.cluster_id == cluster.cluster_id:
                self._hear_clock(view, request.id, context, request.boot_id)
        await check_witness(member, request.witness, request.id)
        with member.machine.view() as view:
            _check_reported(view)
        cluster_id = cluster.cluster_id
        if request.cluster_id and request.cluster_id != cluster_id:
            raise WrongCluster(request.cluster_id.hex(), cluster_id.hex())
        self._check_tls(request.tcp_address)
        if request.is_id_from_flash:
            self._check_not_running(request)
        # First commit the flash marks (see `flash_marks`) from recent heartbeats. The reply
        # contains the node's committed mark, and the join discards its last heartbeat, which may
        # have a newer one.
        await log_reported_marks(member)
        await self._follow_capacity(request)
        command = records.Command(
            join_node=records.JoinNode(
                id=request.id,
                incarnation=request.incarnation,
                tcp_address=request.tcp_address,
                unix_path=request.unix_path,
                boot_id=request.boot_id,
                host=request.host,
                rack=request.rack,
                weight=whole_weight(request.weight) or 1,
                capacity_bytes=request.capacity_bytes,
                takes_durable=request.takes_durable,
            )
        )
        result = await member.proposer.propose(command, request.client_id, request.sequence)
        node_id = result.node.id
        load = meta.NodeLoad(capacity_bytes=request.capacity_bytes)
        member.detector.expect(node_id, request.incarnation, load, member.clock.monotonic_ms())
        reply = meta.JoinReply(
            id=node_id,
            cluster_id=cluster_id,
            heartbeat_interval_ms=member.config.nodes.heartbeat_interval_ms,
            member_addresses=member.peer_addresses.addresses(),
            epoch=result.node.epoch,
        )
        with member.machine.view() as view:
            describe_flash(view.reader, request.incarnation, reply)
            # The disk of a removed node is lost, too.
            was_any_removed = view.counters().node_last > len(view.map().nodes)
            reply.others_were_replaced |= reply.flash_was_replaced and was_any_removed
        return reply

    async def _follow_capacity(self, request: meta.JoinRequest) -> None:
        """Gives a returning node the weight that it reports, unless its weight was set by hand: a
        default weight is the MiB of its capacity. Call it before the join replaces that."""
        with self._member.machine.view() as view:
            known = next((it for it in view.map().nodes if it.id == request.id), None)
        weight = whole_weight(request.weight)
        if known and weight and weight != known.weight == known.capacity_bytes >> 20:
            change = records.SetWeight(node=known.id, weight=weight)
            await self._member.proposer.propose(records.Command(set_weight=change))

    def _hear_witness(self, request: meta.JoinRequest | meta.HeartbeatRequest) -> None:
        """On a follower, gives `LogGuard` the log position that a data node saw. Raises NotLeader,
        or refuses a node that is too old to send one."""
        if not request.HasField("witness"):
            raise older_release("this data node")
        if not self._member.leads():
            self._member.host.guard.hear_witness(request.witness)
        self._member.require_leader()

    def _check_not_running(self, request: meta.JoinRequest) -> None:
        """Raises Unavailable if the joining node's drive may be a copy of a running node's
        drive."""
        with self._member.machine.view() as view:
            node = next((it for it in view.map().nodes if it.id == request.id), None)
        if node is None or node.tcp_address == request.tcp_address or not node.is_asked:
            return
        raise Unavailable(
            f"the drive belongs to node {node.id}, which is running on host {node.host} at "
            f"{node.tcp_address}: stop that node, or attach another drive"
        )

    def _hear_clock(self, view: StateView, node_id: int, context: Any, boot_id: str = "") -> None:
        """Notes a node's time of day."""
        try:
            node = view.map().node(node_id)
        except NotFound:
            return
        told = context.headers.get(CLOCK_HEADER, "")
        if told.isdecimal() and len(told) < _TIME_DIGITS_MAX:
            self._member.clock.hear(f"data node {node.id}", boot_id or node.boot_id, int(told))

    def _check_tls(self, address: str) -> None:
        has_tls = address.startswith(TLS_SCHEME)
        if self._member.config.nodes.require_tls and not has_tls:
            raise FailedPrecondition(
                "this cluster accepts only data nodes with TLS (nodes.require_tls): add [tls] to "
                "the data node's configuration"
            )
        if has_tls and not self._member.node_ca():
            raise FailedPrecondition(
                "the data node has [tls], but clients could not verify it: set nodes.ca_file on "
                "the metadata nodes"
            )

    @not_audited
    async def Heartbeat(self, request: meta.HeartbeatRequest, context: Any) -> meta.HeartbeatReply:
        member = self._member
        self._hear_witness(request)
        with member.machine.view() as view:
            self._hear_clock(view, request.id, context)
        await check_witness(member, request.witness, request.id)
        with member.machine.view() as view:
            _check_reported(view)
            cluster_map, view_version = view.map(), view.counters().view_version
            count_reported(member.refusals, view, request.refusals, AuditRecord(node=request.id))
        try:
            node = cluster_map.node(request.id)
        except NotFound:
            return meta.HeartbeatReply(epoch=cluster_map.epoch, unknown=True)
        term, now_ms = member.host.role_status.term, member.clock.monotonic_ms()
        sickness, is_current = member.detector.sickness, node.incarnation == request.incarnation
        if is_current:
            sickness.hear(request, now_ms)
        is_excluded = node.id in sickness.excluded
        # An excluded node that is out must not join again, or it would keep its groups.
        known = is_current and (is_excluded or node.state is not NodeState.OUT)
        counts = not (is_excluded or request.is_excluded)
        member.cache.hear(term, node.id, request.cache, now_ms / 1000)
        has_usage = False
        if known:
            heard = member.detector.hear(
                node.id,
                node.incarnation,
                request.load,
                now_ms,
                omits_usage=request.omits_usage,
                counts=counts,
            )
            has_usage = heard.usage is not None
        join_again = not known or node.takes_durable != request.takes_durable
        # The node lease is shorter than `down_after_ms`, by a margin for clock drift.
        lease_ms = member.config.nodes.down_after_ms * 3 // 4
        return meta.HeartbeatReply(
            epoch=cluster_map.epoch,
            unknown=join_again,
            lease_ms=lease_ms if counts else 0,
            is_excluded=is_excluded,
            up_since_epoch=member.detector.up_since.get(node.id, 0) if node.is_asked else 0,
            time_ms=0 if member.clock.is_in_doubt else member.clock.unix_ms(),
            client_share=sickness.client_share,
            has_usage=has_usage,
            demands=self._sum_demand(request, cluster_map),
            witness=witness_of(member),
            missed=self._count_missed(request, cluster_map),
            cache_term=term,
            view_version=view_version,
        )

    def _count_missed(
        self, request: meta.HeartbeatRequest, cluster_map: ClusterMap
    ) -> meta.MissedWrites:
        nodes = {node.id for node in cluster_map.nodes} if request.missed_writes else ()
        term = self._member.host.role_status.term
        return self._member.missed_writes.note_heartbeat(
            term, request.id, request.repaired, request.missed_writes, nodes
        )

    def _sum_demand(
        self, request: meta.HeartbeatRequest, cluster_map: ClusterMap
    ) -> meta.DemandTotals:
        if self._serving[0] != cluster_map.epoch:
            self._serving = (cluster_map.epoch, sum(node.is_asked for node in cluster_map.nodes))
        now_ms = self._member.clock.monotonic_ms()
        return self._demands.exchange(request.id, request.demands, self._serving[1], now_ms)

    @audited("id")
    async def Leave(self, request: meta.LeaveRequest, context: Any) -> meta.LeaveReply:
        # A node that shuts down will probably return, so it is marked down and keeps its groups.
        self._member.require_leader()
        command = records.Command(
            set_node_state=records.SetNodeState(
                node=request.id,
                incarnation=request.incarnation,
                state=meta.NODE_STATE_DOWN,
            )
        )
        detector = self._member.detector
        heard = detector.heard_from(request.id)
        if heard is not None and heard.incarnation == request.incarnation:
            detector.left(request.id)  # Keeps its recent heartbeat from marking it up again.
        await self._member.proposer.propose(command)
        detector.left(request.id)
        return meta.LeaveReply()

    @not_audited
    async def MovesDone(self, request: meta.MovesDoneRequest, context: Any) -> meta.MovesDoneReply:
        self._member.require_leader()
        command = records.Command(
            moves_done=records.MovesDone(
                node=request.id,
                incarnation=request.incarnation,
                epoch=request.epoch,
                groups=request.groups,
            )
        )
        result = await self._member.proposer.propose(command)
        return meta.MovesDoneReply(epoch=result.map.epoch)

    @not_audited
    async def WatchNode(
        self, request: meta.WatchNodeRequest, context: Any
    ) -> AsyncIterator[meta.NodeView]:
        notifier = self._member.notifier
        await self._member.proposer.read_point()
        sent = request.known_version
        while True:
            with self._member.machine.view() as view:
                recovery.check_resumed(view.reader)
                reply = self._updates.reply(view, sent, as_delta=request.accepts_deltas)
            if reply.version > sent:
                sent = reply.version
                yield reply
                # Bursts of changes go out together.
                await asyncio.sleep(_PUSH_INTERVAL_S)
            elif notifier.version >= reply.version:
                await notifier.changed()
            else:
                notifier.refresh()

    @not_audited
    async def PeerTicket(self, request: meta.PeerTicketRequest, context: Any) -> meta.Ticket:
        with self._member.machine.view() as view:
            # Note the node's clock here, not only in heartbeats. After an outage, tickets are
            # issued only once enough clocks agree, and the node needs this ticket before its first
            # heartbeat.
            self._hear_clock(view, request.id, context)
            node, cluster = view.map().node(request.id), view.cluster()
        if node.incarnation != request.incarnation:
            raise FailedPrecondition(
                f"node {node.id} is at incarnation {node.incarnation}, not {request.incarnation}: "
                "join again"
            )
        return self._member.tickets.for_node(cluster, node.id)

    @not_audited
    async def ReportKnowledge(self, request: NodeKnowledge, context: Any) -> RecoveryRecord:
        member = self._member
        member.require_leader()
        with member.machine.view() as view:
            cluster_id, record = view.cluster().cluster_id, recovery.recovery_of(view.reader)
        if request.cluster_id and request.cluster_id != cluster_id:
            raise WrongCluster(request.cluster_id.hex(), cluster_id.hex())
        if record.awaits_nodes:
            member.reports.add(request, member.clock.monotonic_ms())
        return record


def _check_reported(view: StateView) -> None:
    if recovery.recovery_of(view.reader).awaits_nodes:
        raise FailedPrecondition(
            "the metadata was restored, and the cluster waits for the reports of its data nodes",
            reason=Reason.RESTORED,
        )
