"""Serves another site's calls on one shared volume."""

from __future__ import annotations

import os
from typing import Any

from holdfast_kvstore.cluster.sites import moved
from holdfast_kvstore.errors import Expired, FailedPrecondition, InvalidArgument, PermissionDenied
from holdfast_kvstore.objects.slices import chunks_for, classes_with_fitted, slice_id_of
from holdfast_kvstore.security.audit import Category
from holdfast_metanode.audit.call import CALL
from holdfast_metanode.audit.rules import rule_of
from holdfast_metanode.audit.text import cleaned
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.commands.sites import exports, leases
from holdfast_metanode.services.calls.admission import schedule_calls
from holdfast_metanode.services.calls.callers import ADMITTED_CALLER, require_active
from holdfast_metanode.services.sites import calls
from holdfast_metanode.services.tenants.namespace import NamespaceService
from holdfast_metanode.state.access import Caller
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.namespace.slices import find_slice
from holdfast_metanode.state.sites import differences, records, residency
from holdfast_metanode.state.sites.residency import Use
from holdfast_metanode.state.view import StateView
from holdfast_metanode.store.interface import Reader
from holdfast_proto import audit_pb2 as audit
from holdfast_proto import command_pb2
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import sites_pb2 as pb

_OF_REPLICAS = ("begin_export", "rows", "hand_over")


async def propose(member: MemberContext, command: pb.SiteCommand) -> pb.SiteReply:
    """Logs a command that is safe to repeat. Raises NotLeader."""
    member.require_leader()
    return (await member.proposer.propose(command_pb2.Command(change_sites=command))).site


class VolumeCalls:
    """Serves other sites. File calls go through the `Namespace` service, its limits and audit."""

    def __init__(self, member: MemberContext) -> None:
        self._member = member
        self._namespace = NamespaceService(member)
        schedule_calls(ns.DESCRIPTOR.services_by_name["Namespace"], self._namespace, member)

    async def serve(self, call: pb.SiteCall, peer: pb.PeerRecord, context: Any) -> pb.SiteReply:
        """Serves one call, or raises PermissionDenied. The caller must first await
        `Proposer.read_point`, so that the local state is current."""
        kind, site, present = call.WhichOneof("call"), peer.info.name, CALL.get()
        with self._member.machine.view() as view:
            number = view.tenant_number(call.tenant[:128])
            if number is None or number not in peer.tenants:
                raise PermissionDenied(f"the tenant is not linked with site {site!r} at the home")
            tenant = present.tenant = view.tenant_of_number(number)
            key = call.key if call.HasField("key") else None
            present.actor += f"/key:{cleaned(key.id[:32])}" if key else ""
            present.subject = cleaned(call.key.subject)
            volume, shared = find_admitted(view, peer, tenant, call)
            if not _is_replication(call, site, shared.sharing):
                require_active(tenant)
            local = records.local_site(view.reader)
            caller = Caller(number, key, site, volume.name)
            caller.require_volume(volume.name)
            calls.check_transfer(caller, call, classes_with_fitted(shared.size_classes))
            if (reply := self._from_state(view, call, site, volume, shared)) is not None:
                return reply
        command = pb.SiteCommand(volume=volume.id, site=site)
        if kind == "begin_export":
            command.begin_export.CopyFrom(call.begin_export)
            command.point = int.from_bytes(os.urandom(8)) | 1
            return await propose(self._member, command)
        if kind == "hand_over":
            command.hand_over, command.point = True, call.hand_over
            present.act = audit.AuditRecord(
                action="HandOver",
                volume=volume.name,
                target=f"site={site}",
                category=Category.ADMIN,
            )
            return await propose(self._member, command)
        if kind not in calls.NAMESPACE_CALLS:
            raise InvalidArgument("the call is not known: upgrade the home")
        ADMITTED_CALLER.set((tenant, caller))
        calls.translate_call(call, lambda each: records.stored_id(local, each))
        # A site's cache shares results among keys that have the same `prefixes`. So a result must
        # not be cached if this key may read it only through its inherited `read_prefixes`.
        paths, rights = (it.path for it in call.read.operations), caller.rights_in(volume.name)
        is_inherited = any(rights.inherits_read(it) and not rights.may_stat(it) for it in paths)
        # A symbolic link may lead into the `read_prefixes`.
        if caller.key is not None and caller.key.scope.read_prefixes:
            resolve = ns.ReadOperation.RESOLVE
            is_inherited |= any(
                it.follow_links or it.kind == resolve for it in call.read.operations
            )
        reply = pb.SiteReply(
            may_cache=not (volume.audit == "all" or site in shared.sharing.uncached or is_inherited)
        )
        if kind in ("read", "describe") and call.holder and reply.may_cache:
            # Grant the read lease before the read, so that no change falls between the two.
            reply.lease = await self._lease(volume, shared, site, call.holder[:16])
        await self._call_namespace(kind, getattr(call, kind), volume, reply, context)
        calls.translate_reply(reply, lambda each: records.wire_id(local, each))
        return reply

    def _from_state(
        self,
        view: StateView,
        call: pb.SiteCall,
        site: str,
        volume: ns.VolumeRecord,
        shared: pb.SharedVolume,
    ) -> pb.SiteReply | None:
        """Returns the reply to a call that changes nothing here, or None for any other."""
        reader, kind, sharing = view.reader, call.WhichOneof("call"), shared.sharing
        now_ms = self._member.clock.unix_ms()
        if kind in ("fetch", "push"):
            # A former home still serves the reads and writes that began before the home moved.
            name = records.local_site(reader).info.name
            if not volume.spaces or (
                kind == "push" and name not in (volume.home, sharing.previous_home)
            ):
                raise Expired("the volume's home has moved during this call: start again")
            # Check the slice leases, as a delayed push may arrive after its slices were collected.
            pools = set()
            for secret in {key[:-1] for key in call.push.keys}:
                if (record := _leased(reader, volume, slice_id_of(secret), now_ms)) is None:
                    raise Expired("the lease on the data ended before it arrived: write it again")
                pools.add(record.redundancy)
            if len(pools) > 1:
                raise Expired("the volume's redundancy changed during this write: write it again")
            pool = pools.pop() if pools else volume.redundancy
            return pb.SiteReply(spaces=catalog.pool_spaces(reader, volume.tenant_number, pool))
        if kind == "staged":
            return pb.SiteReply(slices=_staged(reader, volume, call.staged, now_ms))
        if volume.is_away and kind not in calls.CHANGES:
            raise moved(volume.name, volume.id, volume.home)
        if kind == "adopt":
            return pb.SiteReply(source=sharing.previous_home)
        if kind == "rows":
            return pb.SiteReply(rows=_rows(reader, volume, site, call.rows))
        if kind == "begin_export" and exports.is_idle(
            view, volume, shared, site, call.begin_export
        ):
            return pb.SiteReply()
        return None

    async def _lease(
        self, volume: ns.VolumeRecord, shared: pb.SharedVolume, site: str, holder: bytes
    ) -> int:
        with self._member.machine.view() as view:
            serial = leases.held_lease(view.reader, volume.id, site, holder)
            if serial or not leases.may_grant(
                view.reader, volume, shared, self._member.clock.unix_ms()
            ):
                return serial
        command = pb.SiteCommand(volume=volume.id, site=site, grant_lease=holder)
        return (await propose(self._member, command)).lease

    async def _call_namespace(
        self, kind: str, request: Any, volume: ns.VolumeRecord, reply: pb.SiteReply, context: Any
    ) -> None:
        name, field = calls.NAMESPACE_CALLS[kind]
        if kind == "delete_snapshot" and "@" not in request.name:
            raise FailedPrecondition(
                f"volume {volume.name!r} has its home at site {volume.home!r}: unshare and delete "
                "it there"
            )
        if kind == "snapshots":
            request.name = volume.name
        handler = getattr(self._namespace, name)
        if (rule := rule_of(handler)) is not None:
            CALL.get().act = audit.AuditRecord(
                action=name,
                target=rule.target(request),
                detail=rule.detail(request),
                category=Category.ADMIN,
                volume=cleaned(request.name),
            )
        getattr(reply, field).CopyFrom(await handler(request, context))


