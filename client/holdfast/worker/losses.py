"""Counts the events that a function's topic has dropped before a worker got them."""

from __future__ import annotations

import contextlib

import structlog
from confluent_kafka import Consumer, KafkaException, Message, TopicPartition

from holdfast import Cluster, NotFound
from holdfast._functions.declaration import FunctionSpec
from holdfast._functions.registry import resource_name
from holdfast_kvstore.functions import Progress

_LOG = structlog.get_logger("worker")


class LossCounter:
    """Counts the lost events in one consumer's partitions of its function's source topic."""

    def __init__(self, spec: FunctionSpec, cluster: Cluster, consumer: Consumer) -> None:
        self._spec, self._streams, self._consumer = spec, cluster.streams, consumer
        self._progress: dict[int, Progress] = {}
        self._newest: dict[int, int] = {}
        """The last offset seen in each partition, including partitions that were revoked."""
        self._stored: dict[int, int] = {}
        """The last offset stored for commit, by partition. It lags `_newest` while events wait."""

    def advance(self, partition: int, offset: int, next_offset: int) -> TopicPartition:
        """Counts the events that were dropped between the previous call and `offset`.

        Returns what to commit once all events before `next_offset` are done. Raises HoldfastError.
        """
        before = self._progress.get(partition) or self._committed(partition)
        lost = before.lost
        if before.offset < offset and self._may_start_behind(partition, before.offset):
            with contextlib.suppress(NotFound):
                for held in self._streams.describe(self._spec.topic).ranges:
                    if held.partition == partition:
                        lost = before.lost_before(min(offset, held.start_offset), held.restore_gaps)
        if lost > before.lost:
            _LOG.error(
                "events were dropped from the topic before a worker got them",
                function=self._spec.name,
                partition=partition,
                events=lost - before.lost,
            )
        self._newest[partition] = next_offset
        after = self._progress[partition] = Progress(next_offset, lost)
        return TopicPartition(self._spec.topic, partition, next_offset, after.metadata)

    def note_stored(self, place: TopicPartition) -> None:
        if place.topic == self._spec.topic:
            self._stored[place.partition] = place.offset

    def has_passed(self, message: Message) -> bool:
        """Returns whether a message lies before the last offset seen in its partition."""
        return (message.offset() or 0) < self._newest.get(message.partition() or 0, 0)

    def delete_stale_offsets(self) -> None:
        """Deletes offsets that the closed consumer has wrongly committed to a recreated topic.

        The consumer commits its old offsets whenever it gives up a partition. Raises HoldfastError.
        """
        group, topic = resource_name(self._spec.name), self._spec.topic
        committed = self._streams.committed(group, [topic])
        stale = [it.partition for it in committed if self._stored.get(it.partition) == it.offset]
        self._streams.delete_group(group, topic, stale)

    def forget(self, partition: int) -> None:
        """Drops the cached progress of a partition that another consumer may take over."""
        self._progress.pop(partition, None)

    def _committed(self, partition: int) -> Progress:
        offsets = self._streams.committed(resource_name(self._spec.name), [self._spec.topic])
        found = (Progress.of(it.offset, it.metadata) for it in offsets if it.partition == partition)
        return next(found, Progress())

    def _may_start_behind(self, partition: int, offset: int) -> bool:
        """Returns whether the partition's start may be past `offset`, judging by cached data."""
        place = TopicPartition(self._spec.topic, partition)
        try:
            start, _ = self._consumer.get_watermark_offsets(place, cached=True)
        except KafkaException:
            return True
        return not 0 <= start <= offset
