"""Changes to the logs of a topic's partitions: appends, retention, merges and compaction."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice, takewhile

from holdfast_kvstore.errors import Busy, FailedPrecondition
from holdfast_kvstore.functions import used_offsets
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.streams.batches import summarize
from holdfast_kvstore.streams.settings import (
    LOG_APPEND_TIME,
    UNLIMITED_MS,
    is_compacted,
    is_excess,
    kept_ms,
    retention_of,
    settings_of,
    table_hold_ms,
)
from holdfast_metanode.state import tables
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.namespace.slices import Slices
from holdfast_metanode.state.streams import functions, table_progress, topics
from holdfast_metanode.state.streams.merge_plan import SEGMENTS_PER_PLAN, is_small, rewrite_delay_ms
from holdfast_proto import meta_pb2 as meta
from holdfast_proto import streams_pb2 as pb

_MERGE_AT_SEGMENTS = 512
"""A partition with this many new small segments is merged without the delay."""
_TRIM_DELAY_MS = 1000
"""The delay before a trim, which lets one step drop several segments of a busy partition."""
_HELD_CHECK_MS = 60_000
"""The longest pause between two checks of records that are kept for a function."""
_INLINE_BYTES_MAX = 256 << 20
"""The most inline bytes of one topic, so that it cannot fill the store while merging is stuck."""


class TopicLog:
    """One topic within one command. `save` must be called at the end."""

    def __init__(
        self, change: Change, topic: pb.TopicRecord, slices: Slices, usage: meta.VolumeUsage
    ) -> None:
        self.topic = topic
        self._change = change
        self._writer = change.writer
        self._slices = slices
        self._usage = usage
        self._partitions: dict[int, pb.PartitionRecord] = {}
        self._merge_delay_ms = rewrite_delay_ms(slices.grace_ms)

    @classmethod
    def of(cls, change: Change, topic: pb.TopicRecord, grace_ms: int) -> TopicLog:
        """Opens a topic, for a command that has not already loaded the tenant's usage."""
        slices = Slices(change.writer, change.now_ms, grace_ms)
        return cls(change, topic, slices, catalog.usage_of(change.reader, topic.tenant_number))

    def partition(self, number: int) -> pb.PartitionRecord:
        """Returns the record of a partition, whose changes are saved. Raises NotFound."""
        if number not in self._partitions:
            self._partitions[number] = topics.partition_of(self._writer, self.topic, number)
        return self._partitions[number]

    def save(self) -> None:
        for number, partition in self._partitions.items():
            key = topics.rows_key(self.topic.id, topics.PARTITIONS, number)
            self._writer.put(key, partition.SerializeToString())
        topics.put_topic(self._writer, self.topic)
        catalog.put_usage(self._writer, self.topic.tenant_number, self._usage)

    # ------------------------------------------------------------------------ appends

    def check_room(self, nbytes: int, *, is_inline: bool) -> None:
        """Raises QuotaExceeded or Busy if the topic cannot grow by this much."""
        catalog.check_tenant_bytes(self._usage, nbytes)
        if is_inline and self.topic.inline_bytes + nbytes > _INLINE_BYTES_MAX:
            raise Busy(
                f"topic {self.topic.name!r} has too many records that are still to be moved to "
                "data nodes: see `holdfast status`"
            )

    def next_offset(self, partition: int) -> int:
        """Returns the next record's offset. After a restore, it leaves a gap after the last one."""
        return max(self.partition(partition).end_offset, self.topic.offset_floor)

    def append_inline(self, partition: int, batch: bytes) -> int:
        """Appends a batch that has no producer id, and returns its offset.

        Raises InvalidArgument, NotFound, QuotaExceeded or Busy before it changes anything.
        """
        summary = summarize(partition, batch)
        self.check_room(len(batch), is_inline=True)
        offset = self.next_offset(partition)
        segment = pb.Segment(
            start_offset=offset,
            end_offset=offset + summary.records,
            bytes=len(batch),
            timestamp_max=summary.timestamp_max,
            inline=batch,
        )
        self.append(partition, segment)
        return offset

    def append(self, number: int, segment: pb.Segment) -> None:
        """Adds a segment that starts at the end of a partition."""
        partition, topic, now_ms = self.partition(number), self.topic, self._change.now_ms
        assert segment.start_offset == self.next_offset(number), "only a restore leaves a gap"
        is_gap = segment.start_offset > partition.end_offset
        if is_gap and self._change.rules().notes_restores:
            partition.restore_gaps.extend((partition.end_offset, segment.start_offset))
        partition.end_offset = segment.end_offset
        if topic.settings.timestamp_type == LOG_APPEND_TIME:
            segment.is_log_append_time, segment.timestamp_max = True, now_ms
        partition.timestamp_max = max(partition.timestamp_max, segment.timestamp_max)
        segment.timestamp_max_so_far = partition.timestamp_max
        segment.first_appended_at_ms = segment.appended_at_ms = now_ms
        self._add(number, segment)
        self._change.appended_to.add((topic.id, number))
        if topic.settings.table:
            table_progress.note_append(self._writer, topic, segment)
        if is_small(segment):
            partition.unmerged += 1
            is_urgent = partition.unmerged >= _MERGE_AT_SEGMENTS
            self._merge_by(number, now_ms + (0 if is_urgent else self._merge_delay_ms))
        retention_ms, retention_bytes = retention_of(topic)
        if retention_ms >= 0:
            self.trim_by(number, now_ms + retention_ms + _TRIM_DELAY_MS)
        if 0 <= retention_bytes < partition.bytes:
            self.trim_by(number, now_ms + _TRIM_DELAY_MS)
        self.compact_by(number, now_ms + self._merge_delay_ms)

    # ------------------------------------------------------------------------ retention

    def delete_records(self, number: int, before: int | None) -> None:
        """Moves the start of a partition forward. Its segments are dropped afterwards."""
        partition = self.partition(number)
        if before is not None and before > partition.end_offset:
            raise out_of_range(self.topic, number, partition, before)
        start = partition.end_offset if before is None else before
        self._start_at(partition, start)
        self.trim_by(number, self._change.now_ms)

    def _start_at(self, partition: pb.PartitionRecord, offset: int) -> None:
        first_lacking = max(partition.start_offset, partition.table_offset)
        if self.topic.settings.table and first_lacking < offset:
            progress = self.topic.table_progress
            missed = used_offsets(first_lacking, offset, partition.restore_gaps)
            progress.missed_records += missed
            progress.lag_records -= min(missed, progress.lag_records)
        partition.start_offset = max(partition.start_offset, offset)

    def trim_by(self, number: int, due_ms: int) -> None:
        """Schedules a retention check of a partition for `due_ms` at the latest."""
        partition = self.partition(number)
        partition.trim_due_ms = self._queue(
            tables.TRIM_QUEUE, number, partition.trim_due_ms, due_ms
        )

    def trim(self, number: int, budget: int) -> int:
        """Drops up to `budget` segments of a dequeued partition, and returns the work done."""
        partition, topic = self.partition(number), self.topic
        partition.trim_due_ms = 0
        unread: list[int] = []
        work = 0
        if self._change.hot.rules.holds_for_functions:
            unread, work = functions.positions(self._writer, topic, number)
        for done in range(budget):
            first = next(topics.segments(self._writer, topic.id, number, 0), None)
            if first is None or self._keeps(number, first, min(unread, default=first.end_offset)):
                return work + done
            self._remove(number, first)
            self._start_at(partition, first.end_offset)
        self.trim_by(number, self._change.now_ms)
        return budget

    def _keeps(self, number: int, first: pb.Segment, unread_offset: int) -> bool:
        """Returns whether a partition's first segment stays, and schedules its next check.

        `unread_offset` is the first offset that a function has yet to handle.
        """
        partition, topic, now_ms = self.partition(number), self.topic, self._change.now_ms
        if first.end_offset <= partition.start_offset:
            return False
        if (time_ms := kept_ms(topic, partition, first)) < 0:
            return True
        hold_ms = table_hold_ms(topic, partition, first)
        expires_at_ms = first.appended_at_ms + min(time_ms + hold_ms, UNLIMITED_MS)
        if expires_at_ms > now_ms and (hold_ms or not is_excess(topic, partition, first)):
            self.trim_by(number, expires_at_ms + _TRIM_DELAY_MS)
            return True
        waited_ms = max(0, now_ms - first.appended_at_ms - time_ms)
        if unread_offset < first.end_offset and waited_ms < settings_of(topic).function_hold_ms:
            # Commits schedule no trim, so look again, and less often as the wait grows.
            self.trim_by(number, now_ms + min(waited_ms + _TRIM_DELAY_MS, _HELD_CHECK_MS))
            return True
        return False

    # ------------------------------------------------------------------------ merges

    def replace(self, number: int, start: int, end: int, nbytes: int, extent: bytes) -> bool:
        """Replaces the segments from offset `start` to `end` by one with the same bytes.

        Returns False if retention, compaction or another merge has changed them.
        """
        run = self._run(number, start, end, nbytes)
        if not run or any(segment.has_offsets for segment in run):
            return False
        newest = max(segment.timestamp_max for segment in run)
        merged = pb.Segment(
            start_offset=start, end_offset=end, bytes=nbytes, timestamp_max=newest, extent=extent
        )
        self._exchange(number, run, merged)
        return True

    def end_merge(self, merge: pb.MergeSegments.Merge, *, is_done: bool) -> None:
        """Takes a partition off the merge queue, and queues it again if work is left."""
        number, partition = merge.partition, self.partition(merge.partition)
        queued = topics.queue_key(tables.MERGE_QUEUE, partition.merge_due_ms, self.topic.id, number)
        self._writer.delete(queued)
        partition.merge_due_ms = partition.unmerged = 0
        if is_done:
            partition.merged_offset = max(partition.merged_offset, merge.merged_offset)
        if merge.more or not is_done:
            self._merge_by(number, self._change.now_ms)
        elif merge.seen_offset < partition.end_offset:
            self._merge_by(number, self._change.now_ms + self._merge_delay_ms)

    # ------------------------------------------------------------------------ compaction

    def compact_by(self, number: int, due_ms: int) -> None:
        """Schedules a partition's compaction for `due_ms` at the latest, if the topic has it."""
        if is_compacted(self.topic):
            partition = self.partition(number)
            partition.compaction_due_ms = self._queue(
                tables.COMPACTION_QUEUE, number, partition.compaction_due_ms, due_ms
            )

    def compact(self, number: int, step: pb.CompactSegments.Run, extent: bytes) -> bool:
        """Replaces segments by what remains of them. Returns False if they have changed."""
        if not (run := self._run(number, step.start_offset, step.end_offset, step.bytes)):
            return False
        kept = pb.Segment(bytes=step.piece.length, extent=extent, has_offsets=True)
        kept.MergeFrom(step.kept)
        self._exchange(number, run, kept if extent else None)
        partition = self.partition(number)
        partition.merged_offset = max(partition.merged_offset, step.end_offset)
        # The run began before the partition's start, so all that remains of it may be deleted.
        if step.start_offset < partition.start_offset:
            self.trim_by(number, self._change.now_ms)
        return True

    def end_compaction(self, number: int, end: pb.CompactSegments.End) -> None:
        """Takes a partition off the compaction queue, and queues it again if work is left."""
        partition, queue = self.partition(number), tables.COMPACTION_QUEUE
        queued = topics.queue_key(queue, partition.compaction_due_ms, self.topic.id, number)
        self._writer.delete(queued)
        partition.compaction_due_ms = 0
        partition.compacted_offset = max(partition.compacted_offset, end.compacted_offset)
        partition.compacted_at_ms = max(partition.compacted_at_ms, end.compacted_at_ms)
        if end.due_ms:
            self.compact_by(number, end.due_ms)
        if end.table_offset < partition.table_offset:
            # The pass has kept records for the topic's table, which has ingested them since.
            self.compact_by(number, self._change.now_ms)
        if end.seen_offset < partition.end_offset:
            self.compact_by(number, self._change.now_ms + self._merge_delay_ms)

    # ------------------------------------------------------------------------ rows

    def _run(self, number: int, start: int, end: int, nbytes: int) -> list[pb.Segment]:
        """Returns the segments from offset `start` to `end`, if they have this many bytes."""
        found = topics.segments(self._writer, self.topic.id, number, start)
        run = list(takewhile(lambda it: it.end_offset <= end, islice(found, SEGMENTS_PER_PLAN)))
        return run if run and (start, end, nbytes) == _span(run) else []

    def _exchange(self, number: int, run: list[pb.Segment], new: pb.Segment | None) -> None:
        for segment in run:
            self._remove(number, segment)
        if new is not None:
            new.timestamp_max_so_far = run[-1].timestamp_max_so_far
            new.first_appended_at_ms = run[0].first_appended_at_ms
            new.appended_at_ms = run[-1].appended_at_ms
            self._add(number, new)

    def _merge_by(self, number: int, due_ms: int) -> None:
        partition = self.partition(number)
        partition.merge_due_ms = self._queue(
            tables.MERGE_QUEUE, number, partition.merge_due_ms, due_ms
        )

    def _queue(self, queue: bytes, number: int, queued_ms: int, due_ms: int) -> int:
        """Queues a partition, unless it is due earlier already. Returns its due time."""
        if 0 < queued_ms <= due_ms:
            return queued_ms
        self._writer.delete(topics.queue_key(queue, queued_ms, self.topic.id, number))
        self._writer.put(topics.queue_key(queue, due_ms, self.topic.id, number), b"")
        return due_ms

    def _add(self, number: int, segment: pb.Segment) -> None:
        key = topics.segment_key(self.topic.id, number, segment.end_offset)
        self._writer.put(key, segment.SerializeToString())
        self._slices.exchange(b"", segment.extent, self.topic)
        self._count(number, segment, 1)

    def _remove(self, number: int, segment: pb.Segment) -> None:
        self._writer.delete(topics.segment_key(self.topic.id, number, segment.end_offset))
        self._slices.exchange(segment.extent, b"")
        self._count(number, segment, -1)

    def _count(self, number: int, segment: pb.Segment, sign: int) -> None:
        nbytes = sign * segment.bytes
        self.partition(number).bytes += nbytes
        self.topic.segments += sign
        self.topic.used_bytes += nbytes
        self.topic.inline_bytes += 0 if segment.extent else nbytes
        self._usage.used_bytes += nbytes
        self._usage.topic_bytes += nbytes


def out_of_range(
    topic: pb.TopicRecord, number: int, partition: pb.PartitionRecord, offset: int
) -> FailedPrecondition:
    """Returns the error for an offset that a partition does not have."""
    return FailedPrecondition(
        f"offset {offset} is out of range: partition {number} of topic {topic.name!r} starts at "
        f"{partition.start_offset} and ends at {partition.end_offset}",
        reason=Reason.OFFSET_OUT_OF_RANGE,
        start_offset=str(partition.start_offset),
        end_offset=str(partition.end_offset),
    )


def _span(run: Sequence[pb.Segment]) -> tuple[int, int, int]:
    return run[0].start_offset, run[-1].end_offset, sum(segment.bytes for segment in run)
