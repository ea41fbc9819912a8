"""Keeps a passing failure of one batch from making an idempotent producer duplicate others."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from kio.schema.errors import ErrorCode

_PASSING = (ErrorCode.request_timed_out, ErrorCode.kafka_storage_error)
_IDENTITY = slice(43, 57)
"""The producer id, epoch and first sequence number in the header of a batch."""
_PARTITIONS_MAX = 4096


class FailedBatches:
    """The first batch in each partition that one connection's producer has to send again.

    The batches behind it are out of sequence. A producer that is told so starts a new epoch, and
    sends all unacknowledged batches under new sequence numbers, also those that were stored
    although their outcome was unknown. After a passing error, it keeps the numbers instead.
    """

    def __init__(self) -> None:
        self._first: dict[int, bytes] = {}
        """By the hash of topic and partition, because a name may be long."""

    def revise(self, items: Iterable[Sequence[Any]], results: Iterable[dict[str, Any]]) -> None:
        """Changes the result of each (topic, partition, batch) that only follows a failed one."""
        for (topic, partition, batch), result in zip(items, results, strict=True):
            code, place = result.get("error_code"), hash((topic, partition))
            if code is None:
                self._first.pop(place, None)
                continue
            identity = bytes(batch[_IDENTITY]) if isinstance(batch, memoryview) else b""
            first = self._first.get(place, identity)
            if code in _PASSING:
                self._first[place] = first
                if len(self._first) > _PARTITIONS_MAX:
                    del self._first[next(iter(self._first))]
            elif code == ErrorCode.out_of_order_sequence_number and identity != first:
                result["error_code"] = ErrorCode.request_timed_out
                result["error_message"] = "an earlier batch has failed: send both again"
            else:
                self._first.pop(place, None)
