"""The `Tenancy` service: a tenant's authentication, its spaces, and the cluster map."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any

from holdfast_kvstore.cluster.redundancy import Redundancy
from holdfast_kvstore.cluster.spaces import SpaceSpec
from holdfast_kvstore.errors import (
    InvalidArgument,
    NotFound,
    PermissionDenied,
)
from holdfast_kvstore.objects.access import Action
from holdfast_kvstore.security.tickets import Rights
from holdfast_metanode.audit.call import CALL
from holdfast_metanode.audit.rules import audited, not_audited
from holdfast_metanode.cluster.capacity_checks import check_block_fits, reported_loads
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.cluster.updates import MapUpdates
from holdfast_metanode.commands.sites.copies import CACHE_PREFIX
from holdfast_metanode.commands.spaces.manage import spec_of
from holdfast_metanode.services.cache_reports import read_cache_report
from holdfast_metanode.services.calls.callers import (
    SITE_GATEWAY,
    authenticate,
    authenticate_writer,
    ticket_holder,
)
from holdfast_metanode.services.hit_rates import count_prompts
from holdfast_metanode.services.operators.activity import read_activity
from holdfast_metanode.services.survivals import survival_info
from holdfast_metanode.services.tenants.new_space import (
    check_new_space,
    choose_redundancy,
    wait_placed,
)
from holdfast_metanode.services.usage import add_space_usage, add_usage, described
from holdfast_metanode.state.access import Caller
from holdfast_metanode.state.namespace.catalog import pool_key
from holdfast_metanode.state.recovery import check_resumed
from holdfast_metanode.state.sites.gate import check_not_suspended
from holdfast_metanode.state.sites.records import shared_volumes
from holdfast_metanode.state.view import space_info
from holdfast_metanode.store.interface import Reader
from holdfast_proto import activity_pb2 as activity
from holdfast_proto import cache_pb2 as cache
from holdfast_proto import command_pb2 as records
from holdfast_proto import gateway_pb2 as gateway
from holdfast_proto import meta_pb2 as meta
from holdfast_proto.meta_pb2_grpc import TenancyServicer

_RIGHTS = {Action.READ: Rights.READ, Action.WRITE: Rights.PUT, Action.DELETE: Rights.DELETE}


class TenancyService(TenancyServicer):
    """Every call is made in the name of the tenant whose key it carries."""

    def __init__(self, member: MemberContext) -> None:
        self._member = member
        self._maps = MapUpdates()

    @not_audited
    async def Authenticate(
        self, request: meta.AuthenticateRequest, context: Any
    ) -> meta.AuthenticateReply:
        with await self._member.confirmed_view() as view:
            (tenant, caller), cluster = authenticate(self._member, view), view.cluster()
        # A memory mapping cannot be revoked, so an access key gets one only through a gateway.
        may_map = CALL.get().is_from_gateway and caller.reads_everything
        return meta.AuthenticateReply(
            cluster_id=cluster.cluster_id,
            tenant_number=tenant.number,
            ticket=self._member.tickets.for_tenant(
                cluster, tenant.number, caller.key, may_map=may_map, holder=ticket_holder(caller)
            ),
            tenant=tenant.name,
            node_ca=self._member.node_ca(),
            member_addresses=self._member.peer_addresses.addresses(),
        )

    @not_audited
    async def DescribeTenant(
        self, request: meta.DescribeTenantRequest, context: Any
    ) -> meta.TenantInfo:
        tenant, caller = await authenticate_writer(self._member)
        caller.require_tenant_key("describing the tenant")
        with self._member.machine.view() as view:
            info = described(self._member, view, tenant)
            add_usage(self._member, view.map(), [info])
        return info

    @not_audited
    async def ReadActivity(
        self, request: activity.ActivityRequest, context: Any
    ) -> activity.ActivityReply:
        tenant, caller = await authenticate_writer(self._member)
        caller.require_tenant_key("reading the tenant's activity")
        return read_activity(self._member, request, tenant.number)

    @not_audited
    async def ReadCacheReport(
        self, request: cache.CacheReportRequest, context: Any
    ) -> cache.CacheReport:
        tenant, caller = await authenticate_writer(self._member)
        caller.require_tenant_key("reading the tenant's cache report")
        return read_cache_report(self._member, tenant)

    @not_audited
    async def CountPrompts(
        self, request: cache.CountPromptsRequest, context: Any
    ) -> cache.CountPromptsReply:
        tenant, caller = await authenticate_writer(self._member)
        return await count_prompts(self._member, tenant, caller, request)

    @not_audited
    async def ListGateways(
        self, request: gateway.ListGatewaysRequest, context: Any
    ) -> gateway.GatewayList:
        member = self._member
        await authenticate_writer(member)
        now_ms = member.clock.monotonic_ms()
        return member.gateways.live(request.protocol, now_ms, member.leadership.since_ms)

    @audited("name", when=lambda request: request.create)
    async def OpenSpace(self, request: meta.OpenSpaceRequest, context: Any) -> meta.OpenSpaceReply:
        record = await self._find(request)
        created = record is None
        if record is None:
            record = await self._create(request)
        spec = SpaceSpec.decode(record.spec)
        spec.check_matches(
            block_bytes=request.block_bytes or None,
            fingerprint=request.fingerprint if request.create or request.fingerprint else None,
            redundancy=Redundancy.parse(request.redundancy) if request.redundancy else None,
            storage_class=request.storage_class or None,
            write_quorum=request.write_quorum or None,
        )
        # A mere open is not audited. If the space was created, its command has the audit record.
        CALL.get().act = None
        if request.create:
            await wait_placed(self._member, spec, f"space {spec.name!r}", created=created)
        with self._member.machine.view() as view:
            cluster, cluster_map = view.cluster(), view.map()
            _, caller = authenticate(self._member, view)
        rights = _rights(caller, record, spec.name)
        # A put into a pool needs the slice's write secret. The site gateway is exempt, because it
        # copies other writers' chunks and does not know their secrets.
        needs_write_keys = record.hidden and CALL.get().actor != SITE_GATEWAY
        return meta.OpenSpaceReply(
            space=space_info(record, spec),
            ticket=self._member.tickets.for_space(
                cluster,
                spec,
                caller.key,
                rights,
                needs_write_keys=needs_write_keys,
                holder=ticket_holder(caller),
            ),
            survival=survival_info(cluster_map, spec.redundancy) if created else None,
        )

    async def _find(self, request: meta.OpenSpaceRequest) -> records.SpaceRecord | None:
        """Returns the requested space, or None if it has to be created. Raises NotFound."""
        if request.create and request.number:
            raise InvalidArgument(
                "OpenSpace takes either create or the number of a space, not both"
            )
        if request.create and await self._is_absent_here(request.name):
            return None
        # The local state may be stale, so look again after a confirmed read point.
        with await self._member.confirmed_view() as view:
            tenant, caller = authenticate(self._member, view)
            if request.number:
                found = view.space_of_number(
                    tenant, _selected_number(view.reader, tenant.number, request)
                )
                _rights(caller, found, name := SpaceSpec.decode(found.spec).name)
                if found.hidden and name.startswith(CACHE_PREFIX):
                    _check_cache(view.reader, request.number)
                return found
            caller.require_space(request.name)
            if request.create:
                return view.find_space(tenant.number, request.name)
            return view.space(tenant, request.name)

    async def _is_absent_here(self, name: str) -> bool:
        """Returns whether this member leads and has no such space. It can then propose the creation
        without a linearizable read first."""
        if not self._member.host.role_status.leads:
            return False
        tenant, _ = await authenticate_writer(self._member)
        with self._member.machine.view() as view:
            return view.find_space(tenant.number, name) is None

    async def _manager_of(self, name: str) -> records.TenantRecord:
        """Returns the calling tenant, if its key may create and delete the space `name`."""
        tenant, caller = await authenticate_writer(self._member)
        caller.require_space(name, Action.MANAGE)
        return tenant

    async def _create(self, request: meta.OpenSpaceRequest) -> records.SpaceRecord:
        tenant = await self._manager_of(request.name)
        operation = records.CreateSpace(
            tenant_number=tenant.number,
            name=request.name,
            block_bytes=request.block_bytes,
            redundancy=request.redundancy,
            ttl_s=request.ttl_s,
            priority=request.priority,
            fingerprint=request.fingerprint,
            force=request.force,
            storage_class=request.storage_class,
            write_quorum=request.write_quorum,
        )
        if request.automatic_redundancy:
            with self._member.machine.view() as view:
                choose_redundancy(view, operation, request.automatic_redundancy)
        # Validate before the command is logged. The space number does not matter for that.
        spec = spec_of(operation, tenant.name, number=1)
        loads: dict[int, meta.NodeLoad] = {}
        if spec.is_durable or request.automatic_redundancy:
            # An existing space must open even if the nodes now lack capacity for it. So look for it
            # with a linearizable read, since a new leader may not have applied its creation yet.
            with await self._member.confirmed_view() as view:
                found = view.find_space(tenant.number, spec.name)
            if found is not None:
                return found
        if spec.is_durable:
            loads = await reported_loads(self._member)
        with self._member.machine.view() as view:
            check_new_space(view, spec, force=operation.force, write_quorum=request.write_quorum)
            if spec.is_durable:
                check_block_fits(view.map(), spec, loads)
        command = records.Command(create_space=operation)
        result = await self._member.proposer.propose(command, request.client_id, request.sequence)
        return result.space

    @not_audited
    async def ListSpaces(
        self, request: meta.ListSpacesRequest, context: Any
    ) -> meta.ListSpacesReply:
        with await self._member.confirmed_view() as view:
            tenant, caller = authenticate(self._member, view)
            spaces = [space_info(record) for record in view.spaces_of(tenant.number)]
        spaces = [space for space in spaces if caller.covers_space(space.name)]
        if request.with_usage:
            add_space_usage(self._member, spaces)
        return meta.ListSpacesReply(spaces=spaces)

    @not_audited
    async def DescribeSpace(self, request: meta.SpaceName, context: Any) -> meta.SpaceInfo:
        with await self._member.confirmed_view() as view:
            tenant, caller = authenticate(self._member, view)
            caller.require_space(request.name)
            info = space_info(view.space(tenant, request.name))
        if request.with_usage:
            add_space_usage(self._member, [info])
        return info

    @audited("name")
    async def DeleteSpace(
        self, request: meta.DeleteSpaceRequest, context: Any
    ) -> meta.DeleteSpaceReply:
        tenant = await self._manager_of(request.name)
        command = records.Command(
            delete_space=records.DeleteSpace(tenant_number=tenant.number, name=request.name)
        )
        result = await self._member.proposer.propose(command, request.client_id, request.sequence)
        return meta.DeleteSpaceReply(number=SpaceSpec.decode(result.space.spec).number)

    @not_audited
    async def GetMap(self, request: meta.MapRequest, context: Any) -> meta.MapReply:
        with await self._member.confirmed_view() as view:
            authenticate(self._member, view)
            check_resumed(view.reader)
            return self._maps.reply(view, request.known_epoch, as_delta=False)

    @not_audited
    async def WatchMap(
        self, request: meta.MapRequest, context: Any
    ) -> AsyncIterator[meta.MapReply]:
        notifier, CALL.get().is_repeated = self._member.notifier, request.known_epoch > 0
        await self._member.proposer.read_point()
        await notifier.client_turn()  # Paces the watches that all resume after an election.
        sent = -1
        while True:
            with self._member.machine.view() as view:
                authenticate(self._member, view)
                check_resumed(view.reader)
                known = max(request.known_epoch, sent)
                reply = self._maps.reply(view, known, as_delta=request.accepts_deltas)
            if reply.epoch != sent:
                sent = reply.epoch
                yield reply
            if notifier.epoch == sent:
                await notifier.map_changed()
            else:
                notifier.refresh()


def _selected_number(reader: Reader, tenant_number: int, request: meta.OpenSpaceRequest) -> int:
    """Finds the space of a size class in the pool or the site's cache that a request names."""
    if not request.size_class:
        return request.number
    pools = reader.scan(pool_key(tenant_number, ""))
    families = [records.PoolRecord.FromString(value).spaces for _, value in pools]
    if not any(request.number in spaces for spaces in families):
        families = [shared.cache_spaces for _, shared in shared_volumes(reader)]
    for spaces in families:
        if request.number in spaces and request.size_class < len(spaces):
            return spaces[request.size_class]
    raise NotFound(
        f"there is no space for chunks of size class {request.size_class}: the volume or topic was "
        "deleted"
    )


def _check_cache(reader: Reader, space: int) -> None:
    """Raises if `space` caches a volume whose home site has suspended the tenant."""
    for _, shared in shared_volumes(reader):
        if shared.is_suspended and space in shared.cache_spaces:
            check_not_suspended(shared)


def _rights(caller: Caller, space: records.SpaceRecord, name: str) -> Rights:
    """Returns what the caller's ticket for a space permits. Raises PermissionDenied."""
    if not space.hidden:
        caller.require_space(name)
        actions = [action for action in _RIGHTS if caller.covers_space(name, action)]
    elif caller.may_move_chunks():
        # These rights are safe for a whole pool: a get also needs the chunk's unguessable key, and
        # a put needs a write key. Deletes are left out, since only the leader deletes chunks.
        actions = list(filter(caller.may_move_chunks, (Action.READ, Action.WRITE)))
    else:
        raise PermissionDenied("this access key cannot use volumes or topics")
    rights = Rights.NONE
    for action in actions:
        rights |= _RIGHTS[action]
    return rights
