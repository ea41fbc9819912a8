"""The leader's reconcile loop, which runs several times a second."""

from __future__ import annotations

import asyncio
import os

import structlog
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from holdfast_kvstore.cluster.cluster_map import CLUSTER_ID_BYTES, NodeState
from holdfast_kvstore.security.audit import Category
from holdfast_metanode.audit import events as audit
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.cluster.leadership import Leadership
from holdfast_metanode.controller.emptied_nodes import EmptiedNodes
from holdfast_metanode.controller.placement_plan import PlacementPlanner
from holdfast_metanode.controller.redirects import Pressure
from holdfast_metanode.state.durable_demand import DurableDemandCache
from holdfast_metanode.state.maintenance import windows_of
from holdfast_metanode.state.recovery import recovery_of
from holdfast_metanode.upgrade.rules import LEVEL_MAX
from holdfast_proto import command_pb2 as records
from holdfast_proto import meta_pb2 as meta
from holdfast_proto.audit_pb2 import AuditRecord
from holdfast_proto.recovery_pb2 import RecoveryCommand

_LOG = structlog.get_logger("controller")
_INTERVAL_S = 0.1
_CAUGHT_UP_ENTRIES = 100


class Reconciler:
    """Bootstraps the cluster, updates node states, places groups and promotes learners."""

    def __init__(self, member: MemberContext, leadership: Leadership, advertised: str) -> None:
        self._member = member
        self._leadership = leadership
        self._advertised = advertised
        self._planner = PlacementPlanner(member.config.nodes.settle_ms)
        self._demand = DurableDemandCache()
        self._emptied = EmptiedNodes(member)
        self._led: int | None = None
        """The number of the period of leadership to which the current round belongs."""
        self._spared: tuple[int, ...] = ()

    async def run(self) -> None:
        """Runs until it is cancelled. A refused command is retried in the next round."""
        await self._member.jobs.repeat(
            "reconcile", self._round, _INTERVAL_S, when=self._leads, at_once=True
        )

    def _leads(self) -> bool:
        """Returns whether this member leads, and resets the planner after a new election."""
        leads = self._leadership.look()
        if leads is not None and leads != self._led:
            self._planner.forget()
            self._led = leads
        return leads is not None

    async def _round(self) -> None:
        with self._member.machine.view() as view:
            bootstrapped = view.bootstrapped()
            serves, recovery = view.rules().serves, recovery_of(view.reader)
        if not bootstrapped:
            await self._bootstrap()
            return
        if serves and recovery.awaits_nodes:
            await self._resume(recovery.map_epoch)
            return
        self._member.reports.clear()
        await self._register()
        if serves:
            await self._judge()
            await self._place()
        else:  # Heartbeats are refused during the migration, so their absence must not count.
            self._member.detector.start(self._member.clock.monotonic_ms())
        await self._promote()

    async def _resume(self, restored_epoch: int) -> None:
        member = self._member
        with member.machine.view() as view:
            restored = view.map()
        if member.reports.are_enough(restored, restored_epoch, member.clock.monotonic_ms()):
            resume = RecoveryCommand(resume=member.reports.highest)
            await member.proposer.propose(records.Command(recovery=resume))
            member.detector.start(member.clock.monotonic_ms())
            _LOG.warning("serving in recovery mode until `holdfast backup finish`")

    async def _bootstrap(self) -> None:
        config = self._member.config
        cluster = config.cluster
        command = records.Command(
            bootstrap_cluster=records.BootstrapCluster(
                cluster_id=os.urandom(CLUSTER_ID_BYTES),
                signing_key=Ed25519PrivateKey.generate().private_bytes_raw(),
                group_count=cluster.group_count,
                width=cluster.width,
                members=[
                    records.RegisterMember(id=found.id, address=found.address, level_max=LEVEL_MAX)
                    for found in cluster.initial_members
                ],
            )
        )
        await self._member.proposer.propose(command)
        _LOG.info("cluster bootstrapped", groups=cluster.group_count, level=LEVEL_MAX)

    async def _register(self) -> None:
        """Registers the leader's own address. Followers register theirs through the leader."""
        member_id = self._member.config.member.id
        with self._member.machine.view() as view:
            mine = [found for found in view.members() if found.id == member_id]
        wanted = records.RegisterMember(id=member_id, address=self._advertised, level_max=LEVEL_MAX)
        if mine != [wanted]:
            await self._member.proposer.propose(records.Command(register_member=wanted))

    async def _judge(self) -> None:
        with self._member.machine.view() as view:
            cluster_map = view.map()
            resting = windows_of(view.reader, self._member.clock.unix_ms())
        # If the process was paused earlier in this round, the detector must learn of it first.
        self._leadership.look()
        now_ms = self._member.clock.monotonic_ms()
        verdicts = self._member.detector.judge(cluster_map, now_ms)
        self._tell_spared(self._member.detector.spared)
        for verdict in verdicts:
            if self._leadership.look() != self._led:
                return  # The verdicts are stale: another leader may have received heartbeats since.
            if verdict.state is NodeState.OUT and verdict.node.host in resting:
                continue
            if not self._member.detector.holds(verdict, self._member.clock.monotonic_ms()):
                continue
            command = records.Command(
                set_node_state=records.SetNodeState(
                    node=verdict.node.id,
                    incarnation=verdict.node.incarnation,
                    state=meta.NodeState.ValueType(verdict.state),
                )
            )
            target = f"node={verdict.node.id} state=out"
            if verdict.state is NodeState.OUT:
                record = AuditRecord(actor="leader", action="SetNodeState", target=target)
                record.category = Category.OPERATOR
                command.audit.CopyFrom(record)
            await self._member.proposer.propose(command)
            _LOG.info(
                "data node state changed", node=verdict.node.id, state=verdict.state.name.lower()
            )
            if verdict.state is NodeState.OUT:
                audit.succeeded("leader", "SetNodeState", target, "")

    def _tell_spared(self, spared: tuple[int, ...]) -> None:
        if spared and spared != self._spared:
            _LOG.warning(
                "most data nodes are missing heartbeats; not marking any of them out", nodes=spared
            )
        self._spared = spared

    async def _place(self) -> None:
        with self._member.machine.view() as view:
            cluster_map, demand = view.map(), self._demand.of(view)
        loads = self._member.detector.loads()
        full = frozenset(node for node, load in loads.items() if demand.is_full(load))
        pressure = Pressure(full, demand.owners_max)
        cluster_map = await self._emptied.planner_map(cluster_map, demand, loads)
        if not self._planner.is_due(cluster_map, self._member.clock.monotonic_ms(), pressure):
            return
        with self._member.machine.view() as view:
            if view.map().epoch != cluster_map.epoch:
                return
            moves = dict(view.moves()) if cluster_map.durable else {}
        plan = await asyncio.to_thread(self._planner.plan, cluster_map, moves, pressure)
        if plan is not None:
            command = records.Command(
                set_placement=records.SetPlacement(
                    base_epoch=plan.base_epoch, owners=plan.owners.astype("<i2").tobytes()
                )
            )
            await self._member.proposer.propose(command)
            _LOG.info("placement updated", base_epoch=plan.base_epoch)
        self._planner.planned(cluster_map, pressure)

    async def _promote(self) -> None:
        status = self._member.host.status
        learners = status.configuration.learners
        if not learners or status.configuration.joint:
            return
        for found in status.progress:
            behind = status.last_index - found.matched
            # Require `matched` > 0. In a short log, a member that never responded would otherwise
            # count as caught up.
            caught_up = found.matched > 0 and behind <= _CAUGHT_UP_ENTRIES
            if found.learner and found.recently_active and caught_up:
                await self._member.proposer.change_members(("add_voter", found.member_id))
                _LOG.info("member promoted", member=found.member_id)
                return
