"""A consumer that reads the new records of a topic's partitions."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from itertools import chain
from time import monotonic

from holdfast._streams.streams import Streams
from holdfast._streams.values import Fetched
from holdfast.errors import Corrupt, FailedPrecondition, HoldfastError, InvalidArgument, NotFound
from holdfast_kvstore.checks import check_integer
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.streams.limits import FETCH_WAIT_MS_MAX
from holdfast_kvstore.streams.records import Record, decode_batches

PARTITION_BYTES = 1 << 20
_POLL_BYTES = 8 << 20
_DECODED_BYTES = 64 << 20
"""The limit on decoded bytes per poll. A compressed batch can expand thousands of times."""
_RECORD_BYTES = 200
_REFRESH_S = 10.0
_EARLIEST = -2
"""The offset that a Kafka client commits to reset a group to the start of a partition."""


class Consumer:
    """Reads a topic's records as they arrive. `Topic.consumer` creates it. Not thread-safe.

    Consumers of one group do not divide the partitions among themselves. To divide the work, give
    each consumer its own `partitions`, or use a Kafka client.
    """

    def __init__(
        self,
        streams: Streams,
        topic: str,
        group: str | None,
        start: str | Mapping[int, int],
        partitions: Iterable[int] | None,
    ) -> None:
        if isinstance(start, str) and start not in ("earliest", "latest"):
            raise InvalidArgument(f"start is {start!r}: use 'earliest', 'latest' or offsets")
        self._streams, self._topic, self._group = streams, topic, group
        self._follows_all = partitions is None
        self._sought: set[int] = set()
        self._described_at_s = monotonic()
        info = streams.describe(topic)
        self._topic_id, ranges = info.id, info.ranges
        starts = {
            it.partition: it.end_offset if start == "latest" else it.start_offset for it in ranges
        }
        self._positions = dict(starts) if partitions is None else {}
        for partition in partitions or ():
            check_integer("partition", partition, 0, len(ranges) - 1)
            self._positions[partition] = starts[partition]
        if not self._positions:
            raise InvalidArgument("partitions is empty: name at least one, or leave it out")
        for partition, offset in () if isinstance(start, str) else start.items():
            self.seek(partition, offset)
        if group is not None:
            streams.check_can_commit(group, [topic])
        for stored in () if group is None else streams.committed(group, topic, with_negative=True):
            offset = stored.start_offset if stored.offset == _EARLIEST else stored.offset
            if stored.partition in self._positions and offset >= 0:
                self.seek(stored.partition, offset)
        self._turn = 0

    @property
    def positions(self) -> dict[int, int]:
        """The offset of the next record, by partition."""
        return dict(self._positions)

    def seek(self, partition: int, offset: int) -> None:
        """Sets the offset at which the next read of a partition starts."""
        if partition not in self._positions:
            raise InvalidArgument(f"this consumer does not read partition {partition!r}")
        check_integer("offset", offset, 0, 2**63 - 1)
        self._positions[partition] = offset
        self._sought.add(partition)

    def skip_missed(self) -> None:
        """Continues at the oldest record in each partition whose next records have been deleted."""
        for held in self._streams.describe(self._topic).ranges:
            if self._positions.get(held.partition, held.start_offset) < held.start_offset:
                self.seek(held.partition, held.start_offset)

    def poll(self, wait_s: float = 1.0, max_records: int | None = None) -> list[Record]:
        """Returns the next records, in order within each partition, or none after `wait_s`.

        If records were deleted before they were read, it raises FailedPrecondition with the reason
        "offset_out_of_range", until you call `skip_missed` or `seek`.
        """
        if max_records is not None:
            check_integer("max_records", max_records, 1, 2**63 - 1)
        records, nbytes = [], 0
        try:
            for record in self._next(wait_s):
                records.append(record)
                nbytes += size_of(record)
                if len(records) == max_records or nbytes > _DECODED_BYTES:
                    break
        except Corrupt:
            if not records:  # Otherwise a later poll raises, once these have been delivered.
                raise
        for record in records:
            self._pass(record)
        return records

    def __iter__(self) -> Iterator[Record]:
        """Yields records forever. `commit` marks the records yielded so far as consumed."""
        while True:
            self._sought.clear()
            for record in self._next(FETCH_WAIT_MS_MAX / 1000):
                partition = record.partition or 0
                # The caller may have called `seek` or `poll` since the fetch.
                if partition not in self._sought and self._positions[partition] <= (
                    record.offset or 0
                ):
                    self._pass(record)
                    yield record

    def commit(self) -> None:
        """Stores the positions as the offsets of the group."""
        if self._group is None:
            raise InvalidArgument("this consumer has no group: pass group= to Topic.consumer")
        offsets = {(self._topic, number): offset for number, offset in self._positions.items()}
        failed = self._streams.commit_offsets(self._group, offsets, topic_id=self._topic_id)
        for error in failed.values():
            raise error

    def _pass(self, record: Record) -> None:
        self._positions[record.partition or 0] = (record.offset or 0) + 1

    def _next(self, wait_s: float) -> Iterator[Record]:
        if self._follows_all and monotonic() - self._described_at_s > _REFRESH_S:
            for added in self._streams.describe(self._topic).ranges[len(self._positions) :]:
                self._positions[added.partition] = 0
            self._described_at_s = monotonic()
        wanted = [(self._topic, *place, PARTITION_BYTES) for place in self._positions.items()]
        self._turn = (self._turn + 1) % len(wanted)
        wanted = wanted[self._turn :] + wanted[: self._turn]
        results = self._streams.fetch(wanted, max_bytes=_POLL_BYTES, wait_s=wait_s)
        found: list[Iterator[Record]] = []
        for (_, partition, offset, _), result in zip(wanted, results, strict=True):
            if isinstance(result, HoldfastError):
                raise _explained(result, offset)
            check_same_topic(result, self._topic, self._topic_id)
            if result.data:
                found.append(records_from(result, partition, offset))
        return chain.from_iterable(found)


def records_from(fetched: Fetched, partition: int, offset: int) -> Iterator[Record]:
    """Decodes the records from `offset` on, one batch at a time."""
    return (it for it in decode_batches(fetched.data, partition) if (it.offset or 0) >= offset)


def size_of(record: Record) -> int:
    """Returns about how much memory a record takes."""
    headers = sum(_RECORD_BYTES + len(name) + len(value or b"") for name, value in record.headers)
    return _RECORD_BYTES + len(record.key or b"") + len(record.value or b"") + headers


def check_same_topic(fetched: Fetched, name: str, topic_id: int) -> None:
    """Raises NotFound if records come from a later topic of the same name."""
    if fetched.topic_id != topic_id:
        raise NotFound(f"topic {name!r} was deleted and created again", reason=Reason.NO_TOPIC)


def _explained(error: HoldfastError, offset: int) -> HoldfastError:
    """Adds advice to the error of a fetch, if the records at `offset` have been deleted."""
    if offset >= int(error.details.get("start_offset", offset)):
        return error
    return FailedPrecondition(
        f"records were deleted before they were read, as {error.message}. To continue without "
        "them, call `Consumer.skip_missed`, or pass --skip-missed to `holdfast topic consume`",
        **error.details,
    )
