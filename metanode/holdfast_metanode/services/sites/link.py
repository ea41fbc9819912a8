"""The `SiteLink` service: what the site gateway asks of its own metadata nodes."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

from holdfast_kvstore.errors import InvalidArgument, Unauthenticated
from holdfast_kvstore.security.audit import Category
from holdfast_metanode.audit.call import CALL
from holdfast_metanode.audit.rules import not_audited
from holdfast_metanode.cluster.capacity_checks import reported_loads
from holdfast_metanode.cluster.context import MemberContext, check_store_room
from holdfast_metanode.services.sites.admin import check_site
from holdfast_metanode.services.sites.volume_calls import VolumeCalls, propose
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.sites import records
from holdfast_metanode.state.sites.directories import directory_for, entry_of
from holdfast_metanode.state.sites.gate import why_not_served
from holdfast_metanode.store.interface import Reader
from holdfast_proto import audit_pb2 as audit
from holdfast_proto import sites_pb2 as pb
from holdfast_proto.accounts_pb2 import TENANT_STATE_ACTIVE
from holdfast_proto.sites_pb2_grpc import SiteLinkServicer

_LONG_POLL_MS = 700
_LOOK_S = 0.27
_GATHER_S = 0.01
"""The least time between two checks of a state that keeps changing."""
_STORED = (
    "merge_directory",
    "begin_import",
    "lease_slices",
    "complete_slices",
    "import_rows",
    "commit_import",
)


class SiteLinkService(SiteLinkServicer):
    """Serves the site gateway, which only forwards calls. All decisions are made here."""

    def __init__(self, member: MemberContext) -> None:
        self._member = member
        self._volumes = VolumeCalls(member)

    @not_audited
    async def WatchSites(self, request: pb.SiteState, context: Any) -> pb.SiteState:
        await self._member.proposer.read_point()
        await self._wait(lambda local: local.version > request.version)
        state = pb.SiteState(now_ms=self._member.clock.unix_ms())
        with self._member.machine.view() as view:
            local = records.find_local_site(view.reader) or pb.LocalSite()
            state.version = local.version
            if local.version > request.version:
                state.local.CopyFrom(local)
                for volume, shared in records.shared_volumes(view.reader):
                    if shared.is_orphan:
                        state.refused_peers.append(volume.home)
                    else:
                        state.volumes.append(entry_of(view, volume, shared))
                for peer in records.peers(view.reader):
                    state.peers.append(peer.info)
                    state.refused_peers.extend([peer.info.name] if peer.problems else [])
        return state

    @not_audited
    async def Serve(self, request: pb.SiteCall, context: Any) -> pb.SiteReply:
        kind = request.WhichOneof("call")
        if kind == "join":
            return await self._join(request)
        with await self._member.confirmed_view() as view:
            peer = _peer_of(view.reader, request.certificate)
        CALL.get().actor = f"site:{peer.info.name}"
        if kind == "poll":
            return await self._poll(peer.info.name, request)
        return await self._volumes.serve(request, peer, context)

    @not_audited
    async def Store(self, request: pb.SiteCommand, context: Any) -> pb.SiteReply:
        self._member.require_leader()
        kind = request.WhichOneof("command")
        if kind == "resume_import":  # A new leader may not have applied the last page yet.
            await self._member.proposer.read_point()
        with self._member.machine.view() as view:
            # Identify the site by its certificate, since a new site may reuse a removed one's name.
            if request.certificate:
                request.site = _peer_of(view.reader, request.certificate).info.name
                request.certificate = b""
            request.volume = records.stored_id(records.local_site(view.reader), request.volume)
            if kind == "resume_import":
                reply = _replica_state(view.reader, request.volume)
                reply.slices.extend(self._member.scans.take_lost(request.volume))
                return reply
            needs_pool = kind == "begin_import" and (
                not records.get_shared(view.reader, request.volume)[0].spaces
            )
        if kind not in _STORED:
            raise InvalidArgument("the site gateway cannot give this command")
        if kind == "import_rows":
            check_store_room(self._member)
        if needs_pool:
            loads = await reported_loads(self._member)
            limits = [load.durable_block_bytes_max for load in loads.values()]
            request.chunk_bytes_max = min(filter(None, limits), default=0)
        # The gateway's clock may be ahead, so cap its timestamp at the cluster's time.
        if kind == "merge_directory":
            asked = request.merge_directory
            asked.asked_at_ms = min(asked.asked_at_ms, self._member.clock.unix_ms())
        request.grace_ms = self._member.config.volumes.gc_grace_s * 1000
        self._member.scans.note_fetched(request.volume, request.complete_slices.slices)
        return await propose(self._member, request)

    async def _join(self, request: pb.SiteCall) -> pb.SiteReply:
        check_site(request.join)
        if not request.certificate:
            raise Unauthenticated("pairing needs the certificate of a token")
        CALL.get().act = audit.AuditRecord(
            action="AddSite", target=f"name={request.join.name}", category=Category.OPERATOR
        )
        joining = pb.AddPeer(info=request.join, invite=request.certificate)
        return await propose(self._member, pb.SiteCommand(add_peer=joining))

    async def _poll(self, site: str, request: pb.SiteCall) -> pb.SiteReply:
        """Answers a site's long poll. A read lease is listed as held only if it had not been
        recalled when the poll began."""
        poll = request.poll
        if poll.released:
            released = pb.Serials(serials=poll.released)
            await propose(self._member, pb.SiteCommand(site=site, release_leases=released))
        await self._wait(
            lambda local: (
                local.version != poll.directory_version or local.lease_changes != poll.lease_changes
            )
        )
        now_ms = self._member.clock.unix_ms()
        with self._member.machine.view() as view:
            local, peer = records.local_site(view.reader), records.get_peer(view.reader, site)
            reply = pb.PollReply(lease_changes=local.lease_changes)
            if local.version != poll.directory_version:
                reply.directory.CopyFrom(directory_for(view, peer))
            for lease in records.read_leases(view.reader):
                if (lease.site, lease.holder) != (site, request.holder):
                    continue
                if lease.is_recalled:
                    reply.recalled.append(lease.serial)
                    continue
                volume, shared = records.get_shared(view.reader, lease.volume)
                is_active = view.tenant_of_number(volume.tenant_number).state == TENANT_STATE_ACTIVE
                if is_active and not why_not_served(view.reader, shared, now_ms):
                    reply.held.append(lease.serial)
        return pb.SiteReply(poll=reply)

    async def _wait(self, has_changed: Callable[[pb.LocalSite], bool]) -> None:
        end_ms = self._member.clock.monotonic_ms() + _LONG_POLL_MS
        while self._member.clock.monotonic_ms() < end_ms:
            with self._member.machine.view() as view:
                if (local := records.find_local_site(view.reader)) and has_changed(local):
                    return
            await self._member.notifier.next_turn(_LOOK_S)
            await asyncio.sleep(_GATHER_S)


def _peer_of(reader: Reader, certificate: bytes) -> pb.PeerRecord:
    for peer in records.peers(reader):
        if peer.info.certificate == certificate:
            return peer
    raise Unauthenticated("the calling site is not paired with this one")


def _replica_state(reader: Reader, volume_id: int) -> pb.SiteReply:
    volume, shared = records.get_shared(reader, volume_id)
    replica = records.replica_of(reader, volume_id)
    linked = [peer for peer in records.peers(reader) if volume.tenant_number in peer.tenants]
    has = pb.BeginExport(
        point=replica.point,
        snapshots=[snapshot.id for snapshot in replica.snapshots],
        peers=[peer.info.name for peer in linked],
        takes_parts=True,
        unfinished=0 if replica.staged.is_final else replica.staged.point,
    )
    if shared.sharing.moving_to:
        has.identities.update({peer.info.name: records.identity_of(peer) for peer in linked})
    spaces = catalog.chunk_spaces(reader, volume)
    return pb.SiteReply(replica=has, round=replica.staged, cursor=replica.cursor, spaces=spaces)
