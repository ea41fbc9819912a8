"""The values that calls on topics return."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, fields
from typing import Any, NamedTuple

from holdfast._volumes.reencoding import Reencoding, reencoding_of
from holdfast.errors import HoldfastError
from holdfast_kvstore.cluster.redundancy import Redundancy
from holdfast_kvstore.errors import from_wire
from holdfast_kvstore.existing import check_same, differs
from holdfast_kvstore.streams.batches import Data
from holdfast_kvstore.streams.limits import OFFSET_END
from holdfast_kvstore.streams.settings import UNLIMITED_MS, given
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import streams_pb2 as pb


@dataclass(frozen=True, slots=True)
class PartitionRange:
    """The range of offsets and the size of one partition."""

    partition: int
    start_offset: int
    end_offset: int
    """The offset that the next record will get."""
    nbytes: int
    restore_gaps: tuple[int, ...] = ()
    """The start and the end of each range of offsets that a restore has skipped."""


@dataclass(frozen=True, slots=True)
class TableProgress:
    """The progress of copying a topic's records to its Iceberg table."""

    access_key: str
    """The id of the access key with which the table is written."""
    lag_records: int
    lag_ms: int
    """The age of the oldest record that is not yet in the table."""
    missed_records: int
    """The number of records that were deleted before they reached the table."""
    problem: str
    """Why the copy makes no progress. Empty if there is no problem."""
    error_rows: int = 0
    """The number of rows that lack values of their records. `_record_error` has their reasons."""
    error_example: str = ""
    """One of those reasons."""
    reparse_at_ms: int = 0
    """When `Topic.reparse_table` was called, until that work is complete. Otherwise 0."""
    activity: str = ""
    """The long work that the copy waits for, such as the rewrite of a column. It is no failure."""


@dataclass(frozen=True, slots=True)
class TopicInfo:
    """The settings and usage of a topic. `Streams.create` describes the basic settings.

    Below, the value at the end of a description is the default.

    Attributes:
        cleanup_policy: "delete", the default, applies retention. "compact" instead keeps the
            newest record of each key, and "compact,delete" does both.
        delete_retention_ms: How long compaction keeps a record without a value: 1 day.
        min_compaction_lag_ms: How long after its append a record is exempt from compaction: 0.
        max_compaction_lag_ms: The record age that forces a compaction at any dirty ratio: never.
        min_cleanable_dirty_ratio: The share of new bytes at which compaction starts: 0.5.
        timestamp_type: "CreateTime", the default, or "LogAppendTime", with which the time of
            the append replaces the timestamps of records.
        timestamp_before_max_ms: How far in the past a record's timestamp may lie: no limit.
        timestamp_after_max_ms: How far in the future it may lie: no limit.
        offsets_retention_ms: How long a group's offsets are kept after its last commit, and
            after its last member has left: no limit.
        table: An Iceberg table, as "VOLUME.NAMESPACE.TABLE", that gets each record once. It is
            written with the rights of this client's key. "" means none.
        table_interval_ms: How long records accumulate before they are written to the table: 10 s.
        table_hold_ms: How much longer records are kept while the table lacks them: 7 days.
        function_hold_ms: How much longer retention keeps records that a function has yet to
            handle: 7 days.
        table_mode: "append", the default, gives each record a row. With "upsert", the table has
            the latest value of each key. It can only change together with `table`.
        table_schema_registry: The URL of the registry that has the schemas of values in
            Confluent's framing. "" means none.
    """

    name: str
    id: int
    """The id, which differs from that of any earlier topic of the same name."""
    partitions: int
    retention_ms: int
    retention_bytes: int
    max_batch_bytes: int
    properties: Mapping[str, str]
    redundancy: str
    created_at_ms: int
    used_bytes: int
    segments: int
    """The number of topic segments, each of which takes one row in the metadata."""
    ranges: tuple[PartitionRange, ...]
    """The range of each partition. Empty unless the topic was described by name."""
    audit: str = "off"
    """The topic's audit level: "off", "writes" or "all"."""
    cleanup_policy: str = "delete"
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
    """The number of consumer groups that have committed offsets in the topic."""
    table: str = ""
    table_interval_ms: int = 10_000
    table_hold_ms: int = 7 * 86_400_000
    table_progress: TableProgress | None = None
    """The progress of the copy to `table`, or None if the topic has no table."""
    function_hold_ms: int = 7 * 86_400_000
    table_mode: str = "append"
    table_schema_registry: str = ""


class Position(NamedTuple):
    """The partition and offset of a record."""

    partition: int
    offset: int


class PipelinedBatch(NamedTuple):
    """An item for `Streams.append`, sent before its producer's earlier batches are acknowledged.

    A partition that has no state for the producer cannot tell whether an earlier batch has failed.
    It therefore refuses this batch with the reason "unknown_producer". The producer then sends its
    oldest unacknowledged batch as a plain item.
    """

    topic: str
    partition: int
    batch: Data


class Appended(NamedTuple):
    """The result of appending one record batch durably."""

    offset: int
    """The offset of the batch's first record."""
    start_offset: int
    """The first offset that the partition still has."""
    append_time_ms: int
    is_duplicate: bool
    """Whether the producer had already appended this batch, at `offset`."""

    @property
    def is_log_append_time(self) -> bool:
        """Whether `append_time_ms` has replaced the timestamps of its records."""
        return False


class AppendedWithTime(Appended):
    """The `Appended` of a topic with LogAppendTime. It is a subclass, because a fifth field in
    `Appended` would break callers that unpack the tuple."""

    __slots__ = ()

    @property
    def is_log_append_time(self) -> bool:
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
    """Converts a `TopicRecord` message to a `TopicInfo`."""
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


def check_topic_has(info: TopicInfo, settings: Mapping[str, Any]) -> None:
    """Raises FailedPrecondition unless a topic has these arguments of `Streams.create`."""
    asked = {name: value for name, value in settings.items() if name not in ("force", "properties")}
    if asked.get("redundancy") is not None:
        asked["redundancy"] = str(Redundancy.parse(asked["redundancy"]))
    stored = {name: getattr(info, name, None) for name in asked}
    for key, text in (settings.get("properties") or {}).items():
        asked[f"property {key!r}"], stored[f"property {key!r}"] = text, info.properties.get(key, "")
    remedy = "change it with `Topic.configure` or `holdfast topic update`"
    check_same(stored, asked, differs(f"topic {info.name!r}", remedy))


def group_offset_of(stored: pb.CommittedOffset) -> GroupOffset:
    """Converts a `CommittedOffset` message to a `GroupOffset`, and restores a negative offset."""
    values = {field.name: getattr(stored, field.name) for field in fields(GroupOffset)}
    if stored.offset >= OFFSET_END:
        values["offset"] -= 2 * OFFSET_END
    return GroupOffset(**values)


def error_of(error: ns.OperationError) -> HoldfastError:
    """Converts the error message of one item to an exception."""
    return from_wire(error.code, error.message, error.details)