def _is_replication(call: pb.SiteCall, site: str, sharing: pb.Sharing) -> bool:
    """Returns whether a call can be part of a site's replication, rather than a client's call."""
    is_copying = call.WhichOneof("call") in (*_OF_REPLICAS, "fetch", "staged")
    return is_copying and not call.HasField("key") and site in (sharing.home, *sharing.replicas)


def _rows(reader: Reader, volume: ns.VolumeRecord, site: str, query: pb.RowQuery) -> pb.RowPage:
    export = records.export_of(reader, volume.id, site)
    running = export.round
    if not query.point or query.point != running.point or len(query.after) > 500:
        raise FailedPrecondition("the home has ended this round, which starts again")
    if query.is_private:
        return differences.private_rows(reader, running.record, query.after, query.bytes_max)
    return differences.changed_rows(
        reader,
        export.base_layer,
        running.record.layer,
        query.after,
        query.bytes_max,
    )


def _leased(
    reader: Reader, volume: ns.VolumeRecord, slice_id: bytes, now_ms: int
) -> command_pb2.SliceRecord | None:
    """Returns the record of a slice that a writer of the volume can still commit."""
    record = find_slice(reader, slice_id)
    is_leased = record and record.allocated_to == volume.id and record.expires_at_ms > now_ms
    return record if is_leased else None


def _staged(
    reader: Reader, volume: ns.VolumeRecord, written: pb.Pieces, now_ms: int
) -> list[pb.SliceInfo]:
    """Returns those of the pieces that were written here for the volume, and not committed."""
    found = []
    for piece in written.pieces:
        if (record := _leased(reader, volume, piece.slice, now_ms)) is not None:
            chunks = min(record.chunks, chunks_for(piece.length, record.size_class))
            found.append(pb.SliceInfo(id=piece.slice, size_class=record.size_class, chunks=chunks))
    return found


def find_admitted(
    view: StateView, peer: pb.PeerRecord, tenant: command_pb2.TenantRecord, call: pb.SiteCall
) -> tuple[ns.VolumeRecord, pb.SharedVolume]:
    """Returns the volume of another site's call, or raises PermissionDenied if it has no access."""
    reader, site, kind = view.reader, peer.info.name, call.WhichOneof("call")
    number = records.stored_id(records.local_site(reader), call.volume)
    if records.find_shared(reader, number) is not None:
        volume, shared = records.get_shared(reader, number)
        has_site = records.has_site(shared.sharing, site)
        is_known = (has_site or site in shared.seen) and not records.is_namesake(shared, peer)
        if volume.tenant_number == tenant.number and is_known:
            if not volume.is_away:
                use = Use.STORE if kind in _OF_REPLICAS else Use.READ
                residency.require(reader, volume, site, use)
            if kind in _OF_REPLICAS and site not in shared.sharing.replicas:
                raise PermissionDenied(f"site {site!r} keeps no replica of {volume.name!r}")
            if has_site:
                return volume, shared
    raise PermissionDenied(f"the volume is not shared with site {site!r}")
