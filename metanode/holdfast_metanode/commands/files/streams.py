"""The operations on topics that are sent in batches. Their `path` is the name of the topic."""

from __future__ import annotations

from dataclasses import dataclass

from holdfast_kvstore.errors import (
    HoldfastError,
    InvalidArgument,
    NotFound,
    PermissionDenied,
    QuotaExceeded,
    StorageFull,
    to_wire,
)
from holdfast_kvstore.namespace import operations as ops
from holdfast_kvstore.namespace.translation import data_of
from holdfast_kvstore.objects import extents
from holdfast_kvstore.objects.access import Action
from holdfast_kvstore.objects.extents import FileExtent
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.streams import limits
from holdfast_kvstore.streams.batches import CONTENTS, SUMMARY, Contents, Summary, holds_records
from holdfast_kvstore.streams.settings import LOG_APPEND_TIME, is_compacted
from holdfast_metanode.commands.files.context import Batch, declare
from holdfast_metanode.commands.files.leases import check_shapes, lease_slices
from holdfast_metanode.state.streams import memberships, offsets, producers, topics
from holdfast_metanode.state.streams.log import TopicLog
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import streams_pb2 as pb

_WORK_PER_BATCH = 4
_SHAPES_MAX = 16


@declare(
    ops.AllocateRecords,
    lambda m, t, c: ops.AllocateRecords(t, c, m.topic, m.shapes, m.size, m.takes_spaces),
    needs=(),
    audited=False,
)
def allocate(batch: Batch, operation: ops.AllocateRecords, result: ns.OperationResult) -> None:
    """Leases slices that only this topic can commit, and returns their write secrets."""
    log = _open_log(batch, operation)
    check_shapes(batch, log.topic, operation.shapes, _SHAPES_MAX)
    log.check_room(operation.size, is_inline=False)
    lease_slices(batch, log.topic, operation, result)


@declare(
    ops.AppendRecords,
    lambda m, t, c: ops.AppendRecords(
        t, c, m.topic, data_of(m), m.batches, m.batch_contents, m.pipelined_batches
    ),
    needs=(),
)
def append(batch: Batch, operation: ops.AppendRecords, result: ns.OperationResult) -> None:
    """Assigns offsets to consecutive record batches, which are inline or in one new slice.

    Each batch succeeds or fails on its own.
    """
    log = _open_log(batch, operation)
    summaries, stored = _checked(batch, log.topic, operation)
    log.check_room(sum(summary.nbytes for summary in summaries), is_inline=stored is None)
    appender = _Appender(batch, log, operation.data.inline, stored)
    position, pipelined = 0, set(operation.pipelined)
    has_contents = len(operation.contents) == CONTENTS.size * len(summaries)
    has_rules = log.topic.HasField("settings") and has_contents
    for index, summary in enumerate(summaries):
        appended = result.appended.add()
        try:
            if has_rules:
                fields = CONTENTS.unpack_from(operation.contents, index * CONTENTS.size)
                _check_records(log.topic, summary, Contents(*fields), batch.now_ms)
            appender.add(summary, position, appended, is_pipelined=index in pipelined)
        except HoldfastError as error:
            code, message, details = to_wire(error)
            appended.error.CopyFrom(ns.OperationError(code=code, message=message, details=details))
        position += summary.nbytes
    appender.close_segment()
    log.save()
    result.position = batch.now_ms
    batch.is_audited |= bool(log.topic.audit)
    batch.other_work += _WORK_PER_BATCH * len(summaries)


@declare(
    ops.NewProducer, lambda _, t, c: ops.NewProducer(t, c), needs=(), grows=False, audited=False
)
def new_producer(batch: Batch, operation: ops.NewProducer, result: ns.OperationResult) -> None:
    """Returns a new producer id. It has no state until it appends."""
    result.position = producers.new_producer_id(batch.writer, batch.now_ms)


