"""The `SiteAdmin` service: operators pair sites and link tenants."""

from __future__ import annotations

import base64
import os
from typing import Any

from google.protobuf.message import DecodeError

from holdfast_kvstore.cluster.sites import LABEL, new_identity, normalized_certificate
from holdfast_kvstore.errors import InvalidArgument, Unavailable
from holdfast_kvstore.objects.names import check_volume_name, shortened
from holdfast_kvstore.settings.addresses import split_address
from holdfast_metanode.audit.call import CALL
from holdfast_metanode.audit.rules import audited, not_audited
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.cluster.site_relay import Relay
from holdfast_metanode.commands.sites.peers import LABELS_MAX, check_new_peer
from holdfast_metanode.services.sites import policies
from holdfast_metanode.services.sites.status import sharing_status
from holdfast_metanode.state import tables
from holdfast_metanode.state.sites import records
from holdfast_proto import command_pb2
from holdfast_proto import sites_pb2 as pb
from holdfast_proto.residency_pb2 import PolicyExplanation, PolicyList, PolicyRequest
from holdfast_proto.sites_pb2_grpc import SiteAdminServicer

_TOKEN_PREFIX = "hfpair_"
_TOKEN_LIFE_MS_MAX = 7 * 86_400_000
_TAG_MAX = 2**22


class SiteAdminService(SiteAdminServicer):
    """Manages sites, links and residency policies. A change of a site returns the list of sites."""

    def __init__(self, member: MemberContext) -> None:
        self._member = member
        self._relay = Relay()

    @audited("name")
    async def InitSite(self, request: pb.SiteRequest, context: Any) -> pb.SiteList:
        key, certificate = new_identity()
        info = pb.SiteInfo(name=request.name, address=request.address, labels=request.labels)
        info.certificate, info.tag = certificate, 1 + int.from_bytes(os.urandom(4)) % (_TAG_MAX - 1)
        check_site(info)
        return await self._change(
            pb.SiteCommand(init=pb.LocalSite(info=info, private_key=key)), request
        )

    @audited()
    async def InviteSite(self, request: pb.SiteRequest, context: Any) -> pb.SiteToken:
        if not 0 < request.lifetime_ms <= _TOKEN_LIFE_MS_MAX:
            raise InvalidArgument("a pairing token lives for at most 7 days")
        _check_labels(dict(request.labels))
        key, certificate = new_identity()
        expires_at_ms = self._member.clock.unix_ms() + request.lifetime_ms
        invite = pb.Invite(
            certificate=certificate, expires_at_ms=expires_at_ms, labels=request.labels
        )
        # Pass no client id, so that a retry is not deduplicated. Each attempt creates a new
        # certificate, which must be stored.
        sites = await self._change(pb.SiteCommand(invite=invite), pb.SiteRequest())
        content = pb.Invitation(site=sites.local, certificate=certificate, private_key=key)
        text = base64.urlsafe_b64encode(content.SerializeToString()).decode()
        return pb.SiteToken(token=_TOKEN_PREFIX + text.rstrip("="))

    @audited()
    async def AddSite(self, request: pb.SiteRequest, context: Any) -> pb.SiteList:
        self._member.require_leader()
        invitation = _invitation_of(request.token)
        invitation.site.address = request.address or invitation.site.address
        invitation.site.labels.clear()  # Policies trust labels, so no site may choose its own.
        invitation.site.labels.update(request.labels)
        check_site(invitation.site)
        if (act := CALL.get().act) is not None:  # The request names the site only inside its token.
            act.target = f"name={invitation.site.name}"
        with await self._member.confirmed_view() as view:
            local = records.local_site(view.reader)
            check_new_peer(view.reader, invitation.site)
        await self._relay.call(local, pb.SiteCall(pair=invitation))
        return await self._change(
            pb.SiteCommand(add_peer=pb.AddPeer(info=invitation.site)), request
        )

    @audited("name")
    async def UpdateSite(self, request: pb.SiteRequest, context: Any) -> pb.SiteList:
        _check_labels({name: value or "removed" for name, value in request.labels.items()})
        if request.address:
            _check_address(request.address)
        return await self._change(pb.SiteCommand(update_site=request), request)

    @audited("name")
    async def RemoveSite(self, request: pb.SiteRequest, context: Any) -> pb.SiteList:
        return await self._change(pb.SiteCommand(remove_site=request), request)

    @audited("name")
    async def ForgetSite(self, request: pb.SiteRequest, context: Any) -> pb.SiteList:
        return await self._change(pb.SiteCommand(forget_site=request), request)

    @audited("tenant", "name")
    async def LinkTenant(self, request: pb.SiteRequest, context: Any) -> pb.SiteList:
        return await self._change(pb.SiteCommand(link_tenant=request), request)

    @audited("tenant", "name")
    async def UnlinkTenant(self, request: pb.SiteRequest, context: Any) -> pb.SiteList:
        return await self._change(pb.SiteCommand(unlink_tenant=request), request)

    @not_audited
    async def ListSites(self, request: pb.SiteRequest, context: Any) -> pb.SiteList:
        await self._member.proposer.read_point()
        local, sites = self._sites()
        unknown = pb.LinkStatus(problem="the gateway has not tried it yet")
        try:
            links = await self._relay.links(local) if local and sites.peers else {}
        except Unavailable as error:
            links, unknown.problem = {}, error.message
        for peer in sites.peers:
            peer.link.CopyFrom(links.get(peer.info.name, unknown))
        return sites

    @not_audited
    async def ListSharing(self, request: pb.SiteRequest, context: Any) -> pb.SharingList:
        await self._member.proposer.read_point()
        found, now_ms = pb.SharingList(), self._member.clock.unix_ms()
        with self._member.machine.view() as view:
            for volume, _ in records.shared_volumes(view.reader):
                name = f"{view.tenant_of_number(volume.tenant_number).name}/{volume.name}"
                status = sharing_status(view, volume, now_ms, self._member.scans)
                found.volumes[name].CopyFrom(status)
        return found

    @audited("tenant", "volume")
    async def SetPolicy(self, request: PolicyRequest, context: Any) -> PolicyList:
        policies.check_request(request)
        await self._change(pb.SiteCommand(set_policy=request), request)
        with self._member.machine.view() as view:
            return policies.list_policies(view, request)

    @not_audited
    async def ListPolicies(self, request: PolicyRequest, context: Any) -> PolicyList:
        policies.check_request(request)
        with await self._member.confirmed_view() as view:
            return policies.list_policies(view, request)

    @not_audited
    async def ExplainPolicy(self, request: PolicyRequest, context: Any) -> PolicyExplanation:
        policies.check_request(request)
        with await self._member.confirmed_view() as view:
            return policies.explain(view, request)

    async def _change(
        self, command: pb.SiteCommand, request: pb.SiteRequest | PolicyRequest
    ) -> pb.SiteList:
        self._member.require_leader()
        logged = command_pb2.Command(change_sites=command)
        await self._member.proposer.propose(logged, request.client_id, request.sequence)
        return self._sites()[1]

    def _sites(self) -> tuple[pb.LocalSite | None, pb.SiteList]:
        with self._member.machine.view() as view:
            local = records.find_local_site(view.reader)
            sites = pb.SiteList(local=local.info if local else None)
            for peer in records.peers(view.reader):
                # Skip deleted tenants. Their links stay stored, which is harmless because tenant
                # numbers are never reused.
                alive = [
                    n for n in peer.tenants if view.reader.get(tables.u32_key(tables.TENANTS, n))
                ]
                names = sorted(view.tenant_of_number(number).name for number in alive)
                sites.peers.add(info=peer.info, tenants=names)
        return local, sites


