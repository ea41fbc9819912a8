"""The services of the audit log: for tenants, for operators, and for the other members."""

from __future__ import annotations

from typing import Any

from holdfast_kvstore.audit import Category, check_choice
from holdfast_metanode.audit.rules import audited, not_audited
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.services.callers import authenticate
from holdfast_metanode.state.audit import queries
from holdfast_metanode.state.view import StateView
from holdfast_proto import audit_pb2 as audit
from holdfast_proto import audit_pb2_grpc as stubs
from holdfast_proto import command_pb2 as records


class _Queries:
    """Any member serves them, from its own copy of the logs."""

    def __init__(self, member: MemberContext) -> None:
        self._member = member

    def _tenant_number(self, view: StateView) -> int | None:
        """Returns the only tenant whose records the caller may see, or None for all."""
        return None

    @not_audited
    async def ListRecords(self, request: audit.AuditQuery, context: Any) -> audit.AuditPage:
        await self._member.proposer.read_point()
        with self._member.machine.view() as view:
            return queries.list_records(view.reader, self._tenant_number(view), request)

    @not_audited
    async def ListLogs(self, request: audit.AuditLogsRequest, context: Any) -> audit.AuditLogsReply:
        await self._member.proposer.read_point()
        with self._member.machine.view() as view:
            return queries.list_logs(view.reader, self._tenant_number(view), request.cursor)

    @not_audited
    async def ReadLog(self, request: audit.AuditReadRequest, context: Any) -> audit.AuditReadReply:
        await self._member.proposer.read_point()
        with self._member.machine.view() as view:
            number = self._tenant_number(view) or request.tenant_number
            return queries.read_log(view.reader, number, request.category, request.after)


class TenantAuditService(_Queries, stubs.TenantAuditServicer):
    """A tenant reads its own logs."""

    def _tenant_number(self, view: StateView) -> int:
        tenant, caller = authenticate(self._member, view)
        caller.require_audit_reader()
        return tenant.number


class AdminAuditService(_Queries, stubs.AdminAuditServicer):
    """An operator reads all logs, and sets their retention."""

    @audited()
    async def SetAuditRetention(
        self, request: audit.AuditRetentionRequest, context: Any
    ) -> audit.AuditRetention:
        self._member.require_leader()
        command = records.Command(set_audit_retention=request)
        result = await self._member.proposer.propose(command, request.client_id, request.sequence)
        return result.audit_retention


class MemberAuditService(stubs.MemberAuditServicer):
    """The leader stores the refusals that followers have counted."""

    def __init__(self, member: MemberContext) -> None:
        self._member = member

    @not_audited
    async def AppendRecords(
        self, request: audit.AuditAppendRequest, context: Any
    ) -> audit.AuditAck:
        self._member.require_leader()
        for record in request.records:
            check_choice("category", record.category, tuple(Category))
        command = records.Command(append_audit=records.AppendAudit(records=request.records))
        await self._member.proposer.propose(command, request.client_id, request.sequence)
        return audit.AuditAck()
