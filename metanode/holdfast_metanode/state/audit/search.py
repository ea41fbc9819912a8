"""Searches the metadata store and the archive together."""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterator, Sequence
from itertools import islice, takewhile

from holdfast_kvstore.security.audit import PAGE_RECORDS_MAX
from holdfast_metanode.state.audit import archive, queries
from holdfast_metanode.state.audit.logs import POSITION_MAX, read_head
from holdfast_metanode.store.interface import Reader
from holdfast_proto import audit_pb2 as audit

_SEGMENTS_PER_PAGE = 8
"""Beside those that contain the cursor, of which each log can have one."""
_NO_END = POSITION_MAX + 1


class Search:
    """One page. It reads the store at once, so that no transaction waits for data nodes.

    A *rank* is a position, negated if the search goes back in time. The page is complete up to the
    rank `_end`, which moves closer whenever a bound on its work or size is reached.
    """

    def __init__(self, reader: Reader, tenant_number: int | None, query: audit.AuditQuery) -> None:
        self._query, self._sign = query, -1 if query.newest_first else 1
        self._limit = min(query.limit or PAGE_RECORDS_MAX, PAGE_RECORDS_MAX)
        self.stored = queries.list_records(reader, tenant_number, query)
        """The whole result, unless there are `segments`."""
        self._start = self._sign * queries.start_of(query) + query.newest_first
        self._end = self._sign * self.stored.cursor if self.stored.more else _NO_END
        self.segments: list[audit.AuditSegment] = []
        """Those that may have records for this page, the nearest first."""
        logs = archive.archived_logs(reader, tenant_number)
        scans = [self._scan(reader, log) for log in logs if self._is_wanted(reader, log)]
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
                record = queries.parsed(entry.record)
                if record is not None and queries.matches(record, self._query):
                    yield record

    def _nearest(self, segment: audit.AuditSegment) -> int:
        return min(self._sign * segment.first_position, self._sign * segment.last_position)

    def _is_wanted(self, reader: Reader, log: bytes) -> bool:
        head, query = read_head(reader, log), self._query
        return query.tenant in ("", head.tenant) and query.category in ("", head.category)

    def _scan(self, reader: Reader, log: bytes) -> Iterator[audit.AuditSegment]:
        query, start = self._query, queries.start_of(self._query)
        if query.newest_first:
            older = archive.segments_backwards(reader, log, start)
            return takewhile(lambda it: it.latest_ms >= query.since_ms, older)
        newer = archive.segments(reader, log, start)
        return takewhile(lambda it: it.earliest_ms < (query.until_ms or POSITION_MAX), newer)
