"""The state of idempotent producers: the epoch and the last five batches in each partition."""

from __future__ import annotations

from holdfast_kvstore.errors import FailedPrecondition, QuotaExceeded
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.streams import limits
from holdfast_kvstore.streams.batches import Summary
from holdfast_metanode.state import tables
from holdfast_metanode.state.namespace.layers import next_id
from holdfast_metanode.state.streams import topics
from holdfast_metanode.store.interface import Writer
from holdfast_proto import streams_pb2 as pb

EXPIRY_MS = 86_400_000
"""The state of a producer that has not appended to a partition for this long is forgotten."""
_BATCHES_KEPT = 5
_SEQUENCES = 1 << 31
_COUNTER_BITS = 31


def new_producer_id(writer: Writer, now_ms: int) -> int:
    """Returns a unique id, whose high bits say in which second it was issued."""
    return now_ms // 1000 << _COUNTER_BITS | next_id(writer) % (1 << _COUNTER_BITS)


def admit(
    writer: Writer, topic: pb.TopicRecord, batch: Summary, offset: int, now_ms: int
) -> int | None:
    """Notes that a batch gets `offset`, or returns the offset that it already has.

    Raises FailedPrecondition for an old epoch, and for a batch that is not the next one, and
    QuotaExceeded. The caller stores the topic's record afterwards.
    """
    producer = batch.producer_id.to_bytes(8)
    key = topics.rows_key(topic.id, topics.PRODUCERS, batch.partition) + producer
    stored = writer.get(key)
    state = pb.ProducerRecord.FromString(stored or b"")
    if batch.epoch < state.epoch:
        raise FailedPrecondition(
            f"producer {batch.producer_id} has epoch {state.epoch}, not {batch.epoch}",
            reason=Reason.PRODUCER_FENCED,
        )
    recent = list(state.recent) if batch.epoch == state.epoch else []
    last = (batch.sequence + batch.records - 1) % _SEQUENCES
    for at in range(0, len(recent), 3):
        if recent[at] == batch.sequence and recent[at + 1] == last:
            return recent[at + 2]
    expected = (recent[-2] + 1) % _SEQUENCES if recent else 0
    if batch.sequence != expected and (stored or _is_new(batch.producer_id, topic, now_ms)):
        raise FailedPrecondition(
            f"producer {batch.producer_id} sent sequence {batch.sequence} to partition "
            f"{batch.partition} of topic {topic.name!r}, and the next one is {expected}",
            reason=Reason.OUT_OF_ORDER_SEQUENCE,
        )
    if stored is None and topic.producers >= limits.PRODUCERS_MAX:
        raise QuotaExceeded(
            f"the partitions of topic {topic.name!r} have had {limits.PRODUCERS_MAX} idempotent "
            "producers within a day, which is the limit: reuse producers"
        )
    recent = [*recent, batch.sequence, last, offset][-3 * _BATCHES_KEPT :]
    state = pb.ProducerRecord(epoch=batch.epoch, used_at_ms=now_ms, recent=recent)
    writer.put(key, state.SerializeToString())
    if stored is None:
        topic.producers += 1
        _queue(writer, now_ms, topic.id, batch.partition, producer)
    return None


def expire(writer: Writer, queue_key: bytes, topic_id: int, partition: int, now_ms: int) -> None:
    """Forgets the producer of a due entry, or queues it again if it has appended since."""
    writer.delete(queue_key)
    producer = queue_key[-8:]
    key = topics.rows_key(topic_id, topics.PRODUCERS, partition) + producer
    used_at_ms = pb.ProducerRecord.FromString(writer.get(key) or b"").used_at_ms
    if used_at_ms and used_at_ms + EXPIRY_MS > now_ms:
        _queue(writer, used_at_ms, topic_id, partition, producer)
        return
    writer.delete(key)
    if (topic := topics.topic_of_id(writer, topic_id)) is not None:
        topic.producers -= 1
        topics.put_topic(writer, topic)


def _is_new(producer_id: int, topic: pb.TopicRecord, now_ms: int) -> bool:
    """Whether a producer cannot have had state that expired, or that a deleted topic took along.

    Its first batch must then have sequence 0, so that the second cannot overtake a lost one.
    """
    return producer_id >> _COUNTER_BITS >= max(topic.created_at_ms, now_ms - EXPIRY_MS) // 1000


def _queue(writer: Writer, used_at_ms: int, topic_id: int, partition: int, producer: bytes) -> None:
    place = topics.queue_key(tables.PRODUCER_QUEUE, used_at_ms + EXPIRY_MS, topic_id, partition)
    writer.put(place + producer, b"")
