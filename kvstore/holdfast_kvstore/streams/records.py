"""Encodes records as batches in Kafka's format 2, decodes them, and assigns keys to partitions."""

from __future__ import annotations

import contextlib
import struct
import time
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, NamedTuple

from holdfast_kvstore.checks import check_integer, check_text
from holdfast_kvstore.errors import Corrupt, InvalidArgument
from holdfast_kvstore.streams import batches
from holdfast_kvstore.streams.batches import HEADER, Data
from holdfast_kvstore.streams.limits import EXPANDED_BYTES_MAX
from holdfast_native import (
    RecordsError,
    RecordsTooLargeError,
    compress_records,
    decompress_records,
    read_record,
)

_SEARCHED_RECORDS_MAX = 65_536
_SEARCHED_BYTES_MAX = 16 << 20
CODECS = (None, "gzip", "snappy", "lz4", "zstd")
"""The compression codecs, indexed by their number in the attributes of a batch."""


class Record(NamedTuple):
    """One event. When it is produced, a `str` as key or value is encoded as UTF-8."""

    value: bytes | None
    key: bytes | None = None
    headers: Sequence[tuple[str, bytes | None]] = ()
    timestamp_ms: int | None = None
    """The record's Unix time in milliseconds. By default, the time at which it is produced."""
    partition: int | None = None
    """The record's partition. By default, it is chosen by the key."""
    offset: int | None = None
    """The record's offset, which is set only in records that were read."""


def encode_batch(
    records: Iterable[Record],
    *,
    compression: str | None = None,
    producer_id: int = -1,
    epoch: int = -1,
    sequence: int = -1,
) -> bytes:
    """Returns one record batch. Raises InvalidArgument.

    Args:
        records: At least one. Their partitions and offsets are ignored.
        compression: "gzip", "snappy", "lz4" or "zstd".
        producer_id: From `Streams.new_producer_id`, to make appending the batch idempotent.
        epoch: The producer's epoch, from 0.
        sequence: The number of records that the producer has sent to the partition in this epoch.
    """
    codec, now_ms = codec_number(compression), time.time_ns() // 1_000_000
    check_integer("producer_id", producer_id, -1, 2**63 - 1)
    check_integer("epoch", epoch, -1, 2**15 - 1)
    check_integer("sequence", sequence, -1, 2**31 - 1)
    parts: list[bytes] = []
    times: list[int] = []
    for index, record in enumerate(map(checked_record, records)):
        times.append(now_ms if record.timestamp_ms is None else record.timestamp_ms)
        check_integer("timestamp_ms", times[-1], 0, 2**63 - 1)
        fields = [b"\0", _varint(times[-1] - times[0]), _varint(index)]
        fields += _sized(record.key), _sized(record.value)
        fields.append(_varint(len(record.headers)))
        for name, value in record.headers:
            fields += _sized(name.encode()), _sized(value)
        encoded = b"".join(fields)
        parts += _varint(len(encoded)), encoded
    if not times:
        raise InvalidArgument("a batch needs at least one record")
    body = compress_records(codec, b"".join(parts)) if codec else b"".join(parts)
    length, count = HEADER.size - batches.LENGTH_END + len(body), len(times)
    values = codec, count - 1, times[0], max(times), producer_id, epoch, sequence, count
    batch = bytearray(HEADER.pack(0, length, -1, batches.MAGIC, 0, *values) + body)
    batches.seal(batch)
    return bytes(batch)


def decode_batches(
    data: Data, partition: int | None = None, *, expanded_bytes_max: int = EXPANDED_BYTES_MAX
) -> Iterator[Record]:
    """Yields the records of batches that lie end to end.

    Raises Corrupt, also for a batch that expands to more than `expanded_bytes_max`. Then
    `details["next_offset"]` is the offset after that batch.
    """
    view = memoryview(data)
    for start, end, _ in batches.frames(view):
        try:
            header = batches.header_of(view[start:end])
            yield from _records(view[start:end], expanded_bytes_max, partition)
        except RecordsTooLargeError as error:
            where = "" if partition is None else f" of partition {partition}"
            after = header.offset + header.last_offset_delta + 1
            raise Corrupt(
                f"the record batch at offset {header.offset}{where} is not valid: {error}. To "
                f"continue without it, read from offset {after}, or commit that for the group",
                next_offset=str(after),
            ) from None
        except (InvalidArgument, RecordsError) as error:
            offset = int.from_bytes(view[start : start + 8])
            raise Corrupt(f"the record batch at offset {offset} is not valid: {error}") from None


