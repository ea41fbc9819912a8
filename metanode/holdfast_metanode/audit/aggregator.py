"""Counts repeated refusals, and bounds the memory and the records that a flood can cause."""

from __future__ import annotations

from copy import copy

from holdfast_metanode.clock import Clock
from holdfast_proto import audit_pb2 as audit

DETAILED_MAX = 64
"""Once this many records wait for one log, further ones name only the caller, not the object."""
CALLERS_MAX = 96
"""Once this many records wait for one log, further refusals are counted in one summary record."""
BURST_RECORDS = 256
RECORD_INTERVAL_MS = 1000
"""After an initial burst, each metadata node writes at most one refusal record per interval to each
audit log, on average."""
_WAITING_MAX = 8192
"""Once this many records wait in all logs together, new refusals go into summary records."""
_BATCH_RECORDS = 128
RETRIED_INTERVAL_MS = 300_000
"""A refusal that programs retry until it ends gets one record in this time, with its count."""
_OBJECT = ("volume", "path", "source", "target", "claimed_address")
_CALLER = ("actor", "key", "subject", "action", "code", "protocol", "address", "gateway", "node")
_Log = tuple[int, str]


class Aggregator:
    """Holds refusals until the rate limit of their log lets them be stored. Not thread-safe."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._waiting: dict[_Log, dict[tuple[object, ...], audit.AuditRecord]] = {}
        self._waiting_count = 0
        self._due_ms: dict[_Log, int] = {}
        """The earliest time of each log's next write. The further it lies in the past, the more
        records the log can take in one burst."""
        self._retried: dict[tuple[object, ...], tuple[int, audit.AuditRecord]] = {}
        """When the interval of each retried refusal ends, and its repetitions so far."""

    def add_retried(self, record: audit.AuditRecord) -> None:
        """As `add`, but holds repetitions of the refusal back for `RETRIED_INTERVAL_MS`."""
        if (
            found := self._retried.get(identity := (*_identity(record), record.detail))
        ) is not None:
            found[1].count += 1
            return
        if len(self._retried) < _WAITING_MAX:
            (repeated := copy(record)).count = 0
            self._retried[identity] = self._clock.monotonic_ms() + RETRIED_INTERVAL_MS, repeated
        self.add(record)

    def add(self, record: audit.AuditRecord) -> None:
        """Counts `record.count` refusals, or one if that is 0. The caller must not reuse `record`,
        because this method may modify and keep it."""
        count = record.count or 1
        waiting = self._waiting.setdefault((record.tenant_number, record.category), {})
        taken = len(waiting) if self._waiting_count < _WAITING_MAX else CALLERS_MAX
        if taken >= DETAILED_MAX and _identity(record) not in waiting:
            record = _summary(record, _CALLER, "on various objects")
            if taken >= CALLERS_MAX and _identity(record) not in waiting:
                record = _summary(record, (), "too many different refusals to list")
        found = waiting.setdefault(_identity(record), record)
        found.last_seen_ms = self._clock.unix_ms()
        if found is record:
            found.count, found.first_seen_ms = count, found.last_seen_ms
            self._waiting_count += 1
        else:
            found.count += count

    def take(self, *, only_due: bool = True) -> list[audit.AuditRecord]:
        """Removes and returns as many records as fit into one command, oldest log first."""
        now_ms = self._clock.monotonic_ms()
        for identity, (end_ms, repeated) in list(self._retried.items()):
            if end_ms > now_ms and only_due:
                break  # The later ones end later.
            del self._retried[identity]
            if repeated.count:
                self.add(repeated)
        rested_ms = now_ms - BURST_RECORDS * RECORD_INTERVAL_MS
        taken: list[audit.AuditRecord] = []
        for log in list(self._waiting):
            due_ms = max(self._due_ms.get(log, rested_ms), rested_ms)
            if due_ms <= now_ms or not only_due:
                waiting = self._waiting.pop(log)
                self._due_ms[log] = due_ms + len(waiting) * RECORD_INTERVAL_MS
                taken += waiting.values()
            if len(taken) >= _BATCH_RECORDS:
                break
        self._waiting_count -= len(taken)
        return taken


def _identity(record: audit.AuditRecord) -> tuple[object, ...]:
    return tuple(getattr(record, field) for field in (*_CALLER, *_OBJECT, "outcome"))


def _summary(record: audit.AuditRecord, kept: tuple[str, ...], detail: str) -> audit.AuditRecord:
    fields = (*kept, "tenant_number", "tenant", "category", "outcome")
    return audit.AuditRecord(detail=detail, **{field: getattr(record, field) for field in fields})
