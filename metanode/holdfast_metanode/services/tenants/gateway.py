"""The `Gateway` service: the secrets of access keys, refusals, gateways, and topics' tables."""

from __future__ import annotations

from typing import Any

from holdfast_kvstore.errors import FailedPrecondition, InvalidArgument, NotFound
from holdfast_kvstore.objects.access import KEY_IDS_PER_CALL_MAX
from holdfast_metanode.audit.call import CALL
from holdfast_metanode.audit.rules import audited, not_audited
from holdfast_metanode.auth import access_keys, api_keys
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.services.calls.refusals import count_reported
from holdfast_metanode.state.access import find_access_key
from holdfast_metanode.state.streams.table_progress import first_due
from holdfast_metanode.state.view import StateView
from holdfast_metanode.upgrade.rules import NEW_REPORT_FIELDS
from holdfast_proto import audit_pb2 as audit
from holdfast_proto import command_pb2 as records
from holdfast_proto import gateway_pb2 as pb
from holdfast_proto import streams_pb2 as streams
from holdfast_proto.gateway_pb2_grpc import GatewayServicer


class GatewayService(GatewayServicer):
    """Serves gateways. Lookups of key ids are not audited, because anyone can cause them."""

    def __init__(self, member: MemberContext) -> None:
        self._member = member

    @not_audited
    async def FindAccessKeys(self, request: pb.AccessKeyIds, context: Any) -> pb.AccessKeyIds:
        if len(request.ids) > KEY_IDS_PER_CALL_MAX:
            raise InvalidArgument(f"a call can name at most {KEY_IDS_PER_CALL_MAX} access keys")
        with await self._member.confirmed_view() as view:
            return pb.AccessKeyIds(ids=[it for it in request.ids if self._valid_key(view, it)])

    @audited("id")
    async def GetAccessKeySecret(
        self, request: pb.AccessKeySecretRequest, context: Any
    ) -> pb.AccessKeySecret:
        with await self._member.confirmed_view() as view:
            if (key := self._valid_key(view, request.id)) is None:
                raise NotFound("the access key is not known: it is wrong, revoked or expired")
            tenant = view.tenant_of_number(key.tenant_number)
        CALL.get().tenant = tenant
        secret = access_keys.secret_of(self._member.secret, key)
        if not api_keys.matches(secret, key.secret):
            raise FailedPrecondition(
                f"access key {key.info.id} was made with a cluster secret that has been retired, "
                "so its signatures cannot be verified: create a new key"
            )
        return pb.AccessKeySecret(secret=secret, tenant=tenant.name)

    @not_audited
    async def ReportRefusals(self, request: audit.RefusalReport, context: Any) -> audit.AuditAck:
        await self._member.proposer.read_point()
        reporter = audit.AuditRecord(gateway=CALL.get().caller().address)
        with self._member.machine.view() as view:
            count_reported(self._member.refusals, view, request.refusals, reporter)
        return audit.AuditAck()

    @not_audited
    async def Announce(self, request: pb.GatewayAnnouncement, context: Any) -> pb.GatewayList:
        member = self._member
        member.require_leader()
        await member.proposer.read_point()  # A deposed leader must not renew a gateway lease.
        member.require_leader()
        now_ms = member.clock.monotonic_ms()
        member.gateways.announce(request, now_ms)
        member.roster.hear(request, member.clock.unix_ms())
        if request.is_leaving:
            await member.roster.publish()
        return member.gateways.live(request.protocol, now_ms, member.leadership.since_ms)

    @not_audited
    async def ClaimTable(self, request: streams.TableClaim, context: Any) -> streams.TopicRecord:
        member = self._member
        member.require_leader()
        with member.machine.view() as view:
            is_new = request.is_new_writer and view.rules().tracks_error_rows
            if first_due(view.reader, member.clock.unix_ms(), is_new) is None:
                return streams.TopicRecord()
        claim = records.Command(claim_table=streams.TableClaim(is_new_writer=is_new))
        return (await member.proposer.propose(claim)).topic

    @not_audited
    async def ReportTable(self, request: streams.TableReport, context: Any) -> streams.TableClaim:
        self._member.require_leader()
        request.DiscardUnknownFields()
        for name in () if self._member.rules().tracks_error_rows else NEW_REPORT_FIELDS:
            request.ClearField(name)  # type: ignore[arg-type]
        await self._member.proposer.propose(records.Command(report_table=request))
        return streams.TableClaim()

    def _valid_key(self, view: StateView, key_id: str) -> records.AccessKeyRecord | None:
        key = find_access_key(view.reader, key_id)
        if key is None or 0 < key.info.expires_at_ms <= self._member.clock.unix_ms():
            return None
        return None if key.HasField("trust") else key
