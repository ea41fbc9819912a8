"""The state of idempotent producers: the epoch and the last five batches in each partition."""

from __future__ import annotations

from holdfast_kvstore.errors import FailedPrecondition, QuotaExceeded
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.streams import limits
from holdfast_kvstore.streams.batches import Summary
from holdfast_metanode.state import tables
from holdfast_metanode.state.change import Change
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
    return _id_at(now_ms, next_id(writer))


def admit(
    change: Change, topic: pb.TopicRecord, batch: Summary, offset: int, *, is_pipelined: bool
) -> int | None:
    """Records that a batch gets `offset`, or returns the offset that a duplicate already has.

    Raises FailedPrecondition for an old epoch or a batch that is not the next one, and
    QuotaExceeded. The caller stores the topic's record afterwards.

    A producer whose state is gone may continue at any sequence number, except with a batch that
    `is_pipelined`. The batch before that one may have failed, and without state this cannot be
    detected.
    """
    writer, now_ms = change.writer, change.now_ms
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
    if batch.sequence != expected and (stored or _is_new(change, batch.producer_id, topic)):
        raise FailedPrecondition(
            f"producer {batch.producer_id} sent sequence {batch.sequence} to partition "
            f"{batch.partition} of topic {topic.name!r}, and the next one is {expected}",
            reason=Reason.OUT_OF_ORDER_SEQUENCE,
        )
    if batch.sequence != expected and is_pipelined and change.hot.rules.checks_pipelines:
        raise FailedPrecondition(
            f"partition {batch.partition} of topic {topic.name!r} has no state of producer "
            f"{batch.producer_id}: send its unacknowledged batches again, oldest first",
            reason=Reason.UNKNOWN_PRODUCER,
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


def _is_new(change: Change, producer_id: int, topic: pb.TopicRecord) -> bool:
    """Returns whether a producer is too new to have lost its state to expiry or topic deletion.

    Its first batch must then have sequence 0.
    """
    horizon_ms = change.now_ms - EXPIRY_MS
    if not change.hot.rules.checks_pipelines:
        return producer_id >> _COUNTER_BITS >= max(topic.created_at_ms, horizon_ms) // 1000
    # Within one second, compare the counters: topic ids and producer ids use the same one.
    return producer_id > max(_id_at(topic.created_at_ms, topic.id), _id_at(horizon_ms, -1))


def _id_at(time_ms: int, counter: int) -> int:
    return time_ms // 1000 << _COUNTER_BITS | counter % (1 << _COUNTER_BITS)


def _queue(writer: Writer, used_at_ms: int, topic_id: int, partition: int, producer: bytes) -> None:
    place = topics.queue_key(tables.PRODUCER_QUEUE, used_at_ms + EXPIRY_MS, topic_id, partition)
    writer.put(place + producer, b"")
