"""Follows the batches of an idempotent producer on one connection, to keep them in order.

A producer has several batches in flight. librdkafka takes the success of one as proof of all
before it, so a batch must never be stored behind one that has failed. The cluster sees to that
by the producer's sequence numbers, unless it has forgotten the producer. It then needs to know
which batch is the oldest that the producer still waits for. That is the one with which the producer
starts over after a passing error.
"""

from __future__ import annotations

from collections.abc import Hashable
from time import monotonic
from typing import Any, NamedTuple

from kio.schema.errors import ErrorCode

from holdfast_kvstore.streams.batches import PRODUCER

_PARTITIONS_MAX = 4096
_STALE_S = 30.0
"""A producer that has not sent a batch again by then has probably given it up."""
_SEQUENCES = 1 << 31


class Arrival(NamedTuple):
    """What the connection has seen before a batch."""

    place: int
    """The hash of topic and partition, because a name may be long."""
    producer: tuple[int, int]
    """The id and the epoch."""
    sequence: int
    time_s: float
    starts_over: bool = False
    """Whether the producer has gone back to this batch, which is therefore its oldest."""
    follows_unstored: bool = False
    """Whether it comes behind a batch that is still in progress, or that has to be sent again."""


class BatchOrder:
    """The latest batch of each partition, for as long as it is in progress or has to be resent."""

    def __init__(self) -> None:
        self._latest: dict[int, Arrival] = {}

    def arrive(self, topic: Hashable, partition: int, batch: memoryview | int) -> Arrival | None:
        """Notes a batch, in the order of the requests. Returns None if it has no producer id."""
        place = hash((topic, partition))
        previous = self._latest.pop(place, None)
        if isinstance(batch, int) or len(batch) < PRODUCER.size:
            return None
        producer_id, epoch, sequence = PRODUCER.unpack_from(batch)
        if producer_id < 0:
            return None
        arrival = Arrival(place, (producer_id, epoch), sequence, monotonic())
        if previous is not None and previous.producer == arrival.producer:
            is_back = (previous.sequence - sequence) % _SEQUENCES < _SEQUENCES // 2
            arrival = arrival._replace(starts_over=is_back, follows_unstored=not is_back)
        if len(self._latest) >= _PARTITIONS_MAX:
            # Older entries that are still in use stay, so that their partitions get through.
            oldest = next(iter(self._latest.values()))
            is_stale = arrival.time_s - oldest.time_s > _STALE_S
            del self._latest[oldest.place if is_stale else next(reversed(self._latest))]
        self._latest[place] = arrival
        return arrival

    def settle(self, arrival: Arrival, result: dict[str, Any]) -> None:
        """Notes the result of a batch, and turns a gap behind a failure into a passing error.

        A producer that is told of a gap starts a new epoch. It sends all unacknowledged batches
        under new sequence numbers, also those that were stored although their outcome was unknown.
        """
        code = result.get("error_code")
        if code == ErrorCode.out_of_order_sequence_number and arrival.follows_unstored:
            result["error_code"] = ErrorCode.request_timed_out
            result["error_message"] = "an earlier batch has failed: send both again"
        elif not (code and code.retriable) and self._latest.get(arrival.place) is arrival:
            del self._latest[arrival.place]
