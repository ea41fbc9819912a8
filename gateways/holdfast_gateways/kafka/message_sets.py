"""Converts between record batches and the message sets of Produce 0 to 2 and Fetch 0 to 3.

Messages have format 0, or format 1, which adds a timestamp. Neither has headers.
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Iterator
from itertools import islice

from kio.schema.errors import ErrorCode

from holdfast import Record, decode_batches, encode_batch
from holdfast.errors import Corrupt
from holdfast_gateways.kafka.errors import KafkaError
from holdfast_kvstore.streams.batches import (
    CODEC_MASK,
    CRC_END,
    LENGTH_END,
    LOG_APPEND_TIME,
    frames,
)
from holdfast_kvstore.streams.limits import BATCH_BYTES_MAX
from holdfast_kvstore.streams.records import CODECS
from holdfast_native import RecordsError, RecordsTooLargeError, decompress_records

_HEAD = struct.Struct(">qiIbb")
"""A message's header: the offset, the length, the checksum, the format and the attributes."""
_MESSAGE_CRC_END = 16
_MESSAGES_MAX = 65_536
_GROWTH_MAX = 4
"""The largest factor by which a message set may grow when it becomes a batch. The batch has no
memory reservation of its own, and uses that of the set."""
SET_BYTES_MAX = 2 * BATCH_BYTES_MAX
_LZ4_DESCRIPTOR = b"\x60\x70\x73"
"""A valid LZ4 frame descriptor, to replace the one with a wrong checksum in format 0."""


def to_batch(message_set: memoryview) -> memoryview:
    """Returns the messages as one batch, with the codec that they had. Raises KafkaError."""
    codec, room = None, SET_BYTES_MAX

    def records() -> Iterator[Record]:
        nonlocal codec, room
        for wrapping, record in _messages(message_set):
            if not wrapping:
                yield record
                continue
            codec, data = wrapping, record.value or b""
            if codec == "lz4" and data[4:5] == _LZ4_DESCRIPTOR[:1]:
                data = data[:4] + _LZ4_DESCRIPTOR + data[7:]
            room -= len(data := decompress_records(CODECS.index(codec), data, room))
            for nested, inner in _messages(memoryview(data)):
                if nested:
                    raise KafkaError(ErrorCode.invalid_record, "messages are compressed twice")
                yield inner

    try:
        found = list(islice(records(), _MESSAGES_MAX + 1))
    except RecordsTooLargeError as error:
        raise KafkaError(ErrorCode.message_too_large, str(error)) from None
    except (struct.error, Corrupt, RecordsError) as error:
        raise KafkaError(ErrorCode.corrupt_message, str(error)) from None
    if len(found) > _MESSAGES_MAX:
        raise KafkaError(ErrorCode.message_too_large, f"a set has over {_MESSAGES_MAX} messages")
    if not found:
        raise KafkaError(ErrorCode.invalid_record, "the message set is empty")
    if len(batch := encode_batch(found, compression=codec)) > _GROWTH_MAX * len(message_set) + 1024:
        raise KafkaError(ErrorCode.message_too_large, "the messages grow too much when converted")
    return memoryview(batch)


def _messages(data: memoryview) -> Iterator[tuple[str | None, Record]]:
    while data:
        _, length, crc, magic, attributes = _HEAD.unpack_from(data)
        if magic not in (0, 1) or attributes & CODEC_MASK >= CODECS.index("zstd"):
            raise KafkaError(ErrorCode.invalid_record, "a message has an unknown format or codec")
        end = LENGTH_END + length
        if not _HEAD.size <= end <= len(data) or zlib.crc32(data[_MESSAGE_CRC_END:end]) != crc:
            raise Corrupt("a message does not match its length or its checksum")
        rest, data = data[_HEAD.size : end], data[end:]
        time_ms = struct.unpack_from(">q", rest)[0] if magic else -1
        key, rest = _take(rest[8 * magic :])
        value, _ = _take(rest)
        record = Record(value, key, timestamp_ms=time_ms if time_ms >= 0 else None)
        yield CODECS[attributes & CODEC_MASK], record


def _take(data: memoryview) -> tuple[bytes | None, memoryview]:
    (length,) = struct.unpack_from(">i", data)
    if 4 + length > len(data):
        raise Corrupt("a key or value is longer than its message")
    return None if length < 0 else bytes(data[4 : 4 + length]), data[4 + max(length, 0) :]


def from_batches(batches: memoryview, offset_min: int, magic: int, bytes_max: int) -> memoryview:
    """Converts the records from `offset_min` on to uncompressed messages. Only the first message
    may exceed `bytes_max`. Raises Corrupt."""
    messages = bytearray()
    for time_type, record in _with_time_types(batches):
        if (record.offset or 0) < offset_min:
            continue
        body = bytes([magic, time_type * magic])
        body += struct.pack(">q", record.timestamp_ms) if magic else b""
        for it in (record.key, record.value):
            body += struct.pack(">i", -1 if it is None else len(it)) + (it or b"")
        if messages and len(messages) + _MESSAGE_CRC_END + len(body) > bytes_max:
            break
        messages += struct.pack(">qiI", record.offset, 4 + len(body), zlib.crc32(body)) + body
    return memoryview(messages)


def _with_time_types(batches: memoryview) -> Iterator[tuple[int, Record]]:
    """Yields each record with its batch's log-append-time bit. Messages use the same bit."""
    for start, end, _ in frames(batches):
        for record in decode_batches(batches[start:end], expanded_bytes_max=SET_BYTES_MAX):
            yield batches[start + CRC_END + 1] & LOG_APPEND_TIME, record
