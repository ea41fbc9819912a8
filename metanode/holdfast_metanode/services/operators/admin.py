"""The `Admin` service, with which operators manage tenants, data nodes and members."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterable
from itertools import islice
from typing import Any

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from holdfast_kvstore.cluster.cluster_map import ClusterMap, Int32Array
from holdfast_kvstore.cluster.spaces import SpaceSpec
from holdfast_kvstore.errors import FailedPrecondition, InvalidArgument, NotFound
from holdfast_metanode.audit.call import CALL
from holdfast_metanode.audit.rules import audited, not_audited
from holdfast_metanode.auth import api_keys
from holdfast_metanode.auth.ticket_issuer import NEWEST_SIGNS_AFTER_S
from holdfast_metanode.cluster.capacity_checks import (
    check_rest_fits,
    place_without,
    reported_loads,
)
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.cluster.membership import add_member, remove_member, transfer_leader
from holdfast_metanode.cluster.rollback import report_rollback
from holdfast_metanode.commands.tenants.manage import KEYS_MAX
from holdfast_metanode.services.cache_reports import read_cache_report
from holdfast_metanode.services.hit_rates import hit_rates
from holdfast_metanode.services.operators import old_keys
from holdfast_metanode.services.operators.absences import check_enough_remain, check_maintenance
from holdfast_metanode.services.operators.activity import read_activity
from holdfast_metanode.services.operators.node_info import (
    check_drain,
    daemon_jobs,
    member_statuses,
    node_infos,
)
from holdfast_metanode.services.survivals import Survivals
from holdfast_metanode.services.usage import add_space_usage, add_usage, described
from holdfast_metanode.state import maintenance
from holdfast_metanode.state.access import api_key_id
from holdfast_metanode.state.backups import kept_backups
from holdfast_metanode.state.durable_demand import DurableDemand, DurableDemandCache
from holdfast_metanode.state.recovery import recovery_of
from holdfast_metanode.state.topology.requirements import placed_on
from holdfast_metanode.state.view import space_info, tenant_info
from holdfast_metanode.upgrade.rules import LEVEL_MAX
from holdfast_proto import accounts_pb2
from holdfast_proto import activity_pb2 as activity
from holdfast_proto import cache_pb2 as cache
from holdfast_proto import command_pb2 as records
from holdfast_proto import meta_pb2 as meta
from holdfast_proto.meta_pb2_grpc import AdminServicer

_PAGE_SPACES = 1_000


class AdminService(AdminServicer):
    """Changes go through the leader; lists are read at a confirmed read point on any member."""

    def __init__(self, member: MemberContext) -> None:
        self._member = member
        self._survivals = Survivals()
        self._demand = DurableDemandCache()
        self._taking_out = asyncio.Lock()
        """Serializes drains and maintenance, so that each safety check sees the previous change."""
        self._placing: tuple[object, asyncio.Future[Int32Array]] | None = None
        self._changing_keys = asyncio.Lock()
        """Serializes changes of API keys, so that audit records name the right revoked keys."""

    @not_audited
    async def Status(self, request: meta.StatusRequest, context: Any) -> meta.StatusReply:
        # Status needs no leader, because operators need it most when there is none.
        member = self._member
        role_status = member.host.role_status
        report_rollback(member)
        with member.machine.view() as view:
            counters, registered = view.counters(), view.members()
            bootstrapped = view.bootstrapped()
            cluster = view.cluster() if bootstrapped else records.ClusterRecord()
            cluster_map = view.map() if bootstrapped else None
            demand = self._demand.of(view)
            nodes = node_infos(member, cluster_map, demand) if cluster_map else []
            survivals = self._survivals.of(view, nodes) if bootstrapped else []
            recovery, backups = recovery_of(view.reader), kept_backups(view.reader)
            scan = member.scans.summary(view.reader)
            hit_rate = hit_rates(member, view).get(None) if role_status.leads else None
        levels = [found.level_max for found in registered] or [LEVEL_MAX]
        reply = meta.StatusReply(
            cluster_id=cluster.cluster_id,
            epoch=cluster_map.epoch if cluster_map else 0,
            group_count=cluster_map.group_count if cluster_map else 0,
            leader_id=role_status.leader or 0,
            term=role_status.term,
            commit_index=member.host.status.commit,
            applied_index=role_status.applied,
            level=cluster.level,
            level_max=min(levels),
            members=member_statuses(member),
            nodes=nodes,
            tenants=counters.tenants,
            spaces=counters.spaces,
            log_syncs=member.host.log_syncs,
            commands_applied=counters.commands,
            survivals=survivals,
            recovery=recovery,
            backups=backups,
            problems=member.problems.current(),
            scan=scan,
            hit_rate=hit_rate,
            gateways=member.gateways.announcements(member.clock.monotonic_ms()),
            durable_spaces=counters.durable_spaces,
            durable_chunk_bytes_max=demand.chunk_bytes_max,
        )
        if request.with_jobs:
            reply.daemon_jobs.extend(daemon_jobs(member, reply))
        for gateway in reply.gateways:
            gateway.ClearField("jobs")
        return reply

    @not_audited
    async def ReadActivity(
        self, request: activity.ActivityRequest, context: Any
    ) -> activity.ActivityReply:
        self._member.require_leader()
        with self._member.machine.view() as view:
            number = view.tenant(request.tenant).number if request.tenant else None
        return read_activity(self._member, request, number)

    @not_audited
    async def ReadCacheReport(
        self, request: cache.CacheReportRequest, context: Any
    ) -> cache.CacheReport:
        with await self._member.confirmed_view() as view:
            tenant = view.tenant(request.tenant)
        return read_cache_report(self._member, tenant)

    # ------------------------------------------------------------------------ tenants

    @audited("name")
    async def CreateTenant(
        self, request: meta.CreateTenantRequest, context: Any
    ) -> meta.CreateTenantReply:
        key, stored = self._new_key(request.name, request.client_id, request.sequence)
        command = records.Command(
            create_tenant=records.CreateTenant(
                name=request.name, limit_bytes=request.limit_bytes, key=stored
            )
        )
        result = await self._propose(command, request)
        key = self._stored_key(key, request, result.tenant)
        return meta.CreateTenantReply(tenant=tenant_info(result.tenant), api_key=key)

    @audited("name")
    async def RotateKey(self, request: meta.TenantRequest, context: Any) -> meta.CreateTenantReply:
        key, stored = self._new_key(request.name, request.client_id, request.sequence)
        command = records.Command(rotate_key=records.RotateKey(name=request.name, key=stored))
        result = await self._revoke_keys(command, request, kept=KEYS_MAX - 1)
        key = self._stored_key(key, request, result.tenant)
        return meta.CreateTenantReply(tenant=tenant_info(result.tenant), api_key=key)

    def _new_key(self, tenant: str, client_id: bytes, sequence: int) -> tuple[str, records.KeyHash]:
        nonce = client_id + sequence.to_bytes(8, "big") if client_id else os.urandom(32)
        key = api_keys.derive_key(self._member.secret, tenant, nonce)
        stored = api_keys.hash_key(key, os.urandom(api_keys.SALT_BYTES))
        CALL.get().note = f"id={api_key_id(stored)}"
        return key, stored

    async def _revoke_keys(
        self, command: records.Command, request: meta.TenantRequest, kept: int
    ) -> records.Result:
        """Proposes a command that keeps `kept` API keys, and audits which ones it revokes."""
        self._member.require_leader()
        async with self._changing_keys:
            with await self._member.confirmed_view() as view:
                number = view.tenant_number(request.name)
                revoked = view.tenant_of_number(number).keys[kept:] if number else []
            CALL.get().note += "".join(f" revoked={api_key_id(key)}" for key in revoked)
            return await self._propose(command, request)

    def _stored_key(self, key: str, request: Any, tenant: records.TenantRecord) -> str:
        """Returns the API key whose hash is stored. If this call is a retry, the first attempt may
        have derived the key from another cluster secret."""
        nonce = request.client_id + request.sequence.to_bytes(8, "big")
        secrets = self._member.secret.accepted
        others = (api_keys.derive_key(each, request.name, nonce) for each in secrets)
        found = (each for each in (key, *others) if api_keys.matches(each, tenant.keys[0]))
        return next(found, key)

    @audited("name")
    async def RevokeOldKeys(self, request: meta.TenantRequest, context: Any) -> meta.TenantReply:
        member, revokes = self._member, request.created == "revoke"
        member.require_leader()
        if request.created not in ("", "keep", "revoke"):
            raise InvalidArgument(f"created is {request.created!r:.40}: use 'revoke' or 'keep'")
        with await member.confirmed_view() as view:
            tenant = view.tenant(request.name)
        created = await old_keys.describe_created(member, tenant)
        if created and not request.created:
            raise old_keys.choice_needed(tenant, created)
        if revokes and created and not member.rules().revokes_tickets:
            raise FailedPrecondition(
                "revoking what a key has created needs feature level 11: upgrade all "
                "metadata nodes, or pass `--created keep` and revoke it by hand"
            )
        if revokes:  # While the old key exists, a repeated call finds all that is left.
            await old_keys.revoke_created(member, tenant)
        command = records.Command(revoke_old_keys=records.RevokeOldKeys(name=request.name))
        # Without a choice, nothing that the old key has created since the search may remain either.
        ends_all = request.created != "keep"
        command.revoke_old_keys.stops_triggers = ends_all and member.rules().revokes_tickets
        result = await self._revoke_keys(command, request, kept=1)
        if ends_all:
            await old_keys.revoke_created(member, result.tenant)
        return meta.TenantReply(tenant=tenant_info(result.tenant), created=len(created))

    @audited("name")
    async def SetTenantLimit(self, request: meta.TenantRequest, context: Any) -> meta.TenantReply:
        command = records.Command(
            set_tenant_limit=records.SetTenantLimit(
                name=request.name, limit_bytes=request.limit_bytes
            )
        )
        return await self._change_tenant(command, request)

    @audited("name")
    async def SetVolumeQuota(
        self, request: meta.VolumeQuotaRequest, context: Any
    ) -> meta.TenantReply:
        result = await self._propose(records.Command(set_volume_quota=request), request)
        with self._member.machine.view() as view:
            return meta.TenantReply(tenant=described(self._member, view, result.tenant))

    @audited("name")
    async def UpdateTenant(
        self, request: accounts_pb2.UpdateTenantRequest, context: Any
    ) -> meta.TenantReply:
        result = await self._propose(records.Command(update_tenant=request), request)
        with self._member.machine.view() as view:
            return meta.TenantReply(tenant=described(self._member, view, result.tenant))

    @audited("name")
    async def SetTenantQos(self, request: meta.TenantQosRequest, context: Any) -> meta.TenantReply:
        return await self._change_tenant(records.Command(set_tenant_qos=request), request)

    @audited("name")
    async def DeleteTenant(self, request: meta.TenantRequest, context: Any) -> meta.TenantReply:
        operation = records.DeleteTenant(name=request.name, with_data=request.with_data)
        return await self._change_tenant(records.Command(delete_tenant=operation), request)

    async def _change_tenant(self, command: records.Command, request: Any) -> meta.TenantReply:
        return meta.TenantReply(tenant=tenant_info((await self._propose(command, request)).tenant))

    @not_audited
    async def ListTenants(
        self, request: meta.ListTenantsRequest, context: Any
    ) -> meta.ListTenantsReply:
        with await self._member.confirmed_view() as view:
            infos = [described(self._member, view, found) for found in view.tenants()]
            if infos:
                add_usage(self._member, view.map(), infos)
        return meta.ListTenantsReply(tenants=infos)

    @not_audited
    async def ListTenantSpaces(
        self, request: meta.TenantSpacesRequest, context: Any
    ) -> meta.ListSpacesReply:
        with await self._member.confirmed_view() as view:
            if request.HasField("of_all_tenants_after"):
                listed = (it for it in view.spaces(request.of_all_tenants_after) if not it.hidden)
                spaces: Iterable[records.SpaceRecord] = islice(listed, _PAGE_SPACES)
            else:
                spaces = view.spaces_of(view.tenant(request.tenant).number)
            infos = [space_info(record) for record in spaces]
        if request.with_usage:
            add_space_usage(self._member, infos)
        return meta.ListSpacesReply(spaces=infos)

    @audited("tenant", "name")
    async def DeleteTenantSpace(
        self, request: meta.DeleteTenantSpaceRequest, context: Any
    ) -> meta.DeleteSpaceReply:
        self._member.require_leader()
        with await self._member.confirmed_view() as view:
            number = view.tenant(request.tenant).number
        operation = records.DeleteSpace(tenant_number=number, name=request.name)
        result = await self._propose(records.Command(delete_space=operation), request)
        return meta.DeleteSpaceReply(number=SpaceSpec.decode(result.space.spec).number)

    # ------------------------------------------------------------------------ data nodes

    @not_audited
    async def ListNodes(self, request: meta.ListNodesRequest, context: Any) -> meta.ListNodesReply:
        with await self._member.confirmed_view() as view:
            cluster_map, demand, counters = view.map(), self._demand.of(view), view.counters()
        return meta.ListNodesReply(
            nodes=node_infos(self._member, cluster_map, demand),
            epoch=cluster_map.epoch,
            durable_spaces=counters.durable_spaces,
            durable_chunk_bytes_max=demand.chunk_bytes_max,
        )

    @audited("node")
    async def DrainNode(self, request: meta.NodeRequest, context: Any) -> meta.NodeReply:
        self._member.require_leader()
        command = records.Command(drain_node=records.DrainNode(node=request.node))
        async with self._taking_out:
            check_drain(self._layout()[0], request.node)
            await self._check_spared(request.node)
            return await self._change_node(command, request)

    async def _check_spared(self, node_id: int) -> None:
        """Raises FailedPrecondition if the other nodes could not take this node's durable data."""
        await self._member.proposer.read_point()  # A new leader must see the drains in progress.
        check_enough_remain(self._member, node_id)
        cluster_map = self._layout()[0]
        if cluster_map.durable and cluster_map.node(node_id).owns:
            cluster_map, planned = await self._placement_without(node_id)
            loads = await reported_loads(self._member)
            check_rest_fits(cluster_map, self._layout()[1], node_id, loads, planned)

    async def _placement_without(self, node_id: int) -> tuple[ClusterMap, Int32Array]:
        """Returns the map, and its owners once a node has left.

        Placement can take longer than a client waits for one attempt. Its retry then joins the
        running computation, because a second one would only slow both down.
        """
        cluster_map = self._layout()[0]
        nodes = [(it.id, it.weight, it.owns) for it in placed_on(cluster_map)]
        inputs = node_id, nodes, cluster_map.owners.tobytes()
        if self._placing is None or self._placing[0] != inputs:
            work = asyncio.to_thread(place_without, cluster_map, node_id)
            self._placing = inputs, asyncio.ensure_future(work)
        return cluster_map, await asyncio.shield(self._placing[1])

    def _layout(self) -> tuple[ClusterMap, DurableDemand]:
        with self._member.machine.view() as view:
            return view.map(), self._demand.of(view)

    @audited("node")
    async def UndrainNode(self, request: meta.NodeRequest, context: Any) -> meta.NodeReply:
        command = records.Command(undrain_node=records.UndrainNode(node=request.node))
        return await self._change_node(command, request)

    @audited("node")
    async def RemoveNode(self, request: meta.NodeRequest, context: Any) -> meta.NodeReply:
        command = records.Command(
            remove_node=records.RemoveNode(node=request.node, force=request.force)
        )
        await self._propose(command, request)
        return meta.NodeReply(node=meta.NodeInfo(id=request.node))

    @audited("node")
    async def SetNodeWeight(self, request: meta.NodeRequest, context: Any) -> meta.NodeReply:
        command = records.Command(
            set_weight=records.SetWeight(node=request.node, weight=whole_weight(request.weight))
        )
        if request.weight != 0:
            return await self._change_node(command, request)
        self._member.require_leader()
        async with self._taking_out:
            await self._check_spared(request.node)
            return await self._change_node(command, request)

    @audited("host")
    async def SetMaintenance(
        self, request: meta.MaintenanceRequest, context: Any
    ) -> meta.MaintenanceTable:
        member = self._member
        async with self._taking_out:
            await reported_loads(member)
            await member.proposer.read_point()
            check_maintenance(member, request)
            await self._propose(records.Command(set_maintenance=request), request)
        with member.machine.view() as view:
            return maintenance.table_of(maintenance.windows_of(view.reader, member.clock.unix_ms()))

    async def _change_node(
        self, command: records.Command, request: meta.NodeRequest
    ) -> meta.NodeReply:
        await self._propose(command, request)
        cluster_map, demand = self._layout()
        infos = node_infos(self._member, cluster_map, demand)
        return meta.NodeReply(node=infos[cluster_map.slot_of(request.node)])

    @audited("factor")
    async def SplitGroups(self, request: meta.SplitGroupsRequest, context: Any) -> meta.MapReply:
        command = records.Command(split_groups=records.SplitGroups(factor=request.factor))
        await self._propose(command, request)
        with self._member.machine.view() as view:
            return meta.MapReply(epoch=view.epoch(), map=view.map_bytes())

    # ------------------------------------------------------------------------ members

    @audited("id")
    async def AddMember(self, request: meta.MemberRequest, context: Any) -> meta.MemberReply:
        self._member.require_leader()
        await add_member(self._member, request)
        return meta.MemberReply(members=member_statuses(self._member))

    @audited("id")
    async def RemoveMember(self, request: meta.MemberRequest, context: Any) -> meta.MemberReply:
        self._member.require_leader()
        await remove_member(self._member, request.id)
        return meta.MemberReply(members=member_statuses(self._member))

    @audited("id")
    async def TransferLeader(self, request: meta.MemberRequest, context: Any) -> meta.MemberReply:
        self._member.require_leader()
        await transfer_leader(self._member, request.id)
        return meta.MemberReply(members=member_statuses(self._member))

    @audited("address")
    async def ForgetGateway(
        self, request: meta.ForgetGatewayRequest, context: Any
    ) -> meta.ForgetGatewayReply:
        self._member.require_leader()
        if not self._member.roster.retire(request.address):
            raise NotFound("no gateway is known at that address: use the one in `holdfast status`")
        await self._member.roster.publish()
        return meta.ForgetGatewayReply()

    @audited("level")
    async def RaiseLevel(self, request: meta.RaiseLevelRequest, context: Any) -> meta.StatusReply:
        self._member.require_leader()
        command = records.Command(raise_level=records.RaiseLevel(level=request.level))
        await self._member.proposer.propose(command)
        return await self.Status(meta.StatusRequest(), context)

    @audited()
    async def RotateSigningKey(
        self, request: meta.RotateSigningKeyRequest, context: Any
    ) -> meta.RotateSigningKeyReply:
        pause_s = self._member.tickets.key_pause_s
        command = records.Command(
            set_signing_key=records.SetSigningKey(
                signing_key=Ed25519PrivateKey.generate().private_bytes_raw(), pause_s=pause_s
            )
        )
        await self._propose(command, request)
        return meta.RotateSigningKeyReply(signs_after_s=NEWEST_SIGNS_AFTER_S, pause_s=pause_s)

    async def _propose(self, command: records.Command, request: Any) -> records.Result:
        self._member.require_leader()
        return await self._member.proposer.propose(command, request.client_id, request.sequence)


def whole_weight(weight: float) -> int:
    """Converts a weight to the integer that the map stores. Raises InvalidArgument."""
    if not (0 <= weight < 2**32 and weight == int(weight)):
        raise InvalidArgument(f"weight is {weight}, it must be a whole number of 0 to {2**32 - 1}")
    return int(weight)
