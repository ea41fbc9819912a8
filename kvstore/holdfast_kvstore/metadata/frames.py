"""The framed protocol of the metadata nodes, which docs/reference/formats.md specifies.

It shares its port with gRPC. The client sends a preface, and the server responds with its own. If
both ask for TLS, the handshake follows; if they differ, the server closes the connection. A
connection then carries one call at a time, and closing it cancels that call.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping
from enum import IntEnum

import msgpack

from holdfast_kvstore.errors import HoldfastError, from_wire, to_wire
from holdfast_kvstore.text import shortened

PLAIN_PREFACE = b"HOLDFAST FRAMES/1 RAW\r\n\r\n"
TLS_PREFACE = b"HOLDFAST FRAMES/1 TLS\r\n\r\n"
PREFACE_BYTES = 25
"""The length of a preface. It exceeds that of the HTTP/2 preface, so that an HTTP/2 proxy refuses
the connection at once instead of waiting for more bytes."""
SIGNED_NAME = "/holdfast.v1.Frames/Connect"
"""The method name that a signature covers on this protocol, with an empty body."""
NEEDS_TLS = "it accepts only TLS"
FRAME_BYTES_MAX = 64 << 20
HEADERS_BYTES_MAX = 16 << 10
IDLE_S_MAX = 300.0
"""The server closes a connection that has had no call for this long."""

# Error texts are shortened, because they may quote long input, and a gRPC client drops a status
# that has more than 8 KiB of metadata.
_MESSAGE_BYTES_MAX = 3_600
_DETAIL_BYTES_MAX = 1_200
_HEAD = struct.Struct(">IB")
_CALL = struct.Struct(">IB")
_TIMEOUT_MS_MAX = 2**32 - 1


class Kind(IntEnum):
    """The type of a frame."""

    HEADERS = 1
    """From the client: the equivalent of gRPC metadata, valid until the next HEADERS frame."""
    CALL = 2
    """From the client: a timeout, the name of a gRPC method, and its request."""
    REPLY = 3
    """Ends a call with its response, or a stream with an empty body."""
    BUSY_REPLY = 4
    """A REPLY from a member whose thread is nearly saturated. Reads should move to another."""
    ITEM = 5
    """One response of a stream."""
    ERROR = 6
    """Ends a call. After an `unauthenticated` one, the server closes the connection."""
    RAFT = 7
    """From another member, after a call of `Raft/Exchange`: one `RaftBatch`."""


_KINDS = {kind.value: kind for kind in Kind}


class FrameError(Exception):
    """The peer has broken the protocol, so the connection must be closed."""


class FrameParser:
    """Cuts a stream of bytes into frames. `body_bytes_max` may be changed between frames."""

    def __init__(self, body_bytes_max: int = FRAME_BYTES_MAX) -> None:
        self.body_bytes_max = body_bytes_max
        self._buffer = bytearray()

    @property
    def buffered_bytes(self) -> int:
        """The number of bytes that were fed and not taken yet."""
        return len(self._buffer)

    def feed(self, data: bytes) -> None:
        self._buffer += data

    def take(self) -> tuple[Kind, bytes] | None:
        """Returns the next complete frame. Raises FrameError as soon as its head is invalid."""
        buffer = self._buffer
        if len(buffer) < _HEAD.size:
            return None
        length, number = _HEAD.unpack_from(buffer)
        if (kind := _KINDS.get(number)) is None:
            raise FrameError(f"frame type {number} is not known")
        if length > self.body_bytes_max:
            raise FrameError(f"the frame has {length} bytes, the limit is {self.body_bytes_max}")
        if len(buffer) < (end := _HEAD.size + length):
            return None
        body = bytes(buffer[_HEAD.size : end])
        del buffer[:end]
        return kind, body


def may_be_preface(first: bytes) -> bool:
    """Returns whether a preface begins with these bytes."""
    return PLAIN_PREFACE.startswith(first) or TLS_PREFACE.startswith(first)


def preface_mismatch(theirs: bytes) -> str:
    """Returns what it means that a server has responded with `theirs`, instead of our preface."""
    if theirs == TLS_PREFACE:
        return NEEDS_TLS
    if theirs == PLAIN_PREFACE:
        return "it does not use TLS, but this client was given a CA certificate"
    return (
        f"it {'sent other bytes than' if theirs else 'closed the connection without'} the preface "
        "of the framed protocol: check that this is a metadata node of 0.4.0 or newer with a "
        "usable certificate, and that any proxy passes TCP through, not only HTTP/2 or TLS"
    )


def frame(kind: Kind, body: bytes) -> bytes:
    """Returns a frame of this kind with `body`."""
    return _HEAD.pack(len(body), kind) + body


def headers_frame(headers: Mapping[str, str]) -> bytes:
    """Returns a HEADERS frame."""
    return frame(Kind.HEADERS, msgpack.packb(dict(headers)))


def parse_headers(body: bytes) -> dict[str, str]:
    """Reads the body of a HEADERS frame. Raises FrameError."""
    if len(body) > HEADERS_BYTES_MAX:
        raise FrameError(f"the headers have {len(body)} bytes, the limit is {HEADERS_BYTES_MAX}")
    return _text_map(_unpacked(body))


def call_frame(method: str, request: bytes, timeout_s: float) -> bytes:
    """Returns a CALL frame. `method` is the full name, such as `/holdfast.v1.Namespace/Read`."""
    name, timeout_ms = method.encode(), max(1, int(min(timeout_s * 1000, _TIMEOUT_MS_MAX)))
    return frame(Kind.CALL, _CALL.pack(timeout_ms, len(name)) + name + request)


def parse_call(body: bytes) -> tuple[str, bytes, float]:
    """Returns the arguments of `call_frame`. Raises FrameError."""
    if len(body) < _CALL.size or len(body) < (end := _CALL.size + body[_CALL.size - 1]):
        raise FrameError("the call is shorter than its method's name")
    timeout_ms, _ = _CALL.unpack_from(body)
    return body[_CALL.size : end].decode("ascii", "replace"), body[end:], timeout_ms / 1000


def error_frame(error: HoldfastError) -> bytes:
    """Returns an ERROR frame."""
    return frame(Kind.ERROR, msgpack.packb(to_short_wire(error), unicode_errors="replace"))


def to_short_wire(error: HoldfastError) -> tuple[str, str, dict[str, str]]:
    """Returns the result of `to_wire`, with long texts shortened in the middle."""
    code, message, details = to_wire(error)
    details = {name: shortened(value, _DETAIL_BYTES_MAX) for name, value in details.items()}
    return code, shortened(message, _MESSAGE_BYTES_MAX), details


def parse_error(body: bytes) -> HoldfastError:
    """Returns the error in the body of an ERROR frame. Raises FrameError."""
    match _unpacked(body):
        case [str(code), str(message), details]:
            return from_wire(code, message, _text_map(details))
    raise FrameError("the error frame does not have a code, a message and details")


def _unpacked(body: bytes) -> object:
    try:
        return msgpack.unpackb(body)
    except (ValueError, msgpack.UnpackException):
        raise FrameError("the frame is not valid MessagePack") from None


def _text_map(value: object) -> dict[str, str]:
    if isinstance(value, dict) and all(isinstance(it, str) for it in (*value, *value.values())):
        return value
    raise FrameError("the frame does not have a map of strings")
