"""Message sets, as clients wrote them before Kafka 0.11."""

import struct
import zlib

from holdfast_kvstore.streams.records import CODECS
from holdfast_native import compress_records


def message(value, key=None, *, magic=1, time_ms=1000, codec=None, offset=0):
    body = bytes([magic, CODECS.index(codec)]) + struct.pack(">q", time_ms) * magic
    for it in (key, value):
        body += struct.pack(">i", -1 if it is None else len(it)) + (it or b"")
    return struct.pack(">qiI", offset, len(body) + 4, zlib.crc32(body)) + body


def compressed(codec, values, magic=1):
    inner = b"".join(message(it, magic=magic, offset=at) for at, it in enumerate(values))
    return message(
        compress_records(CODECS.index(codec), inner),
        magic=magic,
        codec=codec,
        offset=len(values) - 1,
    )


def messages_of(data):
    """Returns the offset, time, key and value of each whole uncompressed message."""
    found = []
    while len(data) >= 18 and (length := int.from_bytes(data[8:12])) <= len(data) - 12:
        offset, _, crc, magic, attributes = struct.unpack_from(">qiIbb", data)
        if offset < 0:  # Kafka pads its responses with the beginning of such a message.
            break
        assert crc == zlib.crc32(data[16 : 12 + length]) and not attributes & 7
        rest, fields = data[18 + 8 * magic :], []
        for _ in range(2):
            size = int.from_bytes(rest[:4], signed=True)
            fields.append(None if size < 0 else rest[4 : 4 + size])
            rest = rest[4 + max(size, 0) :]
        found.append((offset, int.from_bytes(data[18:26]) if magic else None, *fields))
        data = data[12 + length :]
    return found
