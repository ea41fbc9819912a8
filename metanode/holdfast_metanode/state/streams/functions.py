"""How far functions have read, which holds back retention and the events of trees."""

from __future__ import annotations

from itertools import islice, takewhile

from holdfast_kvstore.functions import FUNCTION_PROPERTY, SOURCE_PROPERTY
from holdfast_kvstore.streams.limits import is_topic_name
from holdfast_kvstore.streams.settings import kept_ms
from holdfast_metanode.state.streams import offsets, topics
from holdfast_metanode.store.interface import Reader
from holdfast_proto import streams_pb2 as pb

_PREFIX = "fn."
_GROUPS_MAX = 1000
"""The most groups of a topic that are examined, which bounds the work of one command."""


def is_inbox(topic: pb.TopicRecord) -> bool:
    """Returns whether a topic is a function's own. The function's group has the same name."""
    return topic.name == f"{_PREFIX}{topic.properties.get(FUNCTION_PROPERTY)}"


def is_reader(reader: Reader, topic: pb.TopicRecord, group: str) -> bool:
    """Returns whether a group is that of a function on this topic.

    The name does not suffice, or a key that may only read could hold records back.
    """
    if not (group.startswith(_PREFIX) and is_topic_name(group)):
        return False
    inbox = topics.find_topic(reader, topic.tenant_number, group)
    if inbox is None or not is_inbox(inbox):
        return False
    return inbox.properties.get(SOURCE_PROPERTY) == topic.name


def positions(reader: Reader, topic: pb.TopicRecord, partition: int) -> tuple[list[int], int]:
    """Returns the next offset of each function on a partition, and the number of groups read."""
    named = takewhile(lambda it: it.startswith(_PREFIX), offsets.groups_of(reader, topic, _PREFIX))
    groups = list(islice(named, _GROUPS_MAX))
    found = [it for it in groups if is_reader(reader, topic, it)]
    return [offsets.position(reader, topic, it, partition).offset for it in found], len(groups)


def held_ms(reader: Reader, topic: pb.TopicRecord, number: int, offset: int, now_ms: int) -> int:
    """Returns how long retention has waited for a function at `offset` in a partition."""
    partition = topics.partition_of(reader, topic, number)
    first = next(topics.segments(reader, topic.id, number, 0), None)
    if first is None or max(offset, partition.start_offset) >= first.end_offset:
        return 0
    if (time_ms := kept_ms(topic, partition, first)) < 0:
        return 0
    return max(0, now_ms - first.appended_at_ms - time_ms)


def busy_since_ms(reader: Reader, inbox: pb.TopicRecord) -> int | None:
    """Returns None if a function has finished all events of its own topic. Otherwise it returns the
    last time at which the function got or finished an event."""
    is_busy, time_ms = False, 0
    for number in range(inbox.partitions):
        partition = topics.partition_of(reader, inbox, number)
        done = offsets.position(reader, inbox, inbox.name, number)
        is_busy |= max(done.offset, partition.start_offset) < partition.end_offset
        time_ms = max(time_ms, done.committed_at_ms, partition.timestamp_max)
    return time_ms if is_busy else None
