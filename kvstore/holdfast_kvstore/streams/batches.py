"""Record batches in Kafka's format 2, as far as they can be handled without decoding them."""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import NamedTuple

from holdfast_kvstore.errors import Corrupt, InvalidArgument
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.streams.limits import EXPANDED_BYTES_MAX
from holdfast_native import RecordsError, RecordsTooLargeError, crc32c, inspect_batch, place_batches
from holdfast_proto import streams_pb2 as pb

Data = bytes | bytearray | memoryview
HEADER = struct.Struct(">qiibIhiqqqhii")
SUMMARY = struct.Struct("<IIIqqhi")
CONTENTS = struct.Struct("<q?")
MAGIC = 2
LENGTH_END = 12
"""The offset from which a batch's length field counts."""
CRC_END = 21
"""The checksum covers the bytes from here on, so setting the base offset does not change it."""
PRODUCER = struct.Struct(">43xqhi")
"""The producer id, epoch and first sequence number in the header of a batch."""
CODEC_MASK = 0x07
_CODEC_MAX = 4
LOG_APPEND_TIME, _TRANSACTIONAL = 0x08, 0x30
_TIMESTAMP_MAX_START = 35
_FRAME = struct.Struct(">8xi45xi")


class Header(NamedTuple):
    """The header of a record batch, which is its first 61 bytes."""

    offset: int
    length: int
    leader_epoch: int
    magic: int
    crc: int
    attributes: int
    last_offset_delta: int
    first_timestamp: int
    timestamp_max: int
    producer_id: int
    epoch: int
    sequence: int
    records: int


class Summary(NamedTuple):
    """What the metadata nodes must know of a batch to append it."""

    partition: int
    nbytes: int
    records: int
    timestamp_max: int
    producer_id: int
    """The producer's id, which is negative unless the producer is idempotent."""
    epoch: int
    sequence: int


class Contents(NamedTuple):
    """The properties of a batch's records that are checked against the topic's settings."""

    timestamp_min: int
    lacks_key: bool


def header_of(batch: Data) -> Header:
    """Returns the header of exactly one intact batch. Raises InvalidArgument."""
    if len(batch) > 16 and batch[16] != MAGIC:
        raise _invalid(f"has format {batch[16]}, and only format 2 (Kafka 0.11) is supported")
    if len(batch) < HEADER.size:
        raise _invalid("is shorter than its header", Reason.CORRUPT_BATCH)
    header = Header._make(HEADER.unpack_from(batch))
    if header.length + LENGTH_END != len(batch):
        is_cut = not HEADER.size <= header.length + LENGTH_END < len(batch)
        if is_cut:
            raise _invalid("does not have the length that it states", Reason.CORRUPT_BATCH)
        raise _invalid("is followed by other data: pass one batch at a time")
    if crc32c(memoryview(batch)[CRC_END:]) != header.crc:
        raise _invalid("does not match its checksum", Reason.CORRUPT_BATCH)
    return header


def summarize(partition: int, batch: Data) -> Summary:
    """Validates a batch that is to be appended. Raises InvalidArgument."""
    header = header_of(batch)
    if header.attributes & _TRANSACTIONAL:
        raise _invalid("belongs to a transaction, which is not supported", Reason.TRANSACTIONAL)
    if header.attributes & CODEC_MASK > _CODEC_MAX or header.attributes & LOG_APPEND_TIME:
        raise _invalid("has an unknown compression codec, or timestamps of a broker")
    if header.records < 1 or header.last_offset_delta != header.records - 1:
        raise _invalid("has no records, or offsets that are not consecutive")
    if header.producer_id >= 0 and min(header.epoch, header.sequence) < 0:
        raise _invalid("has a producer id, but no epoch or sequence")
    producer = header.producer_id, header.epoch, header.sequence
    return Summary(partition, len(batch), header.records, header.timestamp_max, *producer)


def is_compressed(batch: object) -> bool:
    """Returns whether `batch` has a compression codec. It accepts any unvalidated value."""
    if not isinstance(batch, Data) or len(batch) < HEADER.size:
        return False
    return bool(batch[CRC_END + 1] & CODEC_MASK)


def inspect(
    partition: int, batch: Data, expanded_bytes_max: int = EXPANDED_BYTES_MAX
) -> tuple[Data, Summary, Contents]:
    """Validates a batch and its records. Raises InvalidArgument or RecordsTooLargeError.

    The returned batch is the one to store. It is a corrected copy if its largest timestamp was
    wrong or unset, or if it claimed LogAppendTime, which only a topic's setting can give it.
    """
    if len(batch) >= HEADER.size and batch[CRC_END + 1] & LOG_APPEND_TIME:
        header_of(batch)  # Verify the old checksum before it is replaced.
        batch = bytearray(batch)
        batch[CRC_END + 1] ^= LOG_APPEND_TIME
        seal(batch)
    summary = summarize(partition, batch)
    try:
        timestamp_min, timestamp_max, lacks_key = inspect_batch(batch, expanded_bytes_max)
    except RecordsTooLargeError:
        raise
    except RecordsError as error:
        raise _invalid(f"is malformed: {error}") from None
    if timestamp_max != summary.timestamp_max:
        batch, summary = bytearray(batch), summary._replace(timestamp_max=timestamp_max)
        struct.pack_into(">q", batch, _TIMESTAMP_MAX_START, timestamp_max)
        seal(batch)
    return batch, summary, Contents(timestamp_min, lacks_key)


def seal(batch: bytearray) -> None:
    """Makes the checksum of a batch match its bytes."""
    struct.pack_into(">I", batch, CRC_END - 4, crc32c(memoryview(batch)[CRC_END:]))


def place(data: bytearray | memoryview, segment: pb.Segment) -> list[tuple[int, int]]:
    """Writes the offsets, and any LogAppendTime, into the stored batches of a topic segment.
    Returns each batch's end position and end offset. Returns [] if the batches do not match the
    segment's metadata, which can happen if a modified client wrote them."""
    time_ms = segment.appended_at_ms if segment.is_log_append_time else None
    try:
        return place_batches(
            data, segment.start_offset, segment.end_offset, segment.has_offsets, time_ms
        )
    except RecordsError:
        return []


def frames(data: Data) -> Iterator[tuple[int, int, int]]:
    """Yields the start, the end and the number of records of each batch. Raises Corrupt."""
    start, size = 0, len(data)
    while start < size:
        length, records = _FRAME.unpack_from(data, start) if size - start >= HEADER.size else (0, 0)
        end = start + LENGTH_END + length
        if records < 1 or not start + HEADER.size <= end <= size:
            raise Corrupt(f"there is no whole record batch at byte {start} of {size}")
        yield start, end, records
        start = end


def holds_records(data: Data, records: int) -> bool:
    """Returns whether `data` consists of whole batches with this many records in all."""
    try:
        return sum(count for _, _, count in frames(data)) == records
    except Corrupt:
        return False


def _invalid(what: str, reason: Reason = Reason.INVALID_BATCH) -> InvalidArgument:
    return InvalidArgument(f"the record batch {what}", reason=reason)
