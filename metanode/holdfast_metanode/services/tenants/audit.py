"""The services of the audit log: for tenants, for operators, and for the other members."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from holdfast_kvstore.errors import Corrupt, InvalidArgument
from holdfast_kvstore.objects.access import split_token
from holdfast_kvstore.security.audit import (
    STATEMENT_ACTIONS,
    STATEMENT_CHARACTERS_SENT,
    Category,
    check_choice,
)
from holdfast_metanode.audit.call import CALL
from holdfast_metanode.audit.rules import audited, not_audited
from holdfast_metanode.audit.text import cleaned, cleaned_statement
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.cluster.segment_files import AuditSegmentFiles
from holdfast_metanode.services.calls.callers import authenticate, authenticate_writer
from holdfast_metanode.state.audit import archive, queries
from holdfast_metanode.state.audit.logs import POSITION_MAX, log_id, read_head
from holdfast_metanode.state.audit.queries import Search
from holdfast_metanode.state.view import StateView
from holdfast_proto import audit_pb2 as audit
from holdfast_proto import audit_pb2_grpc as stubs
from holdfast_proto import command_pb2 as records

_READERS_MAX = 4


class _Queries:
    """Queries of the audit logs, which any member serves from its own state and the archive."""

    def __init__(self, member: MemberContext) -> None:
        self._member = member
        self._readers = ThreadPoolExecutor(_READERS_MAX, "audit-reader")

    def _tenant_number(self, view: StateView) -> int | None:
        """Returns the only tenant whose records the caller may see, or None for all."""
        return None

    @not_audited
    async def ListRecords(self, request: audit.AuditQuery, context: Any) -> audit.AuditPage:
        with await self._member.confirmed_view() as view:
            search = Search(view.reader, self._tenant_number(view), request)
            if not search.segments:
                return search.stored
            files = AuditSegmentFiles(self._member, view, search.segments)
        return await asyncio.wrap_future(self._readers.submit(_page, files, search))

    @not_audited
    async def ListLogs(self, request: audit.AuditLogsRequest, context: Any) -> audit.AuditLogsReply:
        with await self._member.confirmed_view() as view:
            return queries.list_logs(view.reader, self._tenant_number(view), request.cursor)

    @not_audited
    async def ReadLog(self, request: audit.AuditReadRequest, context: Any) -> audit.AuditReadReply:
        with await self._member.confirmed_view() as view:
            number = self._tenant_number(view) or request.tenant_number
            check_choice("category", request.category, tuple(Category))
            log, start = log_id(number, request.category), min(request.after + 1, POSITION_MAX)
            if (segment := next(archive.segments(view.reader, log, start), None)) is None:
                return queries.read_log(view.reader, number, request.category, request.after)
            head = read_head(view.reader, log)
            files = AuditSegmentFiles(self._member, view, [segment])
        entries = await asyncio.wrap_future(self._readers.submit(_entries, files, segment))
        wanted = [entry for entry in entries if entry.position >= start]
        return audit.AuditReadReply(head=head, entries=wanted, more=bool(wanted))


def _page(files: AuditSegmentFiles, search: Search) -> audit.AuditPage:
    def load(segment: audit.AuditSegment) -> Sequence[audit.AuditEntry]:
        try:
            return files.read(segment)
        except Corrupt:  # Skip the segment. Verification reports the damage.
            return ()

    with files:
        return search.page(load)


def _entries(files: AuditSegmentFiles, segment: audit.AuditSegment) -> Sequence[audit.AuditEntry]:
    """Returns a segment's entries. For a corrupt segment it returns one entry that describes the
    damage, so that verification reports the gap."""
    try:
        with files:
            return files.read(segment)
    except Corrupt as error:
        last = segment.last_sequence
        records = f"records {last - segment.records + 1} to {last}"
        entry = audit.AuditEntry(
            position=segment.last_position,
            hash=segment.last_hash,
            record=audit.AuditRecord(sequence=last).SerializeToString(),
            damage=f"the archived segment {segment.slice.hex()} with {records} {error.message}",
        )
        return [entry]


class TenantAuditService(_Queries, stubs.TenantAuditServicer):
    """A tenant reads its own logs, and chooses what they record."""

    def _tenant_number(self, view: StateView) -> int:
        tenant, caller = authenticate(self._member, view)
        caller.require_audit_reader()
        return tenant.number

    @not_audited
    async def GetAuditSettings(
        self, request: audit.AuditSettingsRequest, context: Any
    ) -> audit.AuditSettings:
        with await self._member.confirmed_view() as view:
            return _settings(view, self._tenant_number(view))

    @audited()
    async def SetAuditSettings(
        self, request: audit.AuditSettingsRequest, context: Any
    ) -> audit.AuditSettings:
        tenant, caller = await authenticate_writer(self._member)
        caller.require_tenant_key("changing the audit settings")
        request.DiscardUnknownFields()
        settings = audit.AuditCommand.Settings(tenant_number=tenant.number, request=request)
        command = records.Command(change_audit=audit.AuditCommand(settings=settings))
        client_id = request.client_id and caller.session_prefix + request.client_id
        await self._member.proposer.propose(command, client_id, request.sequence)
        with self._member.machine.view() as view:
            return _settings(view, tenant.number)

    @not_audited
    async def RecordStatement(self, request: audit.AuditStatement, context: Any) -> audit.AuditAck:
        """Records an SQL statement, with the caller as its actor, so that none can be forged."""
        check_choice("action", request.action, STATEMENT_ACTIONS)
        if len(request.text) > STATEMENT_CHARACTERS_SENT:
            raise InvalidArgument(f"text has more than {STATEMENT_CHARACTERS_SENT} characters")
        with await self._member.confirmed_view() as view:
            tenant, _ = authenticate(self._member, view)
            if not _settings(view, tenant.number).statements:
                return audit.AuditAck()
        self._member.require_leader()
        key, record = CALL.get().credential[1], CALL.get().record()
        record.category, record.action = Category.QUERY, request.action
        record.outcome = "failed" if request.action == "Plan" else "done"
        record.volume = cleaned(request.volume)
        record.target = cleaned(request.namespace and f"namespace={request.namespace}")
        record.detail = cleaned_statement(request.text, (split_token(key) or ("", key))[1])
        append = records.AppendAudit(records=[record])
        await self._member.proposer.propose(records.Command(append_audit=append))
        return audit.AuditAck()


def _settings(view: StateView, tenant_number: int) -> audit.AuditSettings:
    return audit.AuditSettings(
        default_level=view.tenant_of_number(tenant_number).default_audit or "off",
        statements=view.reader.get(archive.statements_key(tenant_number)) is not None,
    )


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
    """The leader's service to which followers send the audit records of calls that they refused."""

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
