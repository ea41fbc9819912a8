"""Removes superseded records from topic segments, and joins the rest. It runs in a thread."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from time import monotonic

import structlog

from holdfast_kvstore.streams.limits import EXPANDED_BYTES_MAX, SEGMENT_BYTES
from holdfast_kvstore.streams.settings import UNLIMITED_MS, settings_of
from holdfast_metanode.state.streams.merge_plan import SPANS_PER_RETENTION, span_ms
from holdfast_native import KeyMap, RecordsError
from holdfast_proto import streams_pb2 as pb

_LOG = structlog.get_logger("controller")
KEYS_PER_PASS = 3_000_000
"""A pass indexes no more segments once it has this many keys, which take 100 MiB."""
_KEYS_MAX = 3_600_000
STEP_S = 0.25
"""The time budget of one call. Time is used because a segment's size says little about its work."""


@dataclass(slots=True)
class Run:
    """Neighboring segments, and what remains of them."""

    segments: list[pb.Segment]
    data: list[bytes]
    kept: pb.Segment
    """The offsets, the size, the largest timestamp and the tombstones of `data`."""
    removed: int
    is_changed: bool
    """Whether the run differs from its segments, and must be rewritten."""


class Cleaner:
    """One compaction pass over a partition. The caller first passes the dirty (not yet compacted)
    segments to `index`, and then all segments to `clean`.

    A tombstone is dropped only after a whole earlier pass has removed the older records of its key.
    """

    def __init__(self, topic: pb.TopicRecord, partition: pb.PartitionRecord, now_ms: int) -> None:
        self._topic = topic
        self._partition = partition
        self._now_ms = now_ms
        self._retention_ms = settings_of(topic).delete_retention_ms
        self._keys = KeyMap(_KEYS_MAX, EXPANDED_BYTES_MAX)
        self._has_missed = False
        """Whether the pass may have missed a record. If so, the tombstones in its dirty segments
        never expire, because an older record of their key may remain."""
        self.indexed_offset = partition.compacted_offset
        self.cleaned_offset = 0

    @property
    def is_full(self) -> bool:
        """Whether further dirty segments have to wait for the next pass."""
        return len(self._keys) >= KEYS_PER_PASS

    def index(self, segments: Sequence[pb.Segment], found: Mapping[int, bytearray]) -> None:
        """Indexes the keys of dirty segments, until the key table is full or `STEP_S` is over."""
        for segment in _in_time(segments):
            if self.is_full:
                return
            try:
                self._has_missed |= not self._keys.add(found[segment.start_offset])
            except (KeyError, RecordsError):
                self._has_missed = True
            self.indexed_offset = segment.end_offset

    def clean(self, segments: Sequence[pb.Segment], found: Mapping[int, bytearray]) -> list[Run]:
        """Returns the next runs that have to be rewritten, and notes how far it got."""
        return [run for run in self._runs(_in_time(segments), found) if run.is_changed]

    def _runs(
        self, segments: Iterable[pb.Segment], found: Mapping[int, bytearray]
    ) -> Iterator[Run]:
        run = None
        for segment in segments:
            part = self._clean_one(segment, found.get(segment.start_offset))
            self.cleaned_offset = segment.end_offset
            if run is not None and part is not None and self._may_join(run, part):
                _join(run, part)
                continue
            if run is not None:
                yield run
            run = part
        if run is not None:
            yield run

    def _clean_one(self, segment: pb.Segment, stored: bytearray | None) -> Run | None:
        """Returns what remains of a segment, or None if it is lost or cannot be parsed."""
        partition, since_ms = self._partition, segment.tombstones_since_ms
        is_dirty = segment.end_offset > partition.compacted_offset
        are_expired = not is_dirty and 0 < since_ms < self._now_ms - self._retention_ms
        # Keep the partition's last record even if it is an expired tombstone. A consumer reaches
        # the end offset only by reading that record.
        tombstones_from = partition.end_offset - 1 if are_expired else 0
        try:
            if stored is None:
                raise RecordsError("the segment is lost, or does not hold record batches")
            data, start, end, newest, has_tombstones, removed = self._keys.clean(
                stored, tombstones_from
            )
        except RecordsError as error:
            offsets = f"{segment.start_offset}-{segment.end_offset - 1}"
            _LOG.warning(
                "records cannot be compacted",
                topic=self._topic.name,
                offsets=offsets,
                error=str(error),
            )
            self._has_missed = True
            return None
        if is_dirty or not since_ms:
            since_ms = (
                UNLIMITED_MS if self._has_missed or not is_dirty else max(since_ms, self._now_ms)
            )
        kept = pb.Segment(
            start_offset=start,
            end_offset=end,
            bytes=len(data),
            timestamp_max=newest,
            tombstones_since_ms=since_ms if has_tombstones else 0,
        )
        is_same = kept.tombstones_since_ms == segment.tombstones_since_ms and not removed
        return Run([segment], [data], kept, removed, not (is_same and segment.extent))

    def _may_join(self, run: Run, part: Run) -> bool:
        """Whether two runs are small enough to join, and close enough in age to expire together."""
        if not part.kept.bytes and not run.kept.bytes:
            return True
        times = run.kept.tombstones_since_ms, part.kept.tombstones_since_ms
        appends_ms = part.segments[0].appended_at_ms - run.segments[0].first_appended_at_ms
        return (
            run.kept.bytes + part.kept.bytes <= SEGMENT_BYTES
            and appends_ms <= span_ms(self._topic)
            and (
                not all(times)
                or max(times) - min(times) <= self._retention_ms // SPANS_PER_RETENTION
            )
        )


def _in_time(segments: Sequence[pb.Segment]) -> Iterator[pb.Segment]:
    end_s = monotonic() + STEP_S
    for segment in segments:
        yield segment
        if monotonic() >= end_s:
            return


def _join(run: Run, part: Run) -> None:
    kept, more = run.kept, part.kept
    if not kept.bytes:
        run.kept = more
    elif more.bytes:
        kept.end_offset = more.end_offset
        kept.bytes += more.bytes
        kept.timestamp_max = max(kept.timestamp_max, more.timestamp_max)
        kept.tombstones_since_ms = max(kept.tombstones_since_ms, more.tombstones_since_ms)
    run.segments += part.segments
    run.data += part.data
    run.removed += part.removed
    run.is_changed = True