@declare(
    ops.CommitOffset,
    lambda m, t, c: ops.CommitOffset(
        t, c, m.topic, m.group, m.partition, m.offset, m.offset_metadata
    ),
    needs=(),
    audited=False,
    checks_room=True,
)
def commit_offset(batch: Batch, operation: ops.CommitOffset, result: ns.OperationResult) -> None:
    """Stores a group's offset in one partition. Only a new group is checked against the quota."""

    def check_growth(is_new_group: bool) -> None:
        (batch.check_room if is_new_group else batch.check_store)()

    batch.caller.require_group_member(operation.group, batch.change.hot.rules)
    topic = _open_topic(batch, operation, Action.READ)
    offset = pb.CommittedOffset(
        offset=operation.offset, metadata=operation.metadata, committed_at_ms=batch.now_ms
    )
    place = operation.group, operation.partition
    offsets.commit(batch.change, topic, place, offset, check_growth)
    batch.other_work += _WORK_PER_BATCH


@declare(
    ops.StoreMembership,
    lambda m, t, c: ops.StoreMembership(t, c, m.group, m.inline),
    needs=(),
    audited=False,
    checks_room=True,
)
def store_membership(
    batch: Batch, operation: ops.StoreMembership, result: ns.OperationResult
) -> None:
    """Stores a group's members. Does nothing if the members that are already stored use a topic
    that the caller's key may not read."""
    caller = batch.caller
    caller.require_group_member(operation.group, batch.change.hot.rules)
    if caller.key is not None and batch.change.rules().checks_group_members:
        limits.check_membership(operation.group, operation.members)
        stored = memberships.read(batch.writer, caller.tenant_number, operation.group, batch.now_ms)
        batch.other_work += (len(stored) + len(operation.members)) >> 6
        if not memberships.is_open_to(caller, operation.members):
            raise PermissionDenied("the key may not read all topics of the group's members")
        if not memberships.is_open_to(caller, stored):
            return
    group = caller.tenant_number, operation.group, operation.members
    try:
        if operation.members:
            batch.check_room()
        work = memberships.store(batch.change, *group)
    except (QuotaExceeded, StorageFull):
        if batch.change.hot.rules.charges_groups:
            # The group is still active, so its offsets must not expire.
            end_ms = batch.now_ms + limits.MEMBERSHIP_MS
            batch.other_work += memberships.note_end(batch.writer, *group, end_ms)
        raise
    batch.other_work += _WORK_PER_BATCH + work


def _open_log(batch: Batch, operation: ops.OnTopic) -> TopicLog:
    topic = _open_topic(batch, operation, Action.WRITE)
    return TopicLog(batch.change, topic, batch.slices, batch.usage)


def _open_topic(batch: Batch, operation: ops.OnTopic, action: Action) -> pb.TopicRecord:
    topic = topics.open_topic(batch.writer, batch.caller, operation.target.path, action)
    if operation.topic_id not in (0, topic.id):
        raise NotFound(
            f"topic {topic.name!r} was deleted and created again", reason=Reason.NO_TOPIC
        )
    return topic


def _checked(
    batch: Batch, topic: pb.TopicRecord, operation: ops.AppendRecords
) -> tuple[list[Summary], FileExtent | None]:
    """Validates an append. Returns its batch summaries, and its extent unless it is inline."""
    count, rest = divmod(len(operation.summaries), SUMMARY.size)
    if rest or count > limits.BATCHES_PER_OPERATION_MAX or len(operation.data.pieces) > 1:
        raise InvalidArgument("an append has too many record batches or slices")
    summaries = list(map(Summary._make, SUMMARY.iter_unpack(operation.summaries)))
    stored = next(iter(batch.slices.extents_of(operation.data.pieces, topic.id, 0)), None)
    inline, position = memoryview(operation.data.inline), 0
    is_valid = len(inline) <= (0 if stored else limits.INLINE_BYTES_MAX)
    for each in summaries:
        is_valid &= 0 < each.records < 1 << 31 and each.nbytes > 0
        is_valid &= each.producer_id < 0 or min(each.epoch, each.sequence) >= 0
        if is_valid and stored is None:
            is_valid = holds_records(inline[position : position + each.nbytes], each.records)
        position += each.nbytes
    if not is_valid or position != (stored.length if stored else len(inline)):
        raise InvalidArgument("the data of an append does not match its record batches")
    return summaries, stored


