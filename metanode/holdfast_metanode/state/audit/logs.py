"""Appends to the hash-chained audit logs, and drops their oldest records."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice

from holdfast_kvstore.security.audit import Category, chain_hash
from holdfast_metanode.state import tables
from holdfast_metanode.state.levels import rules_in
from holdfast_metanode.store.interface import Reader, Writer
from holdfast_proto import audit_pb2 as audit
from holdfast_proto import command_pb2 as records

CATEGORIES = tuple(Category)
HASH_BYTES = 32
POSITIONS_PER_MS = 1000
"""A record's position is its time in microseconds or, if that is taken, the next free number. So a
search by time can seek directly. Also, the gaps between a tenant's positions do not reveal how many
records other tenants wrote."""
POSITION_MAX = 2**64 - 1
_DEFAULT_RETENTION = audit.AuditRetention(
    max_age_s=90 * 86_400, max_log_bytes=64 << 20, max_total_bytes=1 << 30
)
GUARANTEED_BYTES = 64 << 10
"""Every log may grow to this size, whatever the others use."""
_EVICTED_PER_APPEND_MAX = 64
_EXPIRED_PER_COMMAND_MAX = 1000


def log_id(tenant_number: int, category: str) -> bytes:
    """Returns the five bytes that identify an audit log in keys."""
    return tenant_number.to_bytes(4, "big") + bytes([CATEGORIES.index(Category(category))])


def read_state(reader: Reader) -> records.AuditState:
    """Returns the settings and totals of all logs."""
    data = reader.get(tables.AUDIT_STATE)
    if data is None:
        return records.AuditState(retention=_DEFAULT_RETENTION)
    return records.AuditState.FromString(data)


def read_head(reader: Reader, log: bytes) -> audit.AuditLogHead:
    """Returns the head of a log, which is empty if the log never had a record."""
    return audit.AuditLogHead.FromString(reader.get(tables.AUDIT_HEADS + log) or b"")


def has_expired_records(reader: Reader, now_ms: int) -> bool:
    """Returns whether the oldest record of all logs has outlived the retention."""
    oldest = next(reader.scan(tables.AUDIT_ORDER), None)
    return oldest is not None and is_expired(tables.u64_of(oldest[0]), read_state(reader), now_ms)


def is_expired(position: int, state: records.AuditState, now_ms: int) -> bool:
    """Returns whether the record at a position has outlived the retention."""
    return position // POSITIONS_PER_MS + state.retention.max_age_s * 1000 < now_ms


def has_archive(reader: Reader) -> bool:
    """Returns whether full logs move to the data nodes, instead of evicting their records.

    That needs an existing durable space. The archive must not create the first one, because the
    first durable space changes how groups are placed.
    """
    counters = records.CountersRecord.FromString(reader.get(tables.COUNTERS) or b"")
    return rules_in(reader).archives_audit and counters.durable_spaces > 0


class AuditLogs:
    """The logs within one command. `save` must be called at the end."""

    def __init__(self, writer: Writer, now_ms: int) -> None:
        self._writer = writer
        self._now_ms = now_ms
        self._heads: dict[bytes, audit.AuditLogHead] = {}
        self.state = read_state(writer)

    def append(self, record: audit.AuditRecord) -> None:
        """Numbers and stores `record`. A full log without an archive drops its oldest ones."""
        state, log = self.state, log_id(record.tenant_number, record.category)
        head = self.head(log)
        limit_bytes = self._limit_bytes(head)
        state.last_position = max(state.last_position + 1, self._now_ms * POSITIONS_PER_MS)
        head.last_sequence += 1
        head.tenant_number, head.category = record.tenant_number, record.category
        head.tenant = head.tenant or record.tenant
        record.position, record.sequence = state.last_position, head.last_sequence
        record.time_ms = self._now_ms
        data = record.SerializeToString(deterministic=True)
        head.last_hash = chain_hash(head.last_hash, data)
        position = record.position.to_bytes(8, "big")
        self._writer.put(tables.AUDIT_RECORDS + log + position, head.last_hash + data)
        self._writer.put(tables.AUDIT_ORDER + position, log)
        self._count(head, HASH_BYTES + len(data))
        if head.used_bytes > limit_bytes and has_archive(self._writer):
            return
        for _ in range(_EVICTED_PER_APPEND_MAX):
            if head.used_bytes <= limit_bytes or not (dropped := self._drop_oldest(log)):
                break
            head.evicted += 1
            head.evicted_until_ms = dropped // POSITIONS_PER_MS

    def expire(self) -> None:
        """Drops a bounded number of the records that have outlived the retention."""
        oldest = list(islice(self._writer.scan(tables.AUDIT_ORDER), _EXPIRED_PER_COMMAND_MAX))
        for key, log in oldest:
            if not is_expired(tables.u64_of(key), self.state, self._now_ms):
                break
            if read_head(self._writer, log).segments:  # Archived records must expire first.
                continue
            self._writer.delete(key)
            if self._writer.get(tables.AUDIT_RECORDS + log + key[1:]) is not None:
                self._drop_oldest(log)
                self.head(log).expired += 1

    def save(self) -> None:
        for log, head in self._heads.items():
            self._writer.put(tables.AUDIT_HEADS + log, head.SerializeToString())
        self._writer.put(tables.AUDIT_STATE, self.state.SerializeToString())

    def remove_rows(self, log: bytes, rows: Iterable[tuple[bytes, bytes]]) -> None:
        head = self.head(log)
        for key, value in rows:
            self._writer.delete(key)
            self._writer.delete(tables.AUDIT_ORDER + key[-8:])
            self._count(head, -len(value))

    def head(self, log: bytes) -> audit.AuditLogHead:
        """Returns the head that `save` will write."""
        if log not in self._heads:
            self._heads[log] = read_head(self._writer, log)
        return self._heads[log]

    def _limit_bytes(self, head: audit.AuditLogHead) -> int:
        """Returns a log's size limit. Once all logs together exceed their limit, a log can grow
        only up to an equal share of it."""
        state, retention = self.state, self.state.retention
        if state.is_store_full:
            share = 0
        elif state.used_bytes > retention.max_total_bytes:
            share = retention.max_total_bytes // max(state.logs, 1)
        else:
            return retention.max_log_bytes
        return min(retention.max_log_bytes, max(share, head.used_bytes, GUARANTEED_BYTES))

    def _drop_oldest(self, log: bytes) -> int:
        """Drops a log's oldest record, even a damaged one. Returns its position, or 0."""
        oldest = next(self._writer.scan(tables.AUDIT_RECORDS + log), None)
        if oldest is None:
            return 0
        key, value = oldest
        self.remove_rows(log, [oldest])
        self.head(log).dropped_hash = value[:HASH_BYTES]
        return int.from_bytes(key[-8:], "big")

    def _count(self, head: audit.AuditLogHead, nbytes: int) -> None:
        used_bytes = max(head.used_bytes + nbytes, 0)
        self.state.logs += bool(used_bytes) - bool(head.used_bytes)
        self.state.used_bytes += used_bytes - head.used_bytes
        head.used_bytes = used_bytes
