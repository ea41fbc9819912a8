"""The `Sites` service: tenants share volumes, and use those whose home is elsewhere.

While a home is unreachable, this site's replica serves its snapshots.
"""

from __future__ import annotations

from typing import Any

from holdfast_kvstore.cluster.sites import moved
from holdfast_kvstore.errors import (
    Busy,
    FailedPrecondition,
    HoldfastError,
    InvalidArgument,
    NotFound,
    Unavailable,
)
from holdfast_kvstore.objects.names import check_volume_name
from holdfast_kvstore.objects.slices import SLICE_ID_BYTES, STANDARD_CLASSES
from holdfast_kvstore.reasons import Reason, reason_of
from holdfast_metanode.audit.rules import audited, not_audited
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.cluster.site_relay import Relay
from holdfast_metanode.commands.files.batch import set_error
from holdfast_metanode.services.calls.callers import authenticate, authenticate_writer
from holdfast_metanode.services.calls.redaction import redact_listed, redact_volume
from holdfast_metanode.services.sites.calls import (
    CHANGES,
    NAMESPACE_CALLS,
    check_transfer,
    translate_call,
    translate_reply,
)
from holdfast_metanode.services.sites.status import ORPHANED, sharing_status
from holdfast_metanode.state.access import Caller
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.namespace.reads import Reads
from holdfast_metanode.state.namespace.slice_copies import copies_of
from holdfast_metanode.state.namespace.slices import find_slice
from holdfast_metanode.state.sites import records, replica_snapshots, residency
from holdfast_metanode.state.sites.gate import check_not_suspended
from holdfast_metanode.store.interface import Reader
from holdfast_proto import command_pb2
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import sites_pb2 as pb
from holdfast_proto.sites_pb2_grpc import SitesServicer

_FORWARDED = (*NAMESPACE_CALLS, "fetch", "push", "adopt")
_Kind = ns.ReadOperation
_KINDS = (_Kind.STAT, _Kind.OPEN, _Kind.LIST, _Kind.VERSIONS, _Kind.RESOLVE)
_BYTES_MAX = 4 << 20
_WORK_MAX = 4000


