"""`cluster.audit` and `admin.audit`: lists, follows and verifies audit records."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from functools import partial
from typing import Any, Protocol, TypedDict, Unpack

from google.protobuf.message import Message

from holdfast._meta.audit.values import (
    AuditPage,
    AuditRecord,
    AuditReport,
    AuditRetention,
    AuditSettings,
    AuditUsage,
    value_of,
)
from holdfast._meta.audit.verification import parse_checkpoint, verify_logs
from holdfast.errors import HoldfastError, InvalidArgument, Unsupported
from holdfast_kvstore.checks import check_integer, check_text
from holdfast_kvstore.metadata.calls import Method, Reply
from holdfast_kvstore.security.audit import (
    AUDIT_LEVELS,
    PAGE_RECORDS_MAX,
    STATEMENT_CHARACTERS_SENT,
    check_choice,
)
from holdfast_proto import audit_pb2 as pb

_POLL_S = 0.25
_FOLLOW_OUTAGE_S_MAX = 60.0
_UINT64_MAX = 2**64 - 1


class Call(Protocol):
    """Makes one call to the metadata cluster."""

    def __call__(self, method: Method[Reply], request: Message, /) -> Reply: ...


class Filters(TypedDict, total=False):
    """The keyword arguments that select records; `AuditLog.page` explains them."""

    tenant: str | None
    category: str | None
    actor: str | None
    key: str | None
    subject: str | None
    action: str | None
    volume: str | None
    prefix: str | None
    outcome: str | None
    since_ms: int | None
    until_ms: int | None


class AuditLog:
    """Reads audit records. An operator sees all records, and a tenant sees only its own.

        for record in cluster.audit.records(volume="datasets", outcome="denied"):
            print(record.actor, record.action, record.path)

    A tenant reads them with its own API key, or with an access key that has the action "audit".
    """

    def __init__(self, call: Call, service: str) -> None:
        self._send = call
        self._service = service

    def page(
        self,
        *,
        cursor: int | None = None,
        newest_first: bool = False,
        limit: int = 100,
        **filters: Unpack[Filters],
    ) -> AuditPage:
        """Returns the next records that match all filters. None or "" matches everything.

        Args:
            cursor: The `cursor` of the previous page, or the `position` of a record.
            newest_first: Whether to go back in time.
            limit: The most records to return, up to 1,000.
            tenant, category, actor, key, subject, outcome: The value of that field of the record.
            action: The action in any letter case, such as "put".
            volume: A volume's name. Records of its snapshots match too.
            prefix: What the path or the source starts with.
            since_ms, until_ms: A range of Unix times. `until_ms` is exclusive.
        """
        check_integer("limit", limit, 1, PAGE_RECORDS_MAX)
        check_integer("cursor", cursor or 0, 0, _UINT64_MAX)
        query = pb.AuditQuery(cursor=cursor or 0, newest_first=bool(newest_first), limit=limit)
        for name, value in filters.items():
            _set_filter(query, name, value)
        reply = self._call("ListRecords", pb.AuditPage, query)
        records = [value_of(AuditRecord, record) for record in reply.records]
        return AuditPage(records, reply.cursor, reply.more)

    def records(
        self,
        *,
        cursor: int | None = None,
        newest_first: bool = False,
        follow: bool = False,
        **filters: Unpack[Filters],
    ) -> Iterator[AuditRecord]:
        """Yields all records that match. The arguments are those of `page`, and `follow`.

        follow: Whether to wait for new records. Errors of an outage are retried for up to a minute.
        """
        if follow and newest_first:
            raise InvalidArgument("follow goes forward in time, so it excludes newest_first")
        heard_s = time.monotonic()
        while True:
            try:
                page = self.page(
                    cursor=cursor, newest_first=newest_first, limit=PAGE_RECORDS_MAX, **filters
                )
            except HoldfastError as error:
                is_recent = time.monotonic() - heard_s < _FOLLOW_OUTAGE_S_MAX
                if not (follow and error.retryable and is_recent):
                    raise
            else:
                yield from page.records
                cursor, heard_s = page.cursor, time.monotonic()
                if page.more:
                    continue
            if not follow:
                return
            time.sleep(_POLL_S)

    def verify(self, checkpoint: str | None = None) -> AuditReport:
        """Recomputes the hash chain of every log, as one metadata node stores it.

        Args:
            checkpoint: The `checkpoint` of an earlier report. With it, the check also detects a
                rewritten or truncated log whose stored head (last hash) was changed to match.
        """
        saved = {} if checkpoint is None else parse_checkpoint(checkpoint)
        read = partial(self._call, "ReadLog", pb.AuditReadReply)
        return verify_logs(list(self._heads()), read, saved)

    def usage(self) -> list[AuditUsage]:
        """Returns the size of each log, and how many records it has dropped."""
        return [value_of(AuditUsage, head) for head in self._heads()]

    def retention(self) -> AuditRetention:
        """Returns for how long, and up to what size, records are kept."""
        behind_all = pb.AuditLogsRequest(cursor=b"\xff")
        reply = self._call("ListLogs", pb.AuditLogsReply, behind_all)
        return value_of(AuditRetention, reply.retention)

    def set_retention(
        self,
        *,
        max_age_s: int | None = None,
        max_log_bytes: int | None = None,
        max_total_bytes: int | None = None,
        max_archive_bytes: int | None = None,
    ) -> AuditRetention:
        """Changes the retention of all logs, and returns it. Only an operator can.

        Args:
            max_age_s: Seconds for which records are kept, at least a day. None leaves it unchanged.
            max_log_bytes: The size of one log in the metadata store, at least 64 KiB.
            max_total_bytes: Once all logs together exceed this size, the large ones stop growing.
            max_archive_bytes: The size of one log on the data nodes, at least 1 MiB. 0 stands for a
                share of the cluster's flash.
        """
        if self._service != "AdminAudit":
            raise Unsupported("only an operator can change the retention: use AdminClient.audit")
        request = pb.AuditRetentionRequest()
        settings = {
            "max_age_s": max_age_s,
            "max_log_bytes": max_log_bytes,
            "max_total_bytes": max_total_bytes,
            "max_archive_bytes": max_archive_bytes,
        }
        for name, value in settings.items():
            if value is not None:
                check_integer(name, value, 0, _UINT64_MAX)
                setattr(request, name, value)
        return value_of(AuditRetention, self._call("SetAuditRetention", pb.AuditRetention, request))

    def settings(self) -> AuditSettings:
        """Returns what the tenant has chosen to record."""
        return self._settings("GetAuditSettings", pb.AuditSettingsRequest())

    def configure(
        self, *, default_level: str | None = None, statements: bool | None = None
    ) -> AuditSettings:
        """Changes the settings that are given, and returns all. It needs the tenant's own API key.

            cluster.audit.configure(default_level="writes", statements=True)

        Args:
            default_level: The audit level of new volumes and topics: "off", "writes" or "all".
            statements: Whether the text of SQL statements is recorded.
        """
        if default_level is not None:
            check_choice("default_level", default_level, AUDIT_LEVELS)
        if not isinstance(statements, bool | None):
            raise InvalidArgument(f"statements is {statements!r:.70}, it must be True or False")
        request = pb.AuditSettingsRequest(
            client_id=os.urandom(16), sequence=1, default_level=default_level, statements=statements
        )
        return self._settings("SetAuditSettings", request)

    def record_statement(
        self, action: str, text: str, *, volume: str = "", namespace: str = ""
    ) -> None:
        """Records an SQL statement under this client's key, if the tenant audits statements.

        Args:
            action: "Query", "Update" or "Ingest" before the statement runs. "Plan" if it failed
                before it could run.
            text: The statement. The record has its first 8 KiB, with secrets masked.
            volume, namespace: The defaults for table names that are not fully qualified.
        """
        self._require_tenant()
        values = {"action": action, "text": text, "volume": volume, "namespace": namespace}
        for name, value in values.items():
            check_text(name, value)
        request = pb.AuditStatement(**{k: v[:STATEMENT_CHARACTERS_SENT] for k, v in values.items()})
        self._call("RecordStatement", pb.AuditAck, request)

    def _settings(self, name: str, request: pb.AuditSettingsRequest) -> AuditSettings:
        self._require_tenant()
        return value_of(AuditSettings, self._call(name, pb.AuditSettings, request))

    def _require_tenant(self) -> None:
        if self._service != "TenantAudit":
            raise Unsupported("this call is a tenant's: use Cluster.audit")

    def _heads(self) -> Iterator[pb.AuditLogHead]:
        request = pb.AuditLogsRequest()
        while True:
            reply = self._call("ListLogs", pb.AuditLogsReply, request)
            yield from reply.logs
            if not reply.cursor:
                return
            request.cursor = reply.cursor

    def _call(self, name: str, reply: type[Reply], request: Message) -> Reply:
        return self._send(Method(f"/holdfast.v1.{self._service}/{name}", reply), request)


def _set_filter(query: pb.AuditQuery, name: str, value: Any) -> None:
    if name not in Filters.__optional_keys__:
        known = ", ".join(sorted(Filters.__optional_keys__))
        raise InvalidArgument(f"{name!r} is not a filter of the audit log: use {known}")
    if value is None:
        return
    if name.endswith("_ms"):
        check_integer(name, value, 0, _UINT64_MAX)
    else:
        check_text(name, value)
    setattr(query, name, value)
