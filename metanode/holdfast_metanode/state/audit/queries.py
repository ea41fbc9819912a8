"""Reads the audit logs in pages of bounded work. `tenant_number` None stands for an operator."""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterator, Sequence
from functools import cache, partial
from itertools import islice, takewhile

from google.protobuf.message import DecodeError

from holdfast_kvstore.security.audit import OUTCOMES, PAGE_RECORDS_MAX, check_choice
from holdfast_metanode.state import tables
from holdfast_metanode.state.audit import archive
from holdfast_metanode.state.audit.logs import (
    CATEGORIES,
    HASH_BYTES,
    POSITION_MAX,
    POSITIONS_PER_MS,
    log_id,
    read_head,
    read_state,
)
from holdfast_metanode.store.interface import Reader
from holdfast_proto import audit_pb2 as audit

_SEARCHED_MAX = 4000
"""The most rows that one page examines, so that Raft's messages on the event loop do not wait."""
_POSITION_LEAD_MS_MAX = 60_000
"""How far a record's position can be ahead of its time. Each record takes one microsecond, so this
allows for 60 million records with the same timestamp."""
_Row = tuple[int, bytes | None]
"""A position, and the stored value unless the record is known not to match."""
_SEGMENTS_PER_PAGE = 8
"""The most audit segments per page, not counting the one of each log that contains the cursor."""
_NO_END = POSITION_MAX + 1


def list_records(
    reader: Reader, tenant_number: int | None, query: audit.AuditQuery
) -> audit.AuditPage:
    """Returns the next matches in the store. A damaged one is left out; verification reports it."""
    if query.category:
        check_choice("category", query.category, CATEGORIES)
    if query.outcome:
        check_choice("outcome", query.outcome, OUTCOMES)
    if tenant_number is None:
        rows = _rows_of_all(reader, query)
    else:
        rows = _rows_of_tenant(reader, tenant_number, query)
    page = audit.AuditPage(cursor=query.cursor)
    limit = min(query.limit or PAGE_RECORDS_MAX, PAGE_RECORDS_MAX)
    for searched, (position, value) in enumerate(rows):
        if query.newest_first and position < query.since_ms * POSITIONS_PER_MS:
            break
        if searched == _SEARCHED_MAX or len(page.records) == limit:
            page.more = True
            break
        record = parsed(value[HASH_BYTES:]) if value else None
        if record is not None and not query.newest_first and 0 < query.until_ms <= record.time_ms:
            break
        page.cursor = position
        if record is not None and matches(record, query):
            page.records.append(record)
    return page


def parsed(data: bytes) -> audit.AuditRecord | None:
    """Returns a stored record, or None if it is damaged."""
    try:
        return audit.AuditRecord.FromString(data)
    except DecodeError:
        return None


def _rows_of_tenant(reader: Reader, tenant_number: int, query: audit.AuditQuery) -> Iterator[_Row]:
    categories = [query.category] if query.category else CATEGORIES
    prefixes = (tables.AUDIT_RECORDS + log_id(tenant_number, each) for each in categories)
    scans = [_scan(reader, prefix, query) for prefix in prefixes]
    yield from heapq.merge(*scans, reverse=query.newest_first)


def _is_wanted(reader: Reader, query: audit.AuditQuery, log: bytes) -> bool:
    head = read_head(reader, log)
    return query.tenant in ("", head.tenant) and query.category in ("", head.category)


def _rows_of_all(reader: Reader, query: audit.AuditQuery) -> Iterator[_Row]:
    is_wanted = cache(partial(_is_wanted, reader, query))
    for position, log in _scan(reader, tables.AUDIT_ORDER, query):
        key = tables.u64_key(tables.AUDIT_RECORDS + log, position)
        yield position, reader.get(key) if is_wanted(log) else None


def start_of(query: audit.AuditQuery) -> int:
    """Returns a search's first position or, for a backward search, its exclusive upper bound."""
    if not query.newest_first:
        return min(max(query.cursor + 1, query.since_ms * POSITIONS_PER_MS), POSITION_MAX)
    end = query.cursor or POSITION_MAX
    if query.until_ms:
        return min(end, (query.until_ms + _POSITION_LEAD_MS_MAX) * POSITIONS_PER_MS)
    return end


def _scan(reader: Reader, prefix: bytes, query: audit.AuditQuery) -> Iterator[tuple[int, bytes]]:
    scan = reader.scan_backwards if query.newest_first else reader.scan
    rows = scan(prefix, start_of(query).to_bytes(8, "big"))
    return ((int.from_bytes(key[-8:], "big"), value) for key, value in rows)


def matches(record: audit.AuditRecord, query: audit.AuditQuery) -> bool:
    """Returns whether a record passes the filters, apart from the category."""
    return (
        query.since_ms <= record.time_ms < (query.until_ms or POSITION_MAX)
        and query.tenant in ("", record.tenant)
        and query.actor in ("", record.actor)
        and query.subject in ("", record.subject)
        and query.key in ("", record.key)
        and query.action.lower() in ("", record.action.lower())
        and query.volume in ("", record.volume, record.volume.partition("@")[0])
        and query.outcome in ("", record.outcome)
        and (record.path.startswith(query.prefix) or record.source.startswith(query.prefix))
    )


