"""Decides from a partition's index whether to compact it, and how far."""

from __future__ import annotations

from collections.abc import Iterable

from holdfast_kvstore.streams.settings import UNLIMITED_MS, settings_of, table_hold_ms
from holdfast_metanode.state.streams.merge_plan import SPANS_PER_RETENTION
from holdfast_proto import streams_pb2 as pb


class Survey:
    """Examines a partition's segments, in order. A segment is *dirty* until a compaction pass has
    removed the older records of its keys. A dirty segment is *cleanable* once it is older than
    `min_compaction_lag_ms`."""

    def __init__(self, topic: pb.TopicRecord, partition: pb.PartitionRecord, now_ms: int) -> None:
        self._topic = topic
        self._settings = settings_of(topic)
        self._partition = partition
        self._now_ms = now_ms
        self._clean_bytes = self._cleanable_bytes = 0
        self._due_ms = UNLIMITED_MS
        """The time at which a pass is due even if few bytes are dirty."""
        self._older_at_ms = UNLIMITED_MS
        """When the first segment that is too new becomes cleanable."""
        self.cleanable_offset = partition.compacted_offset
        """The end of the cleanable segments."""

    def add(self, segments: Iterable[pb.Segment]) -> None:
        settings = self._settings
        for segment in segments:
            if segment.end_offset <= self._partition.compacted_offset:
                self._clean_bytes += segment.bytes
                self._note_tombstones(segment)
                continue
            hold_ms = table_hold_ms(self._topic, self._partition, segment)
            lag_ms = max(settings.min_compaction_lag_ms, hold_ms)
            cleanable_at_ms = segment.appended_at_ms + lag_ms
            if lag_ms and cleanable_at_ms > self._now_ms:
                self._older_at_ms = min(self._older_at_ms, cleanable_at_ms)
                continue
            self._cleanable_bytes += segment.bytes
            self.cleanable_offset = segment.end_offset
            overdue_at_ms = segment.first_appended_at_ms + settings.max_compaction_lag_ms
            self._due_ms = min(self._due_ms, overdue_at_ms)

    def _note_tombstones(self, segment: pb.Segment) -> None:
        """Schedules a pass for expired tombstones, a little late, so that one pass drops many."""
        retention_ms, partition = self._settings.delete_retention_ms, self._partition
        expiry_ms = segment.tombstones_since_ms + retention_ms
        if not segment.tombstones_since_ms:
            return
        if expiry_ms < partition.compacted_at_ms and segment.end_offset == partition.end_offset:
            return  # The last pass dropped all expired tombstones but the last record, which stays.
        due_ms = max(expiry_ms, partition.compacted_at_ms) + retention_ms // SPANS_PER_RETENTION
        self._due_ms = min(self._due_ms, due_ms + 1)

    @property
    def is_due(self) -> bool:
        total = self._clean_bytes + self._cleanable_bytes
        ratio = self._settings.min_cleanable_dirty_ratio
        return self._due_ms <= self._now_ms or self._cleanable_bytes >= max(1, ratio * total)

    def next_due_ms(self, delay_ms: int) -> int:
        """Returns when to look again although nothing is appended, or 0 for never."""
        due_ms = min(self._due_ms, max(self._older_at_ms, self._now_ms + delay_ms))
        return due_ms if due_ms < UNLIMITED_MS else 0
