"""Reads requests and writes responses of the Kafka protocol, driven by their schemas.

kio's own reader is not used: it copies record batches and puts no limit on arrays.

A request is a namespace with the fields of its version, in which durations are milliseconds. A
response is a dict that may hold the fields of any version. One that it lacks gets its default.
"""

from __future__ import annotations

import struct
import types
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from holdfast_gateways.kafka.schemas import NUMBERS, Field, schema_of
from holdfast_kvstore.streams.limits import BATCH_BYTES_MAX

Request = types.SimpleNamespace
Response = Mapping[str, Any]
Buffer = bytes | bytearray | memoryview
API_VERSIONS = 18
_INT16, _INT32 = NUMBERS["int16"], NUMBERS["int32"]
_WINDOW_BYTES = 64 << 10
"""The look-ahead of `StreamingReader`. Only a field with record batches can be larger."""


class MalformedError(Exception):
    """Raised when a client violates the protocol. Its connection is then closed."""


class Constant(dict[str, Any]):
    """A structure that many responses share, so it is encoded only once. It must not contain record
    batches."""

    def __init__(self, **values: Any) -> None:
        super().__init__(values)
        self.encoded: dict[int, bytes] = {}


class Reader:
    """Reads one frame, which may hold `items_max` array items. Raises MalformedError."""

    def __init__(self, frame: Buffer, items_max: int) -> None:
        self.items_left = items_max
        self._view = memoryview(frame)
        self._at = 0
        self._is_flexible = False

    def read(self, key: int, version: int) -> tuple[str, Request]:
        """Returns the client id and the request, from a frame that starts at the client id."""
        client_id, fields = self._header(key, version)
        return client_id, self._value(fields, False)

    def _header(self, key: int, version: int) -> tuple[str, tuple[Field, ...]]:
        client_id = self._value("string", True) or ""
        fields, self._is_flexible = schema_of(key, version, True)
        self._skip_tags()
        return client_id, fields

    def _structure_of(self, fields: tuple[Field, ...]) -> Request:
        request = Request()
        values = vars(request)
        for name, kind, is_array, is_nullable, _ in fields:
            if is_array:
                values[name] = self._array(kind, is_nullable)
            elif type(kind) is str and (number := NUMBERS.get(kind)):
                values[name] = self._number(number)
            else:
                values[name] = self._value(kind, is_nullable)
        self._skip_tags()
        return request

    def _value(self, kind: Any, is_nullable: bool) -> Any:
        if isinstance(kind, tuple):
            return self._structure_of(kind)
        if number := NUMBERS.get(kind):
            return self._number(number)
        length = self._length(_INT16 if kind == "string" else _INT32, is_nullable)
        if length is None:
            return None
        data = self._take(length)
        if kind != "string":
            return data if kind == "records" else bytes(data)
        if length >= 1 << 15:
            raise MalformedError("a string is too long")
        try:
            return str(data, "utf-8")
        except UnicodeDecodeError:
            raise MalformedError("the request has text that is not UTF-8") from None

    def _array(self, kind: Any, is_nullable: bool) -> list[Any] | None:
        count = self._length(_INT32, is_nullable)
        return None if count is None else [self._value(kind, False) for _ in self._spend(count)]

    def _spend(self, count: int) -> range:
        if count > self.items_left:
            raise MalformedError("the request has too many array items")
        self.items_left -= count
        return range(count)

    def _length(self, number: struct.Struct, is_nullable: bool) -> int | None:
        length = self._varint() - 1 if self._is_flexible else self._number(number)
        if length < 0 and not is_nullable:
            raise MalformedError("a length is negative")
        return None if length < 0 else length

    def _number(self, number: struct.Struct) -> int:
        self._at += number.size
        if self._at > len(self._view):
            raise MalformedError("the request is cut short")
        value: int = number.unpack_from(self._view, self._at - number.size)[0]
        return value

    def _varint(self) -> int:
        if self._at < len(self._view) and (value := self._view[self._at]) < 0x80:
            self._at += 1
            return value
        value = 0
        for shift in range(0, 35, 7):
            byte = self._take(1)[0]
            value |= (byte & 0x7F) << shift
            if byte < 0x80:
                return value
        raise MalformedError("a varint is too long")

    def _take(self, length: int) -> memoryview:
        self._at += length
        if self._at > len(self._view):
            raise MalformedError("the request is cut short")
        return self._view[self._at - length : self._at]

    def _skip_tags(self) -> None:
        if self._is_flexible and (count := self._varint()):
            for _ in self._spend(count):
                self._varint()
                self._take(self._varint())