def list_logs(reader: Reader, tenant_number: int | None, cursor: bytes) -> audit.AuditLogsReply:
    """Returns the heads of the logs after `cursor`, and the retention."""
    prefix = tables.AUDIT_HEADS
    if tenant_number is not None:
        prefix = tables.u32_key(prefix, tenant_number)
    rows = list(islice(reader.scan(prefix, cursor[:6]), PAGE_RECORDS_MAX))
    return audit.AuditLogsReply(
        logs=[audit.AuditLogHead.FromString(value) for _, value in rows],
        cursor=rows[-1][0][len(prefix) :] + b"\0" if len(rows) == PAGE_RECORDS_MAX else b"",
        retention=read_state(reader).retention,
    )


def read_log(reader: Reader, tenant_number: int, category: str, after: int) -> audit.AuditReadReply:
    """Returns the stored bytes of one log's records after the position `after`."""
    check_choice("category", category, CATEGORIES)
    log = log_id(tenant_number, category)
    rows = reader.scan(tables.AUDIT_RECORDS + log, after.to_bytes(8, "big") + b"\0")
    reply = audit.AuditReadReply(head=read_head(reader, log))
    for key, value in islice(rows, PAGE_RECORDS_MAX):
        reply.entries.add(
            position=int.from_bytes(key[-8:], "big"),
            hash=value[:HASH_BYTES],
            record=value[HASH_BYTES:],
            is_indexed=reader.get(tables.AUDIT_ORDER + key[-8:]) == log,
        )
    reply.more = next(rows, None) is not None
    return reply


class Search:
    """One page of a search of the metadata store and the archive together.

    It reads the store first, so that no transaction waits for data nodes. A *rank* is a position,
    negated if the search goes back in time. The page is complete up to the rank `_end`, which is
    lowered whenever a limit on its work or size is reached.
    """

    def __init__(self, reader: Reader, tenant_number: int | None, query: audit.AuditQuery) -> None:
        self._query, self._sign = query, -1 if query.newest_first else 1
        self._limit = min(query.limit or PAGE_RECORDS_MAX, PAGE_RECORDS_MAX)
        self.stored = list_records(reader, tenant_number, query)
        """The matches in the metadata store. They are the whole result if `segments` is empty."""
        self._start = self._sign * start_of(query) + query.newest_first
        self._end = self._sign * self.stored.cursor if self.stored.more else _NO_END
        self.segments: list[audit.AuditSegment] = []
        """The audit segments that may have records for this page, the nearest first."""
        logs = archive.archived_logs(reader, tenant_number)
        scans = [self._scan(reader, log) for log in logs if _is_wanted(reader, query, log)]
        ahead = 0
        for segment in heapq.merge(*scans, key=self._nearest):
            if (nearest := self._nearest(segment)) > self._end:
                break
            ahead += nearest > self._start
            if ahead > _SEGMENTS_PER_PAGE:
                self._end = nearest - 1
                break
            self.segments.append(segment)

    def page(
        self, load: Callable[[audit.AuditSegment], Sequence[audit.AuditEntry]]
    ) -> audit.AuditPage:
        """Returns the result. `load` returns the records of a segment, and may block."""
        sign, query = self._sign, self._query
        found = [it for it in self.stored.records if sign * it.position <= self._end]
        seen = [sign * self.stored.cursor] if self.stored.cursor else []
        for segment in self.segments:
            if self._nearest(segment) > self._end:
                break
            found += islice(self._matching(load(segment)), self._limit + 1)
            found.sort(key=lambda record: sign * record.position)
            if len(found) > self._limit:
                del found[self._limit :]
                self._end = sign * found[-1].position
            seen.append(max(sign * segment.first_position, sign * segment.last_position))
        more = self._end != _NO_END
        cursor = sign * (self._end if more else max(seen, default=sign * query.cursor))
        return audit.AuditPage(records=found, cursor=cursor, more=more)

    def _matching(self, entries: Sequence[audit.AuditEntry]) -> Iterator[audit.AuditRecord]:
        for entry in entries[:: self._sign]:
            if self._start <= self._sign * entry.position <= self._end:
                record = parsed(entry.record)
                if record is not None and matches(record, self._query):
                    yield record

    def _nearest(self, segment: audit.AuditSegment) -> int:
        return min(self._sign * segment.first_position, self._sign * segment.last_position)

    def _scan(self, reader: Reader, log: bytes) -> Iterator[audit.AuditSegment]:
        query, start = self._query, start_of(self._query)
        if query.newest_first:
            older = archive.segments_backwards(reader, log, start)
            return takewhile(lambda it: it.latest_ms >= query.since_ms, older)
        newer = archive.segments(reader, log, start)
        return takewhile(lambda it: it.earliest_ms < (query.until_ms or POSITION_MAX), newer)