def first_since(data: Data, offset_min: int, timestamp_ms: int) -> tuple[int, int] | None:
    """Returns the offset and time of the first record at or after `timestamp_ms`, or None.

    A gateway runs this on tenants' data, so the work is bounded. For a batch that is invalid or too
    large to search, the result is the batch's first offset and its largest timestamp.
    """
    view = memoryview(data)
    for start, end, count in batches.frames(view):
        header = batches.Header._make(HEADER.unpack_from(view, start))
        last_offset = header.offset + header.last_offset_delta
        if header.timestamp_max < timestamp_ms or last_offset < offset_min:
            continue
        if count <= _SEARCHED_RECORDS_MAX:
            with contextlib.suppress(RecordsError):
                for it in _records(view[start:end], _SEARCHED_BYTES_MAX, with_headers=False):
                    offset, time_ms = it.offset or 0, it.timestamp_ms or 0
                    if offset >= offset_min and timestamp_ms <= time_ms <= header.timestamp_max:
                        return offset, time_ms
                if header.offset < offset_min:  # Any match was before `offset_min`.
                    continue
        return max(header.offset, offset_min), header.timestamp_max
    return None


def _records(
    batch: memoryview, bytes_max: int, partition: int | None = None, *, with_headers: bool = True
) -> Iterator[Record]:
    head, at = bytes(batch[: HEADER.size]), 0
    header = batches.Header._make(HEADER.unpack(head))
    codec = header.attributes & batches.CODEC_MASK
    body = decompress_records(codec, batch[HEADER.size :], bytes_max)
    for index in range(header.records):
        value, key, headers, time_ms, offset, at = read_record(head, body, index, at, with_headers)
        yield Record(value, key, headers, time_ms, partition, offset)


def checked_record(record: object) -> Record:
    """Returns a record whose key, value and headers are bytes. Raises InvalidArgument."""
    if not isinstance(record, Record):
        raise InvalidArgument(f"a record must be a holdfast.Record, not {type(record).__name__}")
    given: Any = record.headers
    try:
        pairs = [
            (name, value) for name, value in (given.items() if isinstance(given, dict) else given)
        ]
    except (TypeError, ValueError):
        raise InvalidArgument("the headers of a record must be pairs of name and value") from None
    for name, _ in pairs:
        check_text("the name of a header", name)
    headers = [(name, as_bytes("header", value)) for name, value in pairs]
    value, key = as_bytes("value", record.value), as_bytes("key", record.key)
    return Record(value, key, headers, record.timestamp_ms, record.partition)


def as_bytes(what: str, value: object) -> bytes | None:
    """Returns a key or value as bytes. Raises InvalidArgument."""
    if value is None:
        return None
    if isinstance(value, str):
        check_text(f"the {what} of a record", value)
        return value.encode()
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value)
    raise InvalidArgument(
        f"the {what} of a record is of type {type(value).__name__}: pass bytes, str or None"
    )


def partition_for(key: bytes, partitions: int) -> int:
    """Returns the partition that Kafka's Java client chooses for a key, by MurmurHash2."""
    factor, mask, whole = 0x5BD1E995, 0xFFFFFFFF, len(key) & ~3
    state = 0x9747B28C ^ len(key)
    for (word,) in struct.iter_unpack("<I", key[:whole]):
        mixed = word * factor & mask
        state = (state * factor ^ (mixed ^ mixed >> 24) * factor) & mask
    if whole < len(key):
        state = (state ^ int.from_bytes(key[whole:], "little")) * factor & mask
    state = (state ^ state >> 13) * factor & mask
    return ((state ^ state >> 15) & 0x7FFFFFFF) % partitions


def _sized(data: bytes | None) -> bytes:
    return _varint(-1) if data is None else _varint(len(data)) + data


def _varint(number: int) -> bytes:
    rest, encoded = number << 1 ^ number >> 63, bytearray()
    while rest > 0x7F:
        encoded.append(rest & 0x7F | 0x80)
        rest >>= 7
    encoded.append(rest)
    return bytes(encoded)


def codec_number(codec: str | None) -> int:
    """Returns the number of a compression codec. Raises InvalidArgument for an unknown one."""
    if codec not in CODECS:
        raise InvalidArgument(f"compression {codec!r} is not known: use gzip, snappy, lz4 or zstd")
    return CODECS.index(codec)
