"""Record batches in Kafka's format 2, as far as they can be handled without opening them."""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import NamedTuple

from holdfast_kvstore.errors import Corrupt, InvalidArgument
from holdfast_kvstore.reasons import Reason
from holdfast_native import crc32c

Data = bytes | bytearray | memoryview
HEADER = struct.Struct(">qiibIhiqqqhii")
SUMMARY = struct.Struct("<IIIqqhi")
"""The form in which a `Summary` travels."""
MAGIC = 2
LENGTH_END = 12
"""The length of a batch counts the bytes from here on."""
CRC_END = 21
"""The checksum covers the bytes from here on, so the offset can be set without changing it."""
CODEC_MASK = 0x07
_CODEC_MAX = 4
_LOG_APPEND_TIME, _TRANSACTIONAL = 0x08, 0x30
_FRAME = struct.Struct(">8xi45xi")


class Header(NamedTuple):
    """The first 61 bytes of a batch."""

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
    """Negative unless the producer is idempotent."""
    epoch: int
    sequence: int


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
    if header.attributes & CODEC_MASK > _CODEC_MAX or header.attributes & _LOG_APPEND_TIME:
        raise _invalid("has an unknown compression codec, or timestamps of a broker")
    if header.records < 1 or header.last_offset_delta != header.records - 1:
        raise _invalid("has no records, or offsets that are not consecutive")
    if header.producer_id >= 0 and min(header.epoch, header.sequence) < 0:
        raise _invalid("has a producer id, but no epoch or sequence")
    producer = header.producer_id, header.epoch, header.sequence
    return Summary(partition, len(batch), header.records, header.timestamp_max, *producer)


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
