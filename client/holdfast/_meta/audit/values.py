"""The results of reading and verifying the audit log."""

from __future__ import annotations

from dataclasses import dataclass, fields
from typing import Any, TypeVar

_Value = TypeVar("_Value", "AuditRecord", "AuditRetention", "AuditSettings", "AuditUsage")


@dataclass(frozen=True, slots=True)
class AuditRecord:
    """One audited action, or several identical refusals. Unused fields are empty or 0."""

    position: int
    """The record's position among all records of the cluster. Positions have gaps."""
    sequence: int
    """The record's number in the log of its tenant and category."""
    time_ms: int
    tenant: str
    category: str
    """One of operator, admin, write, read, refusal, authentication and query."""
    actor: str
    """The caller, e.g. `tenant:NAME`, `key:ID`, `admin-token:ID`, `cluster`, `unauthenticated`."""
    key: str
    """The id of the key or token that was presented."""
    action: str
    volume: str
    path: str
    source: str
    """The other path of a rename, copy or link."""
    target: str
    """The object of an administrative act, such as `name=datasets`."""
    detail: str
    """Further arguments, the reason for a refusal, or the text of a statement."""
    outcome: str
    """One of done, failed and denied."""
    code: str
    """The `code` of the error."""
    protocol: str
    """The call's protocol. It is only the caller's claim, unless `gateway` or `node` is set."""
    address: str
    """The caller's IP address, as a daemon or an authenticated gateway observed it."""
    claimed_address: str
    """The address of the client for which the caller claimed to act. It is not verified."""
    gateway: str
    """The address of the authenticated gateway that relayed the call."""
    node: int
    """The data node that refused the request."""
    count: int
    """How many refusals the record stands for."""
    first_seen_ms: int
    last_seen_ms: int
    subject: str = ""
    """The subject of the OIDC token behind the key, such as a Kubernetes service account."""


@dataclass(frozen=True, slots=True)
class AuditPage:
    """The result of `AuditLog.page`."""

    records: list[AuditRecord]
    cursor: int
    """The `cursor` argument for the next page."""
    more: bool
    """Whether more records may follow. It can be true even if this page is empty."""


@dataclass(frozen=True, slots=True)
class AuditRetention:
    """For how long, and up to what size, records are kept."""

    max_age_s: int
    max_log_bytes: int
    """The size limit of one log (one tenant and category) in the metadata store."""
    max_total_bytes: int
    """Once all logs in the store together exceed this size, each log that takes more than an equal
    share of it stops growing."""
    max_archive_bytes: int = 0
    """The size limit of one log on the data nodes. 0 stands for a share of the cluster's flash."""


@dataclass(frozen=True, slots=True)
class AuditSettings:
    """What a tenant has chosen to record."""

    default_level: str
    """The audit level of new volumes and topics: off, writes or all."""
    statements: bool
    """Whether the text of SQL statements is recorded."""


@dataclass(frozen=True, slots=True)
class AuditUsage:
    """What one log holds, and what it has dropped."""

    tenant_number: int
    tenant: str
    category: str
    last_sequence: int
    used_bytes: int
    """The size of the log in the metadata store."""
    expired: int
    """Records that were dropped because of their age."""
    evicted: int
    """Records that were dropped early, for lack of room."""
    evicted_until_ms: int
    """The time of the newest evicted record."""
    archived: int = 0
    """Records that are on the data nodes."""
    archived_bytes: int = 0
    """The compressed size of the archived records, without redundancy."""
    omitted: int = 0
    """Refusals that were counted but not stored, for lack of room."""


@dataclass(frozen=True, slots=True)
class AuditReport:
    """The result of `AuditLog.verify`."""

    records: int
    logs: list[AuditUsage]
    problems: list[str]
    """A message for each changed, missing or added record. It is empty if the logs are intact."""
    warnings: list[str]
    """Notices of records that were evicted early, and of checkpoint entries too old to check."""
    checkpoint: str
    """The heads of the logs as JSON. Keep it outside the cluster, for the next verification."""


def value_of(kind: type[_Value], message: Any) -> _Value:
    """Returns the fields of a message as the dataclass `kind`."""
    return kind(*(getattr(message, field.name) for field in fields(kind)))