class SitesService(SitesServicer):
    """Forwards tenants' calls to a volume's home, where they are rate-limited and audited."""

    def __init__(self, member: MemberContext) -> None:
        self._member = member
        self._relay = Relay()

    @not_audited
    async def Locate(self, request: ns.VolumeRequest, context: Any) -> pb.Location:
        with await self._member.confirmed_view() as view:
            volume, shared = _open(view.reader, authenticate(self._member, view)[1], request.id)
        return pb.Location(
            volume=volume.id,
            site=shared.sharing.home,
            is_local=not volume.is_away,
            epoch=shared.sharing.epoch,
            spaces=shared.cache_spaces[:STANDARD_CLASSES] if volume.is_away else volume.spaces,
        )

    @not_audited
    async def CheckCopy(self, request: pb.CopyCheck, context: Any) -> pb.CopyCheck:
        with await self._member.confirmed_view() as view:
            _, caller = authenticate(self._member, view)
            volumes = []
            for name in (request.source, request.target):
                check_volume_name("volume", name)
                caller.require_volume(name)
                volume = catalog.find_volume(view.reader, caller.tenant_number, name)
                volumes.append(
                    volume or catalog.get_volume(view.reader, caller.tenant_number, name)
                )
            residency.check_copy(view.reader, *volumes)
        return pb.CopyCheck()

    @not_audited
    async def Forward(self, request: pb.SiteCall, context: Any) -> pb.SiteReply:
        kind = request.WhichOneof("call")
        if kind is None or kind not in _FORWARDED:
            raise InvalidArgument("this call cannot be forwarded to another site")
        with await self._member.confirmed_view() as view:
            tenant, caller = authenticate(self._member, view)
            volume, shared = _open(view.reader, caller, request.volume)
            local = records.local_site(view.reader)
            # Redirect a call to the new home, except for writes and chunk transfers. The old home
            # may already have applied the write, and only it can recognize a retry.
            if request.site != shared.sharing.home and kind not in (*CHANGES, "fetch", "push"):
                raise moved(volume.name, volume.id, shared.sharing.home)
            check_not_suspended(shared)
            if shared.is_orphan:
                raise FailedPrecondition(f"volume {volume.name!r} is not served: {ORPHANED}")
            if request.site != local.info.name or kind != "adopt":
                records.linked_peer(view.reader, request.site, tenant.number)
            check_transfer(caller, request, len(shared.cache_spaces))
            # Copy only the fields that a client may choose.
            call = pb.SiteCall(
                site=request.site, volume=volume.id, tenant=tenant.name, key=caller.key
            )
            call.job, call.wait = request.job[:16], request.wait
            getattr(call, kind).CopyFrom(getattr(request, kind))
            call.source = shared.sharing.previous_home if kind == "adopt" else ""
            call.cache_spaces.extend(shared.cache_spaces)
            if kind == "fetch" and volume.spaces:
                call.replica_spaces.extend(catalog.chunk_spaces(view.reader, volume))
                call.replica_slices.extend(_stored_slices(view.reader, volume, call.fetch))
        translate_call(call, lambda number: records.wire_id(local, number))
        reply = await self._ask_gateway(local, call, caller, volume)
        translate_reply(reply, lambda number: records.stored_id(local, number))
        if reply.volume.id:
            redact_volume(caller, reply.volume)
        for record in reply.page.volumes:
            redact_listed(caller, record)
        return reply

    async def _ask_gateway(
        self, local: pb.LocalSite, call: pb.SiteCall, caller: Caller, volume: ns.VolumeRecord
    ) -> pb.SiteReply:
        """Relays a call to the home. If that is unreachable, the replica serves snapshots."""
        try:
            reply = await self._relay.call(local, call)
        except Unavailable:
            if not call.HasField("describe"):
                raise
            with self._member.machine.view() as view:
                snapshot = describe_snapshot(view.reader, volume, call.describe)
            if snapshot is None:
                raise
            return pb.SiteReply(volume=snapshot)
        if waiting := waiting_reads(call, reply):
            with self._member.machine.view() as view:
                answer_reads(view.reader, caller, volume.id, waiting)
            # A gateway that has never reached the home does not know its grace period.
            grace_ms = self._member.config.volumes.gc_grace_s * 1000
            reply.batch.grace_ms = reply.batch.grace_ms or grace_ms
        return reply

    @not_audited
    async def DescribeSharing(self, request: pb.SharingRequest, context: Any) -> pb.SharingStatus:
        await self._member.proposer.read_point()
        status = self._status(request.name)
        if status.sharing.home != status.site and not status.is_cut_off:
            with self._member.machine.view() as view:
                local = records.local_site(view.reader)
            try:
                link = (await self._relay.links(local)).get(status.sharing.home)
                status.is_cut_off = link is not None and link.is_cut_off
            except (Busy, Unavailable):
                status.is_cut_off = True
        return status

    @audited("name", "site")
    async def ShareVolume(self, request: pb.SharingRequest, context: Any) -> pb.SharingStatus:
        return await self._change(pb.SiteCommand(share=request), request)

    @audited("name", "site")
    async def UnshareVolume(self, request: pb.SharingRequest, context: Any) -> pb.SharingStatus:
        return await self._change(pb.SiteCommand(unshare=request), request)

    @audited("name", "site")
    async def MoveHome(self, request: pb.SharingRequest, context: Any) -> pb.SharingStatus:
        return await self._change(pb.SiteCommand(move_home=request), request)

    @audited("name")
    async def PromoteReplica(self, request: pb.SharingRequest, context: Any) -> pb.SharingStatus:
        _, caller = await authenticate_writer(self._member)
        caller.require_tenant_key("changing where a volume is kept")
        sharing = self._status(request.name).sharing
        with self._member.machine.view() as view:
            local = records.local_site(view.reader)
            # A gateway that has just started does not list its peers yet.
            unlisted = pb.LinkStatus(may_be_up=bool(records.find_peer(view.reader, sharing.home)))
            volume = catalog.find_volume(view.reader, caller.tenant_number, request.name)
            shared = records.find_shared(view.reader, volume.id) if volume else None
        is_orphan = shared is not None and shared.is_orphan
        if not (is_orphan or (request.force and sharing.standby == local.info.name)):
            link = (await self._relay.links(local)).get(sharing.home, unlisted)
            home = f"the home {sharing.home!r} of volume {request.name!r}"
            if link.is_up:
                raise FailedPrecondition(
                    f"{home} is reachable: run `holdfast volume move-home` there, which loses "
                    "nothing, and needs the tenant linked at both sites. To take the volume over "
                    "regardless, remove that site here"
                )
            if link.may_be_up:
                raise Unavailable(f"{home} may only be slow to respond: try again in 10 s")
        return await self._change(pb.SiteCommand(promote=request), request)

    async def _change(
        self, command: pb.SiteCommand, request: pb.SharingRequest
    ) -> pb.SharingStatus:
        tenant, caller = await authenticate_writer(self._member)
        caller.require_tenant_key("changing where a volume is kept")
        check_volume_name("volume", request.name)
        command.tenant_number = tenant.number
        client_id = request.client_id and caller.principal.SerializeToString() + request.client_id
        logged = command_pb2.Command(change_sites=command)
        await self._member.proposer.propose(logged, client_id, request.sequence)
        try:
            return self._status(request.name)
        except NotFound:  # This site has dropped its copy.
            return pb.SharingStatus()

    def _status(self, name: str) -> pb.SharingStatus:
        check_volume_name("volume", name)
        with self._member.machine.view() as view:
            _, caller = authenticate(self._member, view)
            caller.require_volume(name)
            volume = catalog.find_volume(view.reader, caller.tenant_number, name)
            if volume is None:
                raise NotFound(f"volume {name!r} does not exist", reason=Reason.NO_VOLUME)
            now_ms = self._member.clock.unix_ms()
            return sharing_status(view, volume, now_ms, self._member.scans)