class StreamingReader(Reader):
    """Reads a request of `size` bytes as it arrives, keeping up to `room` bytes of batches.

    A batch that does not fit is discarded, and the request has the batch's length in its place.
    """

    def __init__(
        self, read: Callable[[int], Awaitable[bytearray]], size: int, room: int, items_max: int
    ) -> None:
        super().__init__(b"", items_max)
        self._read = read
        self._unread = size
        self._room = room

    async def receive(self, key: int, version: int) -> tuple[str, Request]:
        """Receives the rest of the frame, and returns the client id and the request."""
        await self._fill(_WINDOW_BYTES)
        client_id, fields = self._header(key, version)
        request = await self._structure(fields)
        await self.discard(len(self._view) - self._at + self._unread)
        return client_id, request

    async def _structure(self, fields: tuple[Field, ...]) -> Request:
        values: dict[str, Any] = {}
        for name, kind, is_array, is_nullable, _ in fields:
            await self._fill(_WINDOW_BYTES)
            if not is_array:
                values[name] = await self._item(kind, is_nullable)
            elif (count := self._length(_INT32, is_nullable)) is None:
                values[name] = None
            else:
                values[name] = [await self._item(kind, False) for _ in self._spend(count)]
        await self._fill(_WINDOW_BYTES)
        self._skip_tags()
        return Request(**values)

    async def _item(self, kind: Any, is_nullable: bool) -> Any:
        if isinstance(kind, tuple):
            return await self._structure(kind)
        await self._fill(_WINDOW_BYTES)
        if kind == "records":
            return await self._batch(self._length(_INT32, True) or 0)
        # Truncate strings to bound their memory. No valid name is that long.
        value = self._value(kind, is_nullable)
        return value[:256] if kind == "string" and value else value

    async def _batch(self, length: int) -> memoryview | int:
        if length > min(self._room, BATCH_BYTES_MAX):
            await self.discard(length)
            return length
        self._room -= length
        await self._fill(length)
        return memoryview(bytes(self._take(length)))

    async def discard(self, length: int) -> None:
        """Reads `length` bytes of the frame without keeping them."""
        for start in range(0, length, _WINDOW_BYTES):
            await self._fill(count := min(length - start, _WINDOW_BYTES))
            self._take(count)

    async def _fill(self, count: int) -> None:
        """Makes `count` bytes available, or all that the frame still has."""
        missing = count - (len(self._view) - self._at)
        if missing > 0 and self._unread:
            more = await self._read(min(missing + _WINDOW_BYTES, self._unread))
            self._unread -= len(more)
            more[:0] = self._view[self._at :]
            self._view, self._at = memoryview(more), 0


def encode(key: int, version: int, correlation_id: int, response: Response) -> list[Buffer]:
    """Returns the pieces of a frame. A `records` field is a list of buffers, and is not copied."""
    fields, is_flexible = schema_of(key, version, False)
    head = bytearray(struct.pack(">ii", 0, correlation_id))
    # Clients of every version must be able to read the header of ApiVersions.
    if is_flexible and key != API_VERSIONS:
        head.append(0)
    pieces: list[Any] = [head]
    _write(pieces, fields, response, is_flexible)
    _INT32.pack_into(head, 0, sum(map(len, pieces)) - _INT32.size)
    return pieces


def _write(pieces: list[Any], kind: Any, value: Any, is_flexible: bool) -> None:
    if isinstance(kind, tuple):
        for name, inner, is_array, _, default in kind:
            item = value.get(name, default)
            if not is_array:
                _write(pieces, inner, item, is_flexible)
                continue
            pieces[-1] += _length(_INT32, -1 if item is None else len(item), is_flexible)
            for each in item or ():
                if isinstance(each, Constant):
                    pieces[-1] += _encoded(inner, each, is_flexible)
                else:
                    _write(pieces, inner, each, is_flexible)
        if is_flexible:
            pieces[-1].append(0)
    elif number := NUMBERS.get(kind):
        pieces[-1] += number.pack(value)
    elif kind == "records":  # librdkafka cannot read a null here.
        pieces[-1] += _length(_INT32, sum(map(len, value or ())), is_flexible)
        if value:
            pieces += [*value, bytearray()]
    else:
        number = _INT16 if kind == "string" else _INT32
        data = value.encode() if isinstance(value, str) else value
        length = _length(number, -1 if data is None else len(data), is_flexible)
        pieces[-1] += length + (data or b"")


def _encoded(kind: tuple[Field, ...], value: Constant, is_flexible: bool) -> bytes:
    if id(kind) not in value.encoded:  # Schemas are never freed, so their ids stay unique.
        _write(pieces := [bytearray()], kind, value, is_flexible)
        value.encoded[id(kind)] = bytes(pieces[0])
    return value.encoded[id(kind)]


def _length(number: struct.Struct, length: int, is_flexible: bool) -> bytes:
    if not is_flexible:
        return number.pack(length)
    if length < 0x7F:
        return (length + 1).to_bytes()
    encoded, length = bytearray(), length + 1
    while length >= 0x80:
        encoded.append(length & 0x7F | 0x80)
        length >>= 7
    return bytes([*encoded, length])