def check_site(info: pb.SiteInfo) -> None:
    """Raises InvalidArgument for a malformed name, address, label, certificate or tag."""
    check_volume_name("site", info.name)
    _check_address(info.address)
    _check_labels(dict(info.labels))
    try:
        is_valid = normalized_certificate(info.certificate) == info.certificate
    except ValueError:
        is_valid = False
    if not is_valid or not 0 < info.tag < _TAG_MAX:
        raise InvalidArgument(f"site {info.name!r} has an invalid certificate or tag")


def _check_address(address: str) -> None:
    try:
        split_address(address)
    except ValueError as error:
        raise InvalidArgument(f"the site's address {error}") from None


def _check_labels(labels: dict[str, str]) -> None:
    if len(labels) > LABELS_MAX:
        raise InvalidArgument(f"a site can have at most {LABELS_MAX} labels")
    for text in (*labels, *labels.values()):
        if not LABEL.fullmatch(text):
            raise InvalidArgument(
                f"{shortened(text)} cannot be the name or value of a label: use 1 to 63 letters, "
                "digits, '.', '_', '/' or '-'"
            )


def _invitation_of(token: str) -> pb.Invitation:
    text = "".join(token.lstrip("\ufeff").split())
    try:
        data = base64.b64decode(text.removeprefix(_TOKEN_PREFIX) + "==", b"-_")
        invitation = pb.Invitation.FromString(data)
    except (ValueError, DecodeError):
        invitation = pb.Invitation()
    if not text.startswith(_TOKEN_PREFIX) or not invitation.private_key:
        raise InvalidArgument("this is not a whole token from `holdfast site token`")
    return invitation
