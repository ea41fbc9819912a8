"""The values that calls on topics return."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, fields
from typing import NamedTuple

from holdfast._volumes.reencoding import Reencoding, reencoding_of
from holdfast.errors import HoldfastError
from holdfast_kvstore.errors import from_wire
from holdfast_kvstore.streams.batches import Data
from holdfast_kvstore.streams.limits import OFFSET_END
from holdfast_kvstore.streams.settings import UNLIMITED_MS, given
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import streams_pb2 as pb


@dataclass(frozen=True, slots=True)
class PartitionRange:
    """The records that a partition has."""

    partition: int
    start_offset: int
    end_offset: int
    """The offset that the next record will get."""
    nbytes: int
    restore_gaps: tuple[int, ...] = ()
    """The start and the end of each range of offsets that a restore has skipped."""


@dataclass(frozen=True, slots=True)
class TableProgress:
    """How far the table of a topic has come."""

    access_key: str
    """The id of the key with which it is written."""
    lag_records: int
    lag_ms: int
    """The age of the oldest record that it lacks."""
    missed_records: int
    """Those that were deleted before it had them."""
    problem: str
    """Why it does not advance, or empty."""


@dataclass(frozen=True, slots=True)
class TopicInfo:
    """The settings and usage of a topic."""

    name: str
    id: int
    """Differs from that of any earlier topic of the same name."""
    partitions: int
    retention_ms: int
    retention_bytes: int
    max_batch_bytes: int
    properties: Mapping[str, str]
    redundancy: str
    created_at_ms: int
    used_bytes: int
    segments: int
    """The rows of its index in the metadata."""
    ranges: tuple[PartitionRange, ...]
    """One for each partition if the topic was described by name, and otherwise none."""
    audit: str = "off"
    """What the audit log records of its records: off, writes or all."""
    cleanup_policy: str = "delete"
    """This and the following are described in `Streams.create`."""
    delete_retention_ms: int = 86_400_000
    min_compaction_lag_ms: int = 0
    max_compaction_lag_ms: int = UNLIMITED_MS
    min_cleanable_dirty_ratio: float = 0.5
    timestamp_type: str = "CreateTime"
    timestamp_before_max_ms: int = UNLIMITED_MS
    timestamp_after_max_ms: int = UNLIMITED_MS
    reencoding: Reencoding | None = None
    """The progress of a change to `redundancy`, or None."""
    offsets_retention_ms: int = UNLIMITED_MS
    groups: int = 0
    """The number of consumer groups that have committed offsets in it."""
    table: str = ""
    table_interval_ms: int = 10_000
    table_hold_ms: int = 7 * 86_400_000
    table_progress: TableProgress | None = None
    """None without a table."""


class Position(NamedTuple):
    """Where a record is."""

    partition: int
    offset: int


class PipelinedBatch(NamedTuple):
    """An item for `Streams.append`, whose producer does not know yet how its earlier batches fare.

    A partition that has forgotten the producer refuses it with the reason "unknown_producer", so
    that it cannot overtake a batch that has failed. The producer then sends its oldest
    unacknowledged batch as a plain item.
    """

    topic: str
    partition: int
    batch: Data


class Appended(NamedTuple):
    """A record batch that is durable."""

    offset: int
    """Of its first record."""
    start_offset: int
    """Of its partition."""
    append_time_ms: int
    is_duplicate: bool
    """Whether its producer had appended it before, at that offset."""

    @property
    def is_log_append_time(self) -> bool:
        """Whether `append_time_ms` has replaced the timestamps of its records."""
        return False


class AppendedWithTime(Appended):
    """A batch of a topic with LogAppendTime. A fifth field would break programs that unpack."""

    __slots__ = ()

    @property
    def is_log_append_time(self) -> bool:
        """See `Appended`."""
        return True


class Fetched(NamedTuple):
    """Whole record batches. The first may begin before the offset that was asked for."""

    data: memoryview
    next_offset: int
    start_offset: int
    end_offset: int
    topic_id: int
    """See `TopicInfo.id`."""


@dataclass(frozen=True, slots=True)
class GroupOffset:
    """The position that a consumer group has committed in one partition."""

    group: str
    topic: str
    partition: int
    offset: int
    metadata: str
    committed_at_ms: int
    start_offset: int
    end_offset: int

    @property
    def lag(self) -> int:
        """The number of records that the group has yet to consume."""
        return max(0, self.end_offset - max(self.offset, self.start_offset))


def info_of(topic: pb.TopicRecord) -> TopicInfo:
    """Converts a record."""
    progress = (getattr(topic.table_progress, it.name) for it in fields(TableProgress))
    return TopicInfo(
        topic.name,
        topic.id,
        topic.partitions,
        topic.retention_ms,
        topic.retention_bytes,
        topic.max_batch_bytes,
        dict(topic.properties),
        topic.redundancy,
        topic.created_at_ms,
        topic.used_bytes,
        topic.segments,
        tuple(
            PartitionRange(number, it.start_offset, it.end_offset, it.bytes, tuple(it.restore_gaps))
            for number, it in enumerate(topic.ranges)
        ),
        topic.audit or "off",
        reencoding=reencoding_of(topic),
        groups=topic.groups,
        table_progress=TableProgress(*progress) if topic.settings.table else None,
        **given(topic.settings),
    )


def group_offset_of(stored: pb.CommittedOffset) -> GroupOffset:
    """Converts a committed offset."""
    values = {field.name: getattr(stored, field.name) for field in fields(GroupOffset)}
    if stored.offset >= OFFSET_END:
        values["offset"] -= 2 * OFFSET_END
    return GroupOffset(**values)


def error_of(error: ns.OperationError) -> HoldfastError:
    """Converts the error of one item."""
    return from_wire(error.code, error.message, error.details)