def _check_records(topic: pb.TopicRecord, batch: Summary, contents: Contents, now_ms: int) -> None:
    """Raises InvalidArgument for records that the topic's settings do not allow."""
    if contents.lacks_key and is_compacted(topic):
        raise InvalidArgument(
            f"topic {topic.name!r} is compacted, so each record needs a key",
            reason=Reason.INVALID_BATCH,
        )
    settings = topic.settings
    if settings.timestamp_type == LOG_APPEND_TIME:
        return
    for name, time_ms, distance_ms in (
        ("timestamp_before_max_ms", contents.timestamp_min, now_ms - contents.timestamp_min),
        ("timestamp_after_max_ms", batch.timestamp_max, batch.timestamp_max - now_ms),
    ):
        if settings.HasField(name) and distance_ms > (limit_ms := getattr(settings, name)):  # type: ignore[arg-type]
            raise InvalidArgument(
                f"the timestamp {time_ms} is {distance_ms} ms from the present, and topic "
                f"{topic.name!r} allows {limit_ms} ({name})",
                reason=Reason.INVALID_TIMESTAMP,
            )


@dataclass(slots=True)
class _OpenTopicSegment:
    partition: int
    position: int
    """The offset of the segment's first byte in the data of the append."""
    segment: pb.Segment


class _Appender:
    """Gathers consecutive record batches of a partition into topic segments."""

    def __init__(
        self, batch: Batch, log: TopicLog, inline: bytes, stored: FileExtent | None
    ) -> None:
        self._batch = batch
        self._log = log
        self._inline = inline
        self._stored = stored
        self._open: _OpenTopicSegment | None = None

    def add(
        self, summary: Summary, position: int, appended: ns.AppendedBatch, *, is_pipelined: bool
    ) -> None:
        """Assigns a record batch its offset, or raises the error that rejects the batch."""
        topic, current = self._log.topic, self._open
        if current and (
            (current.partition, current.position + current.segment.bytes)
            != (summary.partition, position)
            or current.segment.bytes + summary.nbytes > limits.SEGMENT_BYTES
        ):
            self.close_segment()
        partition = self._log.partition(summary.partition)
        if summary.nbytes > topic.max_batch_bytes:
            raise InvalidArgument(
                f"a record batch has {summary.nbytes} bytes, and topic {topic.name!r} takes at "
                f"most {topic.max_batch_bytes} (max_batch_bytes)",
                reason=Reason.BATCH_TOO_LARGE,
            )
        first_free = self._log.next_offset(summary.partition)
        offset = self._open.segment.end_offset if self._open else first_free
        appended.start_offset = partition.start_offset
        appended.is_log_append_time = topic.settings.timestamp_type == LOG_APPEND_TIME
        if summary.producer_id >= 0:
            change = self._batch.change
            known = producers.admit(change, topic, summary, offset, is_pipelined=is_pipelined)
            if known is not None:
                appended.offset, appended.is_duplicate = known, True
                return
        appended.offset = offset
        if self._open is None:
            first = pb.Segment(start_offset=offset, timestamp_max=summary.timestamp_max)
            self._open = _OpenTopicSegment(summary.partition, position, first)
        segment = self._open.segment
        segment.end_offset = offset + summary.records
        segment.bytes += summary.nbytes
        segment.timestamp_max = max(segment.timestamp_max, summary.timestamp_max)

    def close_segment(self) -> None:
        current, self._open = self._open, None
        if current is None:
            return
        segment, position = current.segment, current.position
        if self._stored is None:
            segment.inline = self._inline[position : position + segment.bytes]
        else:
            part = self._stored._replace(length=segment.bytes, slice_offset=position)
            segment.extent = extents.pack([part])
        self._log.append(current.partition, segment)
