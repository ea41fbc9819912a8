"""Deletes the offsets of abandoned consumer groups, in the topics that ask for it.

As in Kafka, the retention counts from when a group lost its last member, or from its last commit if
that is later. The last commit alone would not do, because a running consumer commits nothing while
its partitions get no records.
"""

from __future__ import annotations

from holdfast_metanode.state import tables
from holdfast_metanode.state.levels import rules_in
from holdfast_metanode.state.streams import functions, memberships, offsets, topics
from holdfast_metanode.store.interface import Reader, Writer
from holdfast_proto import streams_pb2 as pb


def expire(writer: Writer, now_ms: int, budget: int) -> None:
    """Continues the expiry passes that are due, for about `budget` rows."""
    while budget > 0 and (
        due := next(topics.due_entries(writer, tables.OFFSETS_QUEUE, now_ms), None)
    ):
        key, topic_id, _ = due
        after = (writer.get(key) or b"").decode()
        writer.delete(key)
        budget -= 4
        if (topic := topics.topic_of_id(writer, topic_id)) is None:
            continue
        topic.offsets_due_ms = 0
        while topic.settings.offsets_retention_ms and (
            after := next(offsets.groups_of(writer, topic, after), "")
        ):
            is_abandoned, rows = _examine(writer, topic, after, now_ms)
            if is_abandoned:
                offsets.delete(writer, topic, after, ())
            if (budget := budget - 2 - rows) <= 0:
                break
        offsets.schedule_expiry(writer, topic, now_ms, after)
        topics.put_topic(writer, topic)


def _examine(reader: Reader, topic: pb.TopicRecord, group: str, now_ms: int) -> tuple[bool, int]:
    """Returns whether a group is abandoned, and how many of its rows had to be read."""
    if memberships.exists(reader, topic.tenant_number, group):
        return False, 0
    if functions.is_reader(reader, topic, group) and rules_in(reader).holds_for_functions:
        return False, 0  # Without its offsets, a function would not hold back retention.
    rows, horizon_ms = 0, now_ms - topic.settings.offsets_retention_ms
    for rows, (_, value) in enumerate(reader.scan(offsets.group_key(topic, group)), 1):
        offset = pb.CommittedOffset.FromString(value)
        if max(offset.committed_at_ms, offset.emptied_at_ms) > horizon_ms:
            return False, rows
    return True, rows