def _open(reader: Reader, caller: Caller, number: int) -> tuple[ns.VolumeRecord, pb.SharedVolume]:
    volume = catalog.volume_of_id(reader, number)
    if volume is None or volume.tenant_number != caller.tenant_number:
        raise records.not_shared()
    if volume.sharing_epoch and not volume.home:  # The volume was shared earlier.
        shared = records.new_shared(reader, volume)
    else:
        _, shared = records.get_shared(reader, number)
    caller.require_volume(volume.name)
    return volume, shared


def _stored_slices(reader: Reader, volume: ns.VolumeRecord, chunks: pb.Chunks) -> list[bytes]:
    """Returns the slices of `chunks` that a replica at this site refers to."""
    return [
        slice_id
        for slice_id in {key[:SLICE_ID_BYTES] for key in chunks.keys}
        if (record := find_slice(reader, slice_id))
        and record.references
        and record.tenant_number == volume.tenant_number
        and copies_of(record).get(volume.redundancy)
    ]


def describe_snapshot(
    reader: Reader, volume: ns.VolumeRecord, request: ns.VolumeRequest
) -> ns.VolumeRecord | None:
    """Returns the named snapshot if the replica has it. Its id has the form used between sites."""
    for snapshot in _snapshots(reader, volume.id).values():
        if request.name == f"{volume.name}@{snapshot.snapshot}" and request.id in (0, snapshot.id):
            return snapshot
    return None


def waiting_reads(
    call: pb.SiteCall, reply: pb.SiteReply
) -> list[tuple[ns.ReadOperation, ns.OperationResult]]:
    """Returns the reads of snapshots that the gateway could not answer."""
    return [
        (operation, result)
        for operation, result in zip(call.read.operations, reply.batch.results, strict=False)
        if operation.volume != call.volume
        and operation.kind in _KINDS
        and reason_of(result.error.details) is Reason.WAIT
    ]


def answer_reads(
    reader: Reader,
    caller: Caller,
    volume_id: int,
    waiting: list[tuple[ns.ReadOperation, ns.OperationResult]],
) -> None:
    """Answers `waiting` from the replica, up to a limit of work. The client resends the rest."""
    snapshots, reads, nbytes = _snapshots(reader, volume_id), Reads(reader, caller), 0
    for operation, result in waiting:
        if operation.volume not in snapshots or nbytes > _BYTES_MAX or reads.work > _WORK_MAX:
            continue
        reads.admit(snapshots[operation.volume])
        result.Clear()
        try:
            reads.run(operation, result)
        except HoldfastError as error:
            set_error(result, error)
        nbytes += result.ByteSize()


def _snapshots(reader: Reader, volume_id: int) -> dict[int, ns.VolumeRecord]:
    """Returns the replica's undeleted snapshots, or none if the home must audit every read."""
    replica, shared = records.replica_of(reader, volume_id), records.find_shared(reader, volume_id)
    if shared is None or not replica.HasField("head") or replica.head.record.audit == "all":
        return {}
    deleted = replica_snapshots.deleted_ids(replica, shared)
    return {snapshot.id: snapshot for snapshot in replica.snapshots if snapshot.id not in deleted}
