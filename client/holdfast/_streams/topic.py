"""A topic: an ordered, durable log of records in each of its partitions."""

from __future__ import annotations

import itertools
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence

from holdfast._streams.consumer import PARTITION_BYTES, Consumer, check_same_topic, records_from
from holdfast._streams.streams import Streams
from holdfast._streams.values import Position, TableProgress, TopicInfo
from holdfast._volumes.batcher import checked, split_by_size
from holdfast.errors import HoldfastError
from holdfast_kvstore.checks import check_integer
from holdfast_kvstore.runtime.randomness import RANDOM
from holdfast_kvstore.streams.records import (
    Record,
    as_bytes,
    checked_record,
    encode_batch,
    partition_for,
)

_BATCH_BYTES = 256 << 10


class Topic:
    """A handle on one topic, which `Cluster.topic` returns. Thread-safe.

        topic = cluster.topic("events", create=True, partitions=4)
        topic.produce(b"hello", key=b"user-7")
        for record in topic.consumer(group="indexer"):
            print(record.partition, record.offset, record.value)

    Kafka clients see the same topics, records and committed offsets through the Kafka gateway.
    """

    def __init__(self, streams: Streams, info: TopicInfo) -> None:
        self._streams = streams
        self._info = info
        self._turns = itertools.count(RANDOM.randrange(info.partitions))

    @property
    def name(self) -> str:
        """The name of the topic."""
        return self._info.name

    @property
    def partitions(self) -> int:
        """The number of partitions when the topic was last opened, described or configured."""
        return self._info.partitions

    def describe(self) -> TopicInfo:
        """Returns the settings, and the range of offsets in each partition."""
        self._info = info = self._streams.describe(self.name)
        return info

    def configure(
        self,
        *,
        partitions: int | None = None,
        retention_ms: int | None = None,
        retention_bytes: int | None = None,
        max_batch_bytes: int | None = None,
        properties: Mapping[str, str] | None = None,
        audit: str | None = None,
        redundancy: str | None = None,
        force: bool = False,
        **settings: float | str | None,
    ) -> TopicInfo:
        """Changes the settings that are given, which may be any of those of `Streams.create`.

        Partitions can only be added. Adding some changes which partition a key maps to.
        `properties` are merged with the existing ones, and an empty value removes one. Only the
        tenant's own API key can lower `audit`. `redundancy` and `force` are as for `Volume.update`.
        """
        self._info = info = self._streams.configure(
            self.name,
            partitions=partitions,
            retention_ms=retention_ms,
            retention_bytes=retention_bytes,
            max_batch_bytes=max_batch_bytes,
            properties=properties,
            audit=audit,
            redundancy=redundancy,
            force=force,
            **settings,
        )
        return info

    def reparse_table(self, *, timeout: float = 600.0) -> TableProgress:
        """Parses the error rows of the topic's table again, and returns the progress afterwards.

        Call it after you have corrected the table's schema. It needs `manage` on the topic.

        Args:
            timeout: The seconds to wait. The work goes on after that time.

        Raises:
            FailedPrecondition: The topic has no table, or the table cannot be written.
            DeadlineExceeded: The time is up.
        """
        return self._streams.reparse_table(self.name, timeout=timeout)

    def produce(
        self,
        value: bytes | str | None,
        *,
        key: bytes | str | None = None,
        headers: Sequence[tuple[str, bytes | None]] = (),
        timestamp_ms: int | None = None,
        partition: int | None = None,
    ) -> Position:
        """Appends one record, waits until it is durable, and returns its position.

        Args:
            value: The content. A `str` is encoded as UTF-8.
            key: Records with the same key go to the same partition, and so keep their order.
            headers: Pairs of a name and a value.
            timestamp_ms: Unix time; by default the current time.
            partition: By default chosen by the key, or round-robin without a key.
        """
        record = Record(
            as_bytes("value", value), as_bytes("key", key), headers, timestamp_ms, partition
        )
        return self.produce_many([record])[0]

    def produce_many(
        self, records: Iterable[Record], *, compression: str | None = None
    ) -> list[Position]:
        """Appends records in order, waits until all are durable, and returns their positions.

        After an error, any of them may have been appended.

        Args:
            records: Those with neither key nor partition go to one partition together.
            compression: "gzip", "snappy", "lz4" or "zstd".
        """
        records, unkeyed = list(map(checked_record, records)), next(self._turns) % self.partitions
        by_partition: dict[int, list[int]] = defaultdict(list)
        for index, record in enumerate(records):
            if record.partition is not None:
                by_partition[record.partition].append(index)
            elif record.key is not None:
                by_partition[partition_for(record.key, self.partitions)].append(index)
            else:
                by_partition[unkeyed].append(index)
        limit = min(_BATCH_BYTES, self._info.max_batch_bytes // 2)
        batches = [
            (partition, indices[part])
            for partition, indices in by_partition.items()
            for part in split_by_size([_encoded_size(records[i]) for i in indices], limit)
        ]
        items = [
            (
                self.name,
                partition,
                encode_batch([records[i] for i in part], compression=compression),
            )
            for partition, part in batches
        ]
        positions: dict[int, Position] = {}
        for (partition, part), result in zip(batches, self._streams.append(items), strict=True):
            for offset, index in enumerate(part, checked(result).offset):
                positions[index] = Position(partition, offset)
        return [positions[index] for index in range(len(records))]

    def read(
        self, partition: int, start: int | None = None, end: int | None = None
    ) -> Iterator[Record]:
        """Yields the records that a partition has now, from offset `start` to before `end`.

        Raises FailedPrecondition if some of them are deleted before it gets there. Without
        `start`, it begins at the oldest record that is left.
        """
        ranges = (info := self.describe()).ranges
        check_integer("partition", partition, 0, len(ranges) - 1)
        offset, last = ranges[partition].start_offset, ranges[partition].end_offset
        offset = offset if start is None else start
        last = last if end is None else min(last, end)
        may_skip = start is None
        while offset < last:
            (result,) = self._streams.fetch([(self.name, partition, offset, PARTITION_BYTES)])
            if may_skip and isinstance(result, HoldfastError):
                oldest = int(result.details.get("start_offset", 0))
                if oldest > offset:  # Records were deleted before the first one was read.
                    offset = oldest
                    continue
            may_skip = False
            check_same_topic(fetched := checked(result), self.name, info.id)
            for record in records_from(fetched, partition, offset):
                if (record.offset or 0) >= last:  # Offsets can have gaps.
                    return
                yield record
            offset = fetched.next_offset

    def consumer(
        self,
        *,
        group: str | None = None,
        start: str | Mapping[int, int] = "earliest",
        partitions: Iterable[int] | None = None,
    ) -> Consumer:
        """Returns a consumer that follows the topic.

        Args:
            group: The consumer group. Reading starts at its offsets, and `commit` updates them.
            start: Where it begins in a partition without a committed offset: "earliest", "latest",
                or offsets by partition.
            partitions: Those to read; by default all, including any that are added later.

        Raises:
            QuotaExceeded: The group is new, and the tenant's metadata limit leaves no room for it.
        """
        return Consumer(self._streams, self.name, group, start, partitions)

    def offset_for_time(self, partition: int, timestamp_ms: int) -> tuple[int, int] | None:
        """Returns the offset and time of the first record of that time or later, or None."""
        return self._streams.offset_for_time(self.name, partition, timestamp_ms)

    def delete_records(self, partition: int, before: int | None = None) -> int:
        """Deletes a partition's records before an offset, or all. Returns its new start offset."""
        return self._streams.delete_records(self.name, partition, before)

    def __repr__(self) -> str:
        return f"<Topic {self.name}: {self.partitions} partitions>"


def _encoded_size(record: Record) -> int:
    headers = sum(10 + len(name.encode()) + len(value or b"") for name, value in record.headers)
    return 32 + len(record.key or b"") + len(record.value or b"") + headers
