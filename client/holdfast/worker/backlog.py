"""The events that a consumer has fetched but not finished, and how they form batches."""

from __future__ import annotations

import math
from collections import deque
from dataclasses import dataclass

from confluent_kafka import TopicPartition

from holdfast import Event

Key = tuple[str, int]
"""A topic and one of its partitions."""


@dataclass(slots=True)
class Pending:
    """An event that is not done."""

    next_offset: TopicPartition
    record: Event | None
    """The event, or None for the end of a partition, which may follow a gap in the offsets."""
    is_counted: bool
    """Whether the metadata of `next_offset` has the count of lost events, or does not need it."""
    due_s: float
    """When the event's batch is delivered, even if it is not full."""
    batch_size: int = 1
    """The size of the largest batch that the event may join. A failed call halves it."""
    hops: int = 0
    nbytes: int = 0
    is_delayed: bool = False
    """Whether the event, and therefore its partition, must wait until `due_s`."""
    calls: int = 0
    attempts: int = 0
    """The number of calls with this event alone. Failed batches do not use up its retries."""
    extra_attempts: int = 0
    error: str = ""

    @property
    def key(self) -> Key:
        return self.next_offset.topic, self.next_offset.partition


class Backlog:
    """A queue of events per partition. Batches take from the heads, which keeps events in order."""

    def __init__(self, batch_bytes: int) -> None:
        self._batch_bytes = batch_bytes
        self.queues: dict[Key, deque[Pending]] = {}
        """The pending events of each partition. No queue is empty."""

    def add(self, pending: Pending) -> None:
        """Appends an event. It replaces an end-of-partition marker, which would split a batch."""
        queue = self.queues.setdefault(pending.key, deque())
        if queue and queue[-1].record is None:
            queue.pop()
        queue.append(pending)

    def remove(self, pending: Pending) -> None:
        head = self.queues[pending.key].popleft()
        assert head is pending, "the events of a partition are done in order"
        if not self.queues[pending.key]:
            del self.queues[pending.key]

    def due_s(self) -> float:
        """Returns when the next batch is due, unless one fills up earlier."""
        return min((queue[0].due_s for queue in self.queues.values()), default=math.inf)

    def ready_size(self, now_s: float) -> tuple[int, int]:
        """Returns the number and the bytes of the events whose partitions are not delayed."""
        sizes = [it.nbytes for queue in self._ready(now_s) for it in queue if it.record]
        return len(sizes), sum(sizes)

    def next_batch(self, now_s: float) -> list[Pending]:
        """Returns events that can share a call, or an end-of-partition marker, or nothing.

        All events of a batch have the same hop count. Otherwise, the writes for one event would
        inherit the count of another, and could reach the hop limit without being part of a loop.
        """
        if not (queues := sorted(self._ready(now_s), key=lambda it: it[0].due_s)):
            return []
        if (first := queues[0][0]).record is None:
            return [first]
        batch: list[Pending] = []
        size_max, nbytes = first.batch_size, 0
        for queue in queues:
            for it in queue:
                fits = len(batch) < min(size_max, it.batch_size)
                fits &= not batch or nbytes + it.nbytes <= self._batch_bytes
                if not fits or it.record is None or it.hops != first.hops:
                    break
                batch.append(it)
                size_max, nbytes = min(size_max, it.batch_size), nbytes + it.nbytes
        return batch

    def _ready(self, now_s: float) -> list[deque[Pending]]:
        return [it for it in self.queues.values() if not it[0].is_delayed or it[0].due_s <= now_s]
