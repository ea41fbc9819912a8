"""The table of topics, and the keys of everything that belongs to one."""

from __future__ import annotations

import struct
from collections.abc import Iterator

from holdfast_kvstore.errors import NotFound
from holdfast_kvstore.objects.access import Action
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.streams.limits import check_topic_name
from holdfast_metanode.state import tables
from holdfast_metanode.state.access import Caller
from holdfast_metanode.store.interface import Reader, Writer
from holdfast_proto import streams_pb2 as pb

PARTITIONS, SEGMENTS, PRODUCERS, OFFSETS = b"p", b"s", b"i", b"g"
"""The kinds of a topic's rows."""
_QUEUED = struct.Struct(">QQI")


def rows_key(topic_id: int, kind: bytes = b"", partition: int | None = None) -> bytes:
    """Returns the prefix of a topic's rows, of those of one kind, or of those of one partition."""
    prefix = tables.u64_key(tables.TOPIC_ROWS, topic_id) + kind
    return prefix if partition is None else tables.u32_key(prefix, partition)


def queue_key(queue: bytes, due_ms: int, topic_id: int, partition: int) -> bytes:
    """Returns the key of a partition's place in a queue."""
    return queue + _QUEUED.pack(due_ms, topic_id, partition)


def due_entries(reader: Reader, queue: bytes, now_ms: int) -> Iterator[tuple[bytes, int, int]]:
    """Yields the key, the topic's id and the partition of each entry that is due."""
    for key, _ in reader.scan(queue):
        due_ms, topic_id, partition = _QUEUED.unpack_from(key, len(queue))
        if due_ms > now_ms:
            return
        yield key, topic_id, partition


def topic_of_id(reader: Reader, topic_id: int) -> pb.TopicRecord | None:
    """Returns a topic of any tenant, or None."""
    data = reader.get(tables.u64_key(tables.TOPICS, topic_id))
    return None if data is None else pb.TopicRecord.FromString(data)


def find_topic(reader: Reader, tenant_number: int, name: str) -> pb.TopicRecord | None:
    """Returns a topic, or None. Raises InvalidArgument."""
    check_topic_name(name)
    number = reader.get(name_key(tenant_number, name))
    return None if number is None else topic_of_id(reader, int.from_bytes(number))


def open_topic(
    reader: Reader, caller: Caller, name: str, action: Action | None = None
) -> pb.TopicRecord:
    """Returns a topic on which the caller may do `action`. Raises NotFound, PermissionDenied."""
    caller.require_topic(name, action)
    topic = find_topic(reader, caller.tenant_number, name)
    if topic is None:
        raise NotFound(f"topic {name!r} does not exist", reason=Reason.NO_TOPIC)
    return topic


def topic_names(reader: Reader, tenant_number: int, after: str = "") -> Iterator[str]:
    """Yields the names of a tenant's topics that sort after `after`."""
    prefix = name_key(tenant_number, "")
    for key, _ in reader.scan(prefix, after.encode()[:256] + b"\0"):
        yield key[len(prefix) :].decode()


def put_topic(writer: Writer, topic: pb.TopicRecord) -> None:
    """Stores the record of a topic."""
    writer.put(tables.u64_key(tables.TOPICS, topic.id), topic.SerializeToString(deterministic=True))


def name_key(tenant_number: int, name: str) -> bytes:
    """Returns the key of the row that maps a topic's name to its id."""
    return tables.u32_key(tables.TOPIC_NAMES, tenant_number) + name.encode()


def partition_of(reader: Reader, topic: pb.TopicRecord, partition: int) -> pb.PartitionRecord:
    """Returns the record of a partition. Raises NotFound."""
    if not 0 <= partition < topic.partitions:
        raise NotFound(
            f"topic {topic.name!r} has no partition {partition}: it has {topic.partitions}, "
            "counted from 0",
            reason=Reason.NO_PARTITION,
        )
    data = reader.get(rows_key(topic.id, PARTITIONS, partition))
    return pb.PartitionRecord.FromString(data or b"")


def with_ranges(reader: Reader, topic: pb.TopicRecord) -> pb.TopicRecord:
    """Adds the records of its partitions to a topic, for a reply."""
    topic.ranges.extend([partition_of(reader, topic, each) for each in range(topic.partitions)])
    return topic


def segment_key(topic_id: int, partition: int, end_offset: int) -> bytes:
    """Returns the key of a segment."""
    return tables.u64_key(rows_key(topic_id, SEGMENTS, partition), end_offset)


def segments(reader: Reader, topic_id: int, partition: int, offset: int) -> Iterator[pb.Segment]:
    """Yields the segments of a partition, from the one that holds `offset` on."""
    for _, value in reader.scan(rows_key(topic_id, SEGMENTS, partition), (offset + 1).to_bytes(8)):
        yield pb.Segment.FromString(value)
