"""The size limits of audit logs that have an archive, and which callers are refused at a limit.

A log's *backlog* is its records in the metadata store, which have not been archived yet.
"""

from __future__ import annotations

from dataclasses import dataclass
from itertools import islice

from holdfast_kvstore.errors import Busy, QuotaExceeded
from holdfast_kvstore.reasons import Reason
from holdfast_metanode.state.audit import archive
from holdfast_metanode.state.audit.logs import (
    GUARANTEED_BYTES,
    POSITION_MAX,
    has_archive,
    log_id,
    read_state,
)
from holdfast_metanode.store.interface import Reader
from holdfast_proto import audit_pb2 as audit

_SMALLEST_CLUSTER = audit.AuditCapacity(store_bytes=16 << 20, flash_bytes=64 << 20)
"""The capacity that is assumed until the leader has recorded the real one."""
_STORE_PARTS = 64
"""One log's backlog may take 1/N of the metadata store, and so may the index of its archive."""
_STORE_PARTS_OF_ALL_LOGS = 8
_FLASH_PARTS = 32
_INDEX_BYTES_PER_SEGMENT = 512
_BACKLOG_PARTS_OF_ARCHIVE = 16
"""A log's backlog is limited to 1/N of its archive's size limit. The backlog is archived even when
the archive is full, so this bounds how far the archive can exceed its limit."""
_BURST_BYTES = 4 << 20
"""The minimum default backlog limit. A few busy clients need this much even on small flash."""
_RECENT = 8
_FLOOD_SHARE = 1 / 16
"""An account floods a log if it wrote more than this share of the `_RECENT` newest segments."""
_FREE_ROOM_FACTOR = 4
"""An account may use this multiple of the archive's free space (Choudhury and Hahne's dynamic
threshold). So a single account is refused once it fills 80% of the archive, and an account with few
records is the last to be refused."""


@dataclass(frozen=True, slots=True)
class Bounds:
    """The bounds of each log."""

    backlog_bytes: int
    """The limit on a log's records in the metadata store."""
    archive_bytes: int
    segments: int

    @classmethod
    def of(cls, reader: Reader) -> Bounds | None:
        """Returns the current bounds, or None if the cluster has no archive."""
        if not has_archive(reader):
            return None
        state, noted = read_state(reader), reader.get(archive.CAPACITY)
        capacity = audit.AuditCapacity.FromString(noted) if noted else _SMALLEST_CLUSTER
        retention, part_bytes = state.retention, capacity.store_bytes // _STORE_PARTS
        archive_bytes = retention.max_archive_bytes or capacity.flash_bytes // _FLASH_PARTS
        floor_bytes = 0 if retention.max_archive_bytes else _BURST_BYTES
        beside_archive = max(floor_bytes, archive_bytes // _BACKLOG_PARTS_OF_ARCHIVE)
        limits = [retention.max_log_bytes, part_bytes, beside_archive]
        total = min(retention.max_total_bytes, capacity.store_bytes // _STORE_PARTS_OF_ALL_LOGS)
        if state.used_bytes > total:
            limits.append(total // max(state.logs, 1))
        backlog_bytes = max(0 if state.is_store_full else min(limits), GUARANTEED_BYTES)
        return cls(backlog_bytes, archive_bytes, part_bytes // _INDEX_BYTES_PER_SEGMENT)

    def is_backlog_full(self, reader: Reader, head: audit.AuditLogHead, actor: str) -> bool:
        """Returns whether `actor` must wait. Its limit is doubled if it has few recent records."""
        if not self.backlog_bytes <= head.used_bytes < 2 * self.backlog_bytes:
            return head.used_bytes >= self.backlog_bytes
        log, account = log_id(head.tenant_number, head.category), archive.account_of(reader, actor)
        recent = list(islice(archive.segments_backwards(reader, log, POSITION_MAX), _RECENT))
        own = sum(it.bytes for segment in recent for it in segment.shares if it.account == account)
        return own > _FLOOD_SHARE * sum(map(archive.stored_bytes, recent))

    def check_backlog(self, reader: Reader, head: audit.AuditLogHead, actor: str) -> None:
        """Raises Busy if the log's backlog in the metadata store is full for this actor."""
        if self.is_backlog_full(reader, head, actor):
            raise Busy(
                f"the {head.category} audit log grows faster than it moves to the data nodes: slow "
                "down, or if this lasts, ask an operator to run `holdfast status`",
                reason=Reason.THROTTLED,
            )

    def check_share(self, reader: Reader, head: audit.AuditLogHead, actor: str) -> None:
        """Raises QuotaExceeded if an actor has used its share of a log's archive."""
        used = max(head.archived_bytes / self.archive_bytes, head.segments / self.segments)
        if used < (free := _FREE_ROOM_FACTOR * (1 - used)):
            return
        log, account = log_id(head.tenant_number, head.category), archive.account_of(reader, actor)
        if used * archive.account_bytes(reader, log, account) / head.archived_bytes >= free:
            raise QuotaExceeded(
                f"{account} has used its share of the {head.category} audit log, so calls that the "
                "log must record are refused until records expire: lower the audit level, or ask "
                "an operator for more room (`holdfast audit retention`)",
                reason=Reason.AUDIT_LOG_FULL,
            )
