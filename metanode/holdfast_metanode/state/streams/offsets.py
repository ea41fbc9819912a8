"""The offsets that consumer groups have committed. They are rows of their topic."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from holdfast_kvstore.errors import InvalidArgument, NotFound, QuotaExceeded
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.streams.limits import (
    GROUPS_MAX,
    METADATA_BYTES_MAX,
    OFFSET_BYTES_MAX,
    check_group_name,
)
from holdfast_metanode.state import tables
from holdfast_metanode.state.streams import topics
from holdfast_metanode.store.interface import Reader, Writer
from holdfast_proto import streams_pb2 as pb

_NUMBERS_BYTES = 20


def commit(
    writer: Writer, topic: pb.TopicRecord, group: str, partition: int, offset: pb.CommittedOffset
) -> None:
    """Stores an offset. Raises InvalidArgument, NotFound, QuotaExceeded."""
    prefix = _prefix(topic, group)
    topics.partition_of(writer, topic, partition)
    if len(offset.metadata.encode()) > METADATA_BYTES_MAX:
        raise InvalidArgument(
            f"the metadata of an offset can have at most {METADATA_BYTES_MAX} bytes",
            reason=Reason.METADATA_TOO_LARGE,
        )
    if offset.offset >= 1 << 63:
        raise InvalidArgument("an offset must be below 2**63")
    key, value = tables.u32_key(prefix, partition), offset.SerializeToString()
    growth = _row_bytes(key, value) - _row_bytes(key, writer.get(key))
    if topic.offset_bytes + growth > OFFSET_BYTES_MAX:
        raise QuotaExceeded(
            f"the committed offsets of topic {topic.name!r} take {OFFSET_BYTES_MAX >> 20} MiB, "
            "which is the limit: delete some groups"
        )
    if next(writer.scan(prefix), None) is None:
        if topic.groups >= GROUPS_MAX:
            raise QuotaExceeded(
                f"topic {topic.name!r} has offsets of {GROUPS_MAX} groups, which is the limit: "
                "delete some"
            )
        topic.groups += 1
    if growth:
        topic.offset_bytes += growth
        topics.put_topic(writer, topic)
    writer.put(key, value)


def delete(writer: Writer, topic: pb.TopicRecord, group: str, partitions: Collection[int]) -> None:
    """Deletes a group's offsets in some partitions, or in all if none is named."""
    keys = [key for key, _ in writer.scan(_prefix(topic, group))]
    if not keys:
        raise NotFound(
            f"group {group!r} has no committed offsets in topic {topic.name!r}",
            reason=Reason.NO_GROUP,
        )
    deleted = [key for key in keys if not partitions or int.from_bytes(key[-4:]) in partitions]
    for key in deleted:
        topic.offset_bytes -= _row_bytes(key, writer.get(key))
        writer.delete(key)
    if len(deleted) == len(keys):
        topic.groups -= 1
    topics.put_topic(writer, topic)


def committed(reader: Reader, topic: pb.TopicRecord, group: str) -> Iterator[pb.CommittedOffset]:
    """Yields a group's offsets, each with the range of its partition."""
    for key, value in reader.scan(_prefix(topic, group)):
        offset = pb.CommittedOffset.FromString(value)
        offset.group, offset.topic, offset.partition = group, topic.name, int.from_bytes(key[-4:])
        partition = topics.partition_of(reader, topic, offset.partition)
        offset.start_offset, offset.end_offset = partition.start_offset, partition.end_offset
        yield offset


def groups_of(reader: Reader, topic: pb.TopicRecord) -> Iterator[str]:
    """Yields the groups that have offsets in a topic."""
    prefix, start = topics.rows_key(topic.id, topics.OFFSETS), b""
    while row := next(reader.scan(prefix, start), None):
        name = row[0][len(prefix) : -5]
        yield name.decode()
        start = name + b"\1"


def _row_bytes(key: bytes, value: bytes | None) -> int:
    """Numbers count a fixed size, so that a group can advance although the limit is reached."""
    if value is None:
        return 0
    return len(key) + _NUMBERS_BYTES + len(pb.CommittedOffset.FromString(value).metadata.encode())


def _prefix(topic: pb.TopicRecord, group: str) -> bytes:
    check_group_name(group)
    return topics.rows_key(topic.id, topics.OFFSETS) + group.encode() + b"\0"
