"""The progress of each topic's table, and the queue from which gateways claim the tables."""

from __future__ import annotations

from holdfast_kvstore.streams.settings import settings_of
from holdfast_metanode.state import tables
from holdfast_metanode.state.streams import topics
from holdfast_metanode.store.interface import Reader, Writer
from holdfast_proto import streams_pb2 as pb

_UNCLAIMED_MS = 60_000
_NO_GATEWAY = (
    "it has waited for a gateway for over a minute: run `holdfast gateway sql`, or more of them"
)
_NEW_GATEWAY = ". Gateways of 0.4.0 cannot write this table"


def queue_at(writer: Writer, topic: pb.TopicRecord, due_ms: int) -> None:
    """Queues a table for `due_ms`, or dequeues it for 0. The caller stores the topic."""
    progress = topic.table_progress
    writer.delete(topics.queue_key(tables.TABLE_QUEUE, progress.due_ms, topic.id, 0))
    if due_ms:
        writer.put(topics.queue_key(tables.TABLE_QUEUE, due_ms, topic.id, 0), b"")
    progress.due_ms, progress.is_idle = due_ms, False


def first_due(reader: Reader, now_ms: int, is_new_writer: bool) -> pb.TopicRecord | None:
    """Returns the topic whose table has been due longest of those that a gateway can write."""
    for _, topic_id, _ in topics.due_entries(reader, tables.TABLE_QUEUE, now_ms):
        topic = topics.topic_of_id(reader, topic_id)
        if topic is None or is_new_writer or not _needs_new_writer(topic):
            return topic
    return None


def _needs_new_writer(topic: pb.TopicRecord) -> bool:
    """Returns whether a gateway of 0.4.0 would write a topic's table wrongly."""
    has_settings = topic.settings.table_mode or topic.settings.table_schema_registry
    return bool(has_settings or topic.table_progress.reparse_at_ms or topic.has_new_table_writer)


def note_append(writer: Writer, topic: pb.TopicRecord, segment: pb.Segment) -> None:
    """Counts new records as lag, and queues the table if it was up to date."""
    progress = topic.table_progress
    progress.lag_records += segment.end_offset - segment.start_offset
    progress.behind_since_ms = progress.behind_since_ms or segment.appended_at_ms
    if not progress.due_ms or progress.is_idle:
        queue_at(writer, topic, segment.appended_at_ms + settings_of(topic).table_interval_ms)


def describe_table(topic: pb.TopicRecord, now_ms: int) -> None:
    """Adds the table's current lag, and any wait for a gateway, to a topic in a reply."""
    progress = topic.table_progress
    if progress.behind_since_ms:
        progress.lag_ms = max(0, now_ms - progress.behind_since_ms)
    if 0 < progress.due_ms < now_ms - _UNCLAIMED_MS:
        progress.problem = _NO_GATEWAY + (_NEW_GATEWAY if _needs_new_writer(topic) else "")
