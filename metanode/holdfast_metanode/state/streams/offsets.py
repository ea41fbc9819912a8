"""The offsets that consumer groups have committed. They are rows of their topic."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator

from holdfast_kvstore.errors import InvalidArgument, NotFound, QuotaExceeded
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.streams.limits import (
    GROUPS_MAX,
    METADATA_BYTES_MAX,
    OFFSET_BYTES_MAX,
    OFFSET_END,
    check_group_name,
)
from holdfast_metanode.state import tables
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.streams import topics
from holdfast_metanode.store.interface import Reader, Writer
from holdfast_proto import streams_pb2 as pb

_NUMBERS_BYTES = 20
_PAUSE_MS_MIN, _PAUSE_MS_MAX = 1000, 86_400_000
"""The bounds of the pause between two expiry passes over a topic's groups."""


def commit(
    change: Change,
    topic: pb.TopicRecord,
    place: tuple[str, int],
    offset: pb.CommittedOffset,
    check_growth: Callable[[bool], None],
) -> None:
    """Stores the offset of a (group, partition). Raises InvalidArgument, NotFound, QuotaExceeded.

    `check_growth` is told whether the group is new, and raises if there is no room for it.
    """
    writer, (group, partition) = change.writer, place
    prefix = group_key(topic, group)
    topics.partition_of(writer, topic, partition)
    if len(offset.metadata.encode()) > METADATA_BYTES_MAX:
        raise InvalidArgument(
            f"the metadata of an offset can have at most {METADATA_BYTES_MAX} bytes",
            reason=Reason.METADATA_TOO_LARGE,
        )
    key, value = tables.u32_key(prefix, partition), offset.SerializeToString()
    growth = _row_bytes(key, value) - _row_bytes(key, writer.get(key))
    is_new_group = growth > 0 and not has_group(writer, topic, group)
    if not change.hot.rules.charges_groups:
        _check_former_limits(topic, offset, growth, is_new_group)
    elif growth > 0:
        check_growth(is_new_group)
    if growth:
        topic.groups += is_new_group
        topic.offset_bytes += growth
        schedule_expiry(writer, topic, change.now_ms)
        topics.put_topic(writer, topic)
    writer.put(key, value)


def has_group(reader: Reader, topic: pb.TopicRecord, group: str) -> bool:
    """Returns whether a group has an offset in a topic."""
    return next(reader.scan(group_key(topic, group)), None) is not None


def position(
    reader: Reader, topic: pb.TopicRecord, group: str, partition: int
) -> pb.CommittedOffset:
    """Returns a group's offset in a partition, which is 0 if it is absent or negative."""
    row = reader.get(tables.u32_key(group_key(topic, group), partition))
    offset = pb.CommittedOffset.FromString(row or b"")
    return offset if offset.offset < OFFSET_END else pb.CommittedOffset()


def _check_former_limits(
    topic: pb.TopicRecord, offset: pb.CommittedOffset, growth: int, is_new_group: bool
) -> None:
    if offset.offset >= OFFSET_END:
        raise InvalidArgument("an offset must be below 2**63")
    if topic.offset_bytes + growth > OFFSET_BYTES_MAX:
        raise QuotaExceeded(
            f"the committed offsets of topic {topic.name!r} take {OFFSET_BYTES_MAX >> 20} MiB, "
            "which is the limit: delete some groups"
        )
    if is_new_group and topic.groups >= GROUPS_MAX:
        raise QuotaExceeded(
            f"topic {topic.name!r} has offsets of {GROUPS_MAX} groups, which is the limit: "
            "delete some"
        )


def schedule_expiry(writer: Writer, topic: pb.TopicRecord, now_ms: int, after: str = "") -> None:
    """Schedules the next expiry pass over a topic's offsets. The caller stores the topic.

    With `after`, the current pass continues at once, after that group.
    """
    if not (retention_ms := topic.settings.offsets_retention_ms) or not topic.groups:
        return
    pause_ms = 0 if after else min(max(retention_ms // 8, _PAUSE_MS_MIN), _PAUSE_MS_MAX)
    if not 0 < topic.offsets_due_ms <= now_ms + pause_ms:
        writer.delete(topics.queue_key(tables.OFFSETS_QUEUE, topic.offsets_due_ms, topic.id, 0))
        topic.offsets_due_ms = now_ms + pause_ms
        key = topics.queue_key(tables.OFFSETS_QUEUE, topic.offsets_due_ms, topic.id, 0)
        writer.put(key, after.encode())


def note_emptied(writer: Writer, topic: pb.TopicRecord, group: str, time_ms: int) -> None:
    """Notes when a group's last member has left. The retention of its offsets counts from then."""
    if row := next(writer.scan(group_key(topic, group)), None):
        offset = pb.CommittedOffset.FromString(row[1])
        offset.emptied_at_ms = time_ms
        writer.put(row[0], offset.SerializeToString())


def delete(writer: Writer, topic: pb.TopicRecord, group: str, partitions: Collection[int]) -> None:
    """Deletes a group's offsets in some partitions, or in all if none is named."""
    keys = [key for key, _ in writer.scan(group_key(topic, group))]
    if not keys:
        raise NotFound(
            f"group {group!r} has no committed offsets in topic {topic.name!r}",
            reason=Reason.NO_GROUP,
        )
    deleted = [key for key in keys if not partitions or int.from_bytes(key[-4:]) in partitions]
    emptied_at_ms = pb.CommittedOffset.FromString(writer.get(keys[0]) or b"").emptied_at_ms
    for key in deleted:
        topic.offset_bytes -= _row_bytes(key, writer.get(key))
        writer.delete(key)
    if len(deleted) == len(keys):
        topic.groups -= 1
    elif emptied_at_ms:
        note_emptied(writer, topic, group, emptied_at_ms)
    topics.put_topic(writer, topic)


def committed(
    reader: Reader, topic: pb.TopicRecord, group: str, *, with_negative: bool = False
) -> Iterator[pb.CommittedOffset]:
    """Yields a group's offsets, each with the range of its partition."""
    for key, value in reader.scan(group_key(topic, group)):
        offset = pb.CommittedOffset.FromString(value)
        if offset.offset >= OFFSET_END and not with_negative:
            continue
        offset.group, offset.topic, offset.partition = group, topic.name, int.from_bytes(key[-4:])
        partition = topics.partition_of(reader, topic, offset.partition)
        offset.start_offset, offset.end_offset = partition.start_offset, partition.end_offset
        yield offset


def groups_of(reader: Reader, topic: pb.TopicRecord, after: str = "") -> Iterator[str]:
    """Yields the groups that have offsets in a topic, and whose names sort after `after`."""
    prefix, start = topics.rows_key(topic.id, topics.OFFSETS), after.encode()[:256] + b"\1"
    while row := next(reader.scan(prefix, start), None):
        name = row[0][len(prefix) : -5]
        yield name.decode()
        start = name + b"\1"


def _row_bytes(key: bytes, value: bytes | None) -> int:
    """Returns an offset row's charge. Numbers count a fixed size, so a new offset is free."""
    if value is None:
        return 0
    return len(key) + _NUMBERS_BYTES + len(pb.CommittedOffset.FromString(value).metadata.encode())


def group_key(topic: pb.TopicRecord, group: str) -> bytes:
    """Returns the prefix of a group's rows. Raises InvalidArgument."""
    check_group_name(group)
    return topics.rows_key(topic.id, topics.OFFSETS) + group.encode() + b"\0"
