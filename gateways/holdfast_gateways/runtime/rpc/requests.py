"""Decompresses and parses requests in bounded memory."""

from __future__ import annotations

import zlib
from contextlib import suppress
from typing import Any, TypeVar

from google.protobuf.message import DecodeError, Message

from holdfast.errors import InvalidArgument

FIELDS_MAX = 1 << 18
"""The most fields in a request. A field of two bytes can take fifty bytes once parsed."""
_COMPRESSED = (b"\x1f\x8b", b"\x78")
"""The first bytes of gzip and deflate data. An uncompressed request cannot start with them, because
as protobuf tags they name fields that no request has."""
_ANY_HEADER = 32 + zlib.MAX_WBITS
_VARINT, _LENGTH_DELIMITED = 0, 2
_NUMBER_MASK = 2**29 - 1
_FIXED_BYTES = {1: 8, 5: 4}
"""The size of a fixed-width protobuf field, by wire type."""
_Message = TypeVar("_Message", bound=Message)


def decompressed(body: bytes, bytes_max: int) -> bytes:
    """Returns a request's content, cut after `bytes_max` + 1 bytes.

    gRPC itself would decompress all of it, and only then check its size.
    """
    if body.startswith(_COMPRESSED):
        with suppress(zlib.error):
            inflater = zlib.decompressobj(_ANY_HEADER)
            content = inflater.decompress(body, bytes_max + 1)
            if inflater.eof or len(content) > bytes_max:
                return content
    return body


def parsed(kind: type[_Message], body: bytes) -> _Message:
    """Parses a request, unless it has too many fields. Raises InvalidArgument."""
    try:
        if len(body) > 2 * FIELDS_MAX:
            _count_fields(kind.DESCRIPTOR, memoryview(body))
        return kind.FromString(body)
    except DecodeError as error:
        raise InvalidArgument(f"cannot parse the request: {error}") from None


def _count_fields(kind: Any, body: memoryview) -> None:
    pending, count = [(kind, 0, len(body))], 0
    while pending:
        kind, at, end = pending.pop()
        while at < end:
            if (count := count + 1) > FIELDS_MAX:
                raise InvalidArgument(f"the request has more than {FIELDS_MAX} fields and items")
            tag, at = _varint(body, at)
            size = _FIXED_BYTES.get(tag & 7, 0)
            if tag & 7 == _VARINT:
                _, at = _varint(body, at)
            elif tag & 7 == _LENGTH_DELIMITED:
                size, at = _varint(body, at)
                field = kind.fields_by_number.get(tag >> 3 & _NUMBER_MASK)
                if field is not None and field.message_type is not None:
                    pending.append((field.message_type, at, at + size))
            at += size


def _varint(body: memoryview, at: int) -> tuple[int, int]:
    number = 0
    for index, byte in enumerate(body[at : at + 10]):
        number |= (byte & 0x7F) << 7 * index
        if byte < 0x80:
            return number, at + index + 1
    raise DecodeError("it is truncated or damaged")
