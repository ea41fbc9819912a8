"""Tracks the batches of an idempotent producer on one connection, to keep them in order.

A producer has several batches in flight. librdkafka takes the success of one as proof that all
earlier ones succeeded, so a batch must never be stored after one that failed. The cluster ensures
this by sequence numbers, unless it has forgotten the producer. In that case the cluster needs to
know which batch is the producer's oldest pending one. The gateway recognizes that batch, because
the producer resends it first after a transient error.
"""

from __future__ import annotations

from collections.abc import Hashable
from time import monotonic
from typing import Any, NamedTuple

from kio.schema.errors import ErrorCode

from holdfast_kvstore.streams.batches import PRODUCER

_PARTITIONS_MAX = 4096
_STALE_S = 30.0
"""A producer that has not resent a batch within this time has probably given up on the batch."""
_SEQUENCES = 1 << 31


class Arrival(NamedTuple):
    """The arrival of a batch, and how it relates to the previous batch of its partition."""

    place: int
    """The hash of topic and partition, because a name may be long."""
    producer: tuple[int, int]
    sequence: int
    time_s: float
    starts_over: bool = False
    """Whether the producer is resending from this batch, which is thus its oldest pending one."""
    follows_unstored: bool = False
    """Whether the previous batch is still in progress, or has to be sent again."""


class BatchOrder:
    """The latest batch of each partition, for as long as it is in progress or has to be resent."""

    def __init__(self) -> None:
        self._latest: dict[int, Arrival] = {}

    def arrive(self, topic: Hashable, partition: int, batch: memoryview | int) -> Arrival | None:
        """Records a batch; call it in request order. Returns None if it has no producer id."""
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
            # Evict the newest entry, unless the oldest is stale. Always evicting the oldest could
            # drop every entry before its batch is resent, and no partition would make progress.
            oldest = next(iter(self._latest.values()))
            is_stale = arrival.time_s - oldest.time_s > _STALE_S
            del self._latest[oldest.place if is_stale else next(reversed(self._latest))]
        self._latest[place] = arrival
        return arrival

    def settle(self, arrival: Arrival, result: dict[str, Any]) -> None:
        """Records a batch's result. A sequence gap after a failed batch becomes a retriable error.

        A producer that is told of a gap starts a new epoch and resends all unacknowledged batches
        under new sequence numbers. That would duplicate those stored with an unknown outcome.
        """
        code = result.get("error_code")
        if code == ErrorCode.out_of_order_sequence_number and arrival.follows_unstored:
            result["error_code"] = ErrorCode.request_timed_out
            result["error_message"] = "an earlier batch has failed: send both again"
        elif not (code and code.retriable) and self._latest.get(arrival.place) is arrival:
            del self._latest[arrival.place]
