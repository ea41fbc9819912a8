"""Chooses the runs of small segments that the leader rewrites as one."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass

from holdfast_kvstore.objects import extents
from holdfast_kvstore.objects.slices import CHUNK_BYTES
from holdfast_kvstore.streams.limits import SEGMENT_BYTES
from holdfast_kvstore.streams.settings import retention_of
from holdfast_metanode.state.streams import topics
from holdfast_metanode.store.interface import Reader
from holdfast_proto import streams_pb2 as pb

SEGMENTS_PER_PLAN = 1024
READ_BYTES_PER_PLAN = 16 << 20
_SMALL_BYTES = 128 << 10
_DELAY_MS = 60_000
SPANS_PER_RETENTION = 8
"""A segment spans at most 1/N of the retention time, since it expires with its newest record."""


def rewrite_delay_ms(grace_ms: int) -> int:
    """Returns how long after an append the leader looks whether to merge or compact."""
    return min(_DELAY_MS, grace_ms)


def span_ms(topic: pb.TopicRecord) -> int:
    """Returns how far apart the appends of one segment may be."""
    retention_ms, _ = retention_of(topic)
    return retention_ms // SPANS_PER_RETENTION if retention_ms >= 0 else 2**64


def read_bytes_of(segment: pb.Segment) -> int:
    """Returns the most bytes that reading a segment transfers, in whole chunks."""
    return segment.bytes + sum(CHUNK_BYTES[it.size_class] for it in extents.unpack(segment.extent))


def is_small(segment: pb.Segment) -> bool:
    """Returns whether a segment is to be merged with its neighbors."""
    return not segment.extent or segment.bytes < _SMALL_BYTES


@dataclass(slots=True)
class MergePlan:
    """The first segments of a partition that may still be merged."""

    topic: pb.TopicRecord
    partition: int
    segments: list[pb.Segment]
    read_bytes: int
    """The most bytes that reading the small segments transfers, in whole chunks."""
    seen_offset: int
    """The end offset of the last of `segments`."""
    more: bool = False

    @classmethod
    def of(cls, reader: Reader, topic: pb.TopicRecord, partition: int) -> MergePlan:
        record = topics.partition_of(reader, topic, partition)
        start = max(record.merged_offset, record.start_offset)
        plan = cls(topic, partition, [], 0, start)
        for segment in topics.segments(reader, topic.id, partition, start):
            if len(plan.segments) == SEGMENTS_PER_PLAN or plan.read_bytes > READ_BYTES_PER_PLAN:
                plan.more = True
                break
            plan.segments.append(segment)
            plan.seen_offset = segment.end_offset
            if is_small(segment):
                plan.read_bytes += read_bytes_of(segment)
        return plan

    def runs(self, skipped: Collection[int] = ()) -> tuple[list[list[pb.Segment]], int]:
        """Returns the runs to rewrite, and the offset before which segments are then final.

        `skipped` has the start offsets of segments that must stay as they are.
        """
        longest_ms = span_ms(self.topic)
        # A merged segment is compacted only when its newest record is old enough. So a run also
        # spans at most 1/N of the compaction lag.
        if lag_ms := self.topic.settings.min_compaction_lag_ms:
            longest_ms = min(longest_ms, lag_ms // SPANS_PER_RETENTION)
        runs: list[list[pb.Segment]] = [[]]
        nbytes = 0
        for segment in self.segments:
            is_taken = is_small(segment) and segment.start_offset not in skipped
            if runs[-1] and (
                not is_taken
                or segment.start_offset != runs[-1][-1].end_offset
                or nbytes + segment.bytes > SEGMENT_BYTES
                or segment.appended_at_ms - runs[-1][0].first_appended_at_ms > longest_ms
            ):
                runs.append([])
                nbytes = 0
            if is_taken:
                runs[-1].append(segment)
                nbytes += segment.bytes
        final = self.seen_offset
        if runs[-1] and nbytes < _SMALL_BYTES:  # The last run can still grow at the next merge.
            final = runs[-1][0].start_offset
        return [run for run in runs if len(run) > 1 or (run and not run[0].extent)], final
