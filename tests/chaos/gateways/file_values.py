"""Self-identifying file contents: a value's number and size, then bytes derived from both."""

from __future__ import annotations

import hashlib
import struct

from tests.chaos.history import WRONG_BYTES

_HEADER = struct.Struct(">QQ")


def encode(name: str, value: int, size: int) -> bytes:
    stream = hashlib.shake_128(f"{name}/{value}/{size}".encode())
    return _HEADER.pack(value, size) + stream.digest(size - _HEADER.size)


def decode(name: str, content: bytes) -> int:
    """Returns the value's number, or WRONG_BYTES for another file's bytes, a part or a mix."""
    if len(content) < _HEADER.size:
        return WRONG_BYTES
    value, _ = _HEADER.unpack_from(content)
    return value if content == encode(name, value, len(content)) else WRONG_BYTES
