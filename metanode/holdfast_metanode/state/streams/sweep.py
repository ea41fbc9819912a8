"""The garbage of streams: expired segments, producers, memberships and offsets; deleted topics."""

from __future__ import annotations

from itertools import islice

from holdfast_metanode.state import tables
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.namespace.slices import Slices
from holdfast_metanode.state.streams import group_expiry, memberships, producers, topics
from holdfast_metanode.state.streams.log import TopicLog
from holdfast_metanode.store.interface import Reader
from holdfast_proto import streams_pb2 as pb

_BUDGET = 500
"""The rows that one step may process for each kind of work."""
_QUEUES = (
    tables.TRIM_QUEUE,
    tables.PRODUCER_QUEUE,
    tables.MEMBERSHIP_QUEUE,
    tables.OFFSETS_QUEUE,
    tables.DELETED_TOPICS,
)


def has_stream_garbage(reader: Reader, now_ms: int) -> bool:
    """Returns whether `sweep_streams` would find work."""
    return any(next(topics.due_entries(reader, queue, now_ms), None) for queue in _QUEUES)


def sweep_streams(change: Change, slices: Slices) -> None:
    """Takes one bounded step of garbage collection for streams."""
    writer, now_ms = change.writer, change.now_ms
    done = 0
    while done < _BUDGET and (
        due := next(topics.due_entries(writer, tables.TRIM_QUEUE, now_ms), None)
    ):
        key, topic_id, partition = due
        writer.delete(key)
        done += 4
        if (topic := topics.topic_of_id(writer, topic_id)) is not None:
            log = TopicLog.of(change, topic, slices.grace_ms)
            done += log.trim(partition, _BUDGET)
            log.save()
    for entry in list(islice(topics.due_entries(writer, tables.PRODUCER_QUEUE, now_ms), _BUDGET)):
        producers.expire(writer, *entry, now_ms)
    memberships.expire(change, _BUDGET)
    group_expiry.expire(writer, now_ms, _BUDGET)
    if due := next(topics.due_entries(writer, tables.DELETED_TOPICS, now_ms), None):
        _sweep_topic(change, slices, *due[:2])


def _sweep_topic(change: Change, slices: Slices, queue_key: bytes, topic_id: int) -> None:
    writer, segments = change.writer, topics.rows_key(topic_id, topics.SEGMENTS)
    rows = list(islice(writer.scan(topics.rows_key(topic_id)), _BUDGET))
    for key, value in rows:
        writer.delete(key)
        if key.startswith(segments):
            slices.exchange(pb.Segment.FromString(value).extent, b"")
        elif key.startswith(topics.rows_key(topic_id, topics.PARTITIONS)):
            partition, number = pb.PartitionRecord.FromString(value), int.from_bytes(key[-4:])
            for queue, due_ms in (
                (tables.TRIM_QUEUE, partition.trim_due_ms),
                (tables.MERGE_QUEUE, partition.merge_due_ms),
                (tables.COMPACTION_QUEUE, partition.compaction_due_ms),
            ):
                writer.delete(topics.queue_key(queue, due_ms, topic_id, number))
    if len(rows) < _BUDGET:
        writer.delete(queue_key)
