"""A topic as a table. A scan reads only the partitions, offsets and times within its bounds."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import Any

import pyarrow as pa
from pyiceberg.utils.datetime import datetime_to_millis

from holdfast import FetchByTime, TopicInfo
from holdfast.errors import Corrupt, HoldfastError, NotFound
from holdfast_gateways.sql.sources.scope import Scope
from holdfast_gateways.sql.sources.source import BATCH_ROWS, Bound, Source, streamed
from holdfast_gateways.sql.sources.system import allowed
from holdfast_gateways.tables.topics.arrays import Column, array_of
from holdfast_kvstore.streams.limits import EXPANDED_BYTES_MAX
from holdfast_native import RecordColumns, RecordsError

TOPIC = pa.schema(
    [
        ("partition", pa.int32()),
        ("offset", pa.int64()),
        ("timestamp", pa.timestamp("ms", "UTC")),
        ("key", pa.binary()),
        ("value", pa.binary()),
        ("headers", pa.list_(pa.struct([("key", pa.string()), ("value", pa.binary())]))),
    ]
)
_INTEGER_MAX = 2**63 - 1
_FETCH_BYTES_MIN, _FETCH_BYTES_MAX = 1 << 20, 8 << 20
_FETCHED_PARTITIONS_MAX = 64
_DECODED_BYTES = 16 << 20


def topic_source(scope: Scope, name: str) -> Source:
    """Returns the records that a topic has now."""
    topic = scope.cluster.streams.describe(name)

    def batches(bounds: Sequence[Bound]) -> Iterator[pa.RecordBatch]:
        for partition, offsets, data in _fetched(scope, topic, bounds):
            for batch in _decoded(data, partition, offsets):
                scope.count(batch.nbytes)
                yield batch

    return Source(TOPIC, lambda scan: streamed(scope, TOPIC, scan, lambda _: batches(scan.bounds)))


def _decoded(data: memoryview, partition: int, offsets: range) -> Iterator[pa.RecordBatch]:
    """Yields those records of whole record batches that have these offsets. Raises Corrupt."""
    start: int | None = offsets.start
    while start is not None:
        gathered = RecordColumns(_DECODED_BYTES, EXPANDED_BYTES_MAX)
        try:
            start = gathered.add(data, partition, start, offsets.stop)
        except RecordsError as error:
            raise Corrupt(str(error)) from None
        columns = map(Column._make, gathered.finish())
        rows = pa.table(list(map(array_of, columns, TOPIC.types)), schema=TOPIC)
        yield from rows.to_batches(BATCH_ROWS) if rows.num_rows else ()


def _fetched(
    scope: Scope, topic: TopicInfo, bounds: Sequence[Bound]
) -> Iterator[tuple[int, range, memoryview]]:
    """Yields a partition, the offsets that are wanted of it, and record batches."""
    unread = _wanted_offsets(topic, bounds)
    since_ms, until_ms = _limits(bounds, "timestamp", datetime_to_millis)
    # Start with a small fetch, in case a LIMIT needs only a few rows. A search by time starts with
    # a large one, because it discards part of what it reads.
    max_bytes = _FETCH_BYTES_MAX if since_ms > 0 else _FETCH_BYTES_MIN
    while unread and since_ms <= until_ms:
        some = list(islice(unread.items(), _FETCHED_PARTITIONS_MAX))
        wanted = [
            FetchByTime(topic.name, number, it.start, _size(topic, number, it), since_ms, until_ms)
            for number, it in some
        ]
        results = scope.cluster.streams.fetch(wanted, max_bytes=max_bytes)
        for (partition, offsets), result in zip(some, results, strict=True):
            if isinstance(result, HoldfastError):
                # If retention has deleted the next records meanwhile, continue after them.
                if (start := int(result.details.get("start_offset", 0))) <= offsets.start:
                    raise result
            elif result.topic_id != topic.id:
                raise NotFound(f"topic {topic.name!r} was deleted while the query read it")
            else:
                start = result.next_offset
                yield partition, offsets, result.data
            unread[partition] = range(start, offsets.stop)
            if not unread[partition]:
                del unread[partition]
        max_bytes = _FETCH_BYTES_MAX


def _wanted_offsets(topic: TopicInfo, bounds: Sequence[Bound]) -> dict[int, range]:
    (first, last), (lowest, highest) = _limits(bounds, "partition"), _limits(bounds, "offset")
    return {
        it.partition: offsets
        for it in topic.ranges
        if first <= it.partition <= last and allowed(bounds, "partition", it.partition)
        if (offsets := range(max(it.start_offset, lowest), min(it.end_offset, highest + 1)))
    }


def _size(topic: TopicInfo, partition: int, offsets: range) -> int:
    """Returns the bytes to ask for, which are twice what these offsets take on average."""
    held = topic.ranges[partition]
    average = held.nbytes * len(offsets) // (held.end_offset - held.start_offset)
    return min(max(2 * average, _FETCH_BYTES_MIN), _FETCH_BYTES_MAX)


def _limits(
    bounds: Sequence[Bound], column: str, number: Callable[[Any], int] = int
) -> tuple[int, int]:
    """Returns the least and the greatest value of a column that the bounds allow. `number` converts
    a bound's value to an integer, and is allowed to round down."""
    lowest, highest = -_INTEGER_MAX - 1, _INTEGER_MAX
    for _, operator, value in (it for it in bounds if it.column == column):
        values = [*map(number, value if operator == "in" else [value])]
        if operator in (">", ">=", "in"):
            lowest = max(lowest, min(values) + (operator == ">"))
        if operator in ("<", "<=", "in"):
            highest = min(highest, max(values))
    return lowest, highest
