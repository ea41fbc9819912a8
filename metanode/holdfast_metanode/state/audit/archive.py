"""The rows of the audit archive: the index of its segments, and the bytes of each account.

An *account* is the key or role to which audit records are charged (see `account_of`).
"""

from __future__ import annotations

from collections.abc import Iterator

from holdfast_kvstore.objects.slices import CHUNK_BYTES, chunks_for
from holdfast_metanode.state import tables
from holdfast_metanode.state.access import stored_access_key
from holdfast_metanode.state.audit.logs import CATEGORIES
from holdfast_metanode.store.interface import Reader
from holdfast_proto import audit_pb2 as audit

CAPACITY = tables.u32_key(tables.AUDIT_SEGMENTS, 0) + b"\xfe"
_ACCOUNTS = 0x80
"""Added to the category in account keys, so that they sort after a tenant's audit segments."""
_ACCOUNT_BYTES_MAX = 256


def statements_key(tenant_number: int) -> bytes:
    """Returns the key of a row that exists while a tenant audits its SQL statements."""
    return tables.u32_key(tables.AUDIT_SEGMENTS, tenant_number) + b"\xff"


def segment_key(log: bytes, segment: audit.AuditSegment) -> bytes:
    """Returns the key of a segment's row."""
    return tables.u64_key(tables.AUDIT_SEGMENTS + log, segment.last_position)


def is_segment_key(key: bytes) -> bool:
    """Returns whether `key`, without the table's prefix, is that of an audit segment's row."""
    return key[4] < len(CATEGORIES)


def segments(reader: Reader, log: bytes, start: int = 0) -> Iterator[audit.AuditSegment]:
    """Yields the segments of a log that end at the position `start` or later, oldest first."""
    for _, value in reader.scan(tables.AUDIT_SEGMENTS + log, start.to_bytes(8, "big")):
        yield audit.AuditSegment.FromString(value)


def segments_backwards(reader: Reader, log: bytes, end: int) -> Iterator[audit.AuditSegment]:
    """Yields the segments of a log that begin before the position `end`, newest first."""
    if (last := next(segments(reader, log, end), None)) and last.first_position < end:
        yield last
    for _, value in reader.scan_backwards(tables.AUDIT_SEGMENTS + log, end.to_bytes(8, "big")):
        yield audit.AuditSegment.FromString(value)


def archived_logs(reader: Reader, tenant_number: int | None) -> Iterator[bytes]:
    """Yields the logs that have segments: those of one tenant, or with None all."""
    tenant = b"" if tenant_number is None else tenant_number.to_bytes(4, "big")
    start = tenant
    while row := next(reader.scan(tables.AUDIT_SEGMENTS, start), None):
        log = row[0][1:6]
        if not log.startswith(tenant):
            return
        if is_segment_key(log):
            yield log
        start = log + b"\xff" * 9


def stored_bytes(segment: audit.AuditSegment) -> int:
    """Returns the size of a segment's chunks."""
    return chunks_for(segment.length, segment.size_class) * CHUNK_BYTES[segment.size_class]


def account_of(reader: Reader, actor: str) -> str:
    """Returns the account for an actor's records: its role or parent key, if it has one."""
    key = stored_access_key(reader, actor.removeprefix("key:"))
    if key is not None and key.info.subject:
        return f"role:{key.info.role.id}"
    return f"key:{key.info.parent}" if key is not None and key.info.parent else actor


def account_key(log: bytes, account: str) -> bytes:
    """Returns the key of the number of bytes that an account has in the archive of a log."""
    name = account.encode()[:_ACCOUNT_BYTES_MAX]
    return tables.AUDIT_SEGMENTS + log[:4] + bytes([_ACCOUNTS + log[4]]) + name


def account_bytes(reader: Reader, log: bytes, account: str) -> int:
    """Returns the bytes that an account has in the archive of a log."""
    return int.from_bytes(reader.get(account_key(log, account)) or b"", "big")
