"""What the SQL gateway and its client share: names, and the framing of Arrow Flight messages."""

from __future__ import annotations

import io
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Any

from google.protobuf.message import Message

from holdfast_proto import flight_pb2 as pb

if TYPE_CHECKING:
    import pyarrow as pa

SERVICE = "arrow.flight.protocol.FlightService"
BOUND_STATEMENT = "CommandBoundStatement"
NO_SCHEMA_HEADER = "holdfast-no-schema"
"""The header by which a client says that it takes the schema from the result. `GetFlightInfo` then
does not have to plan the statement. Such a client also shows warnings."""
VOLUME_HEADER = "holdfast-volume"
NAMESPACE_HEADER = "holdfast-namespace"
SCANNED_TRAILER = "holdfast-scanned-bytes"
PREVIOUS_SNAPSHOT_KEY = "holdfast.previous_snapshot_id"
UNDO_KEY = "holdfast.undo_statement"
"""This key and the one above are in the reply's schema metadata if a statement removed rows."""
WARNINGS_KEY = "holdfast.warnings"
"""The key of the warnings in a result's schema metadata, one on each line."""
_TYPE_PREFIX = "type.googleapis.com/arrow.flight.protocol.sql."
_MESSAGE_BYTES = 2 << 20
"""Batches are split to about this size, because clients refuse messages above 4 or 16 MiB."""


def url_of(address: str, has_tls: bool) -> str:
    """Returns the URL of a gateway."""
    return f"grpc+{'tls' if has_tls else 'tcp'}://{address}"


def pack(name: str, message: Message) -> bytes:
    """Returns a Flight SQL message as a `google.protobuf.Any`."""
    command = pb.Command(type_url=_TYPE_PREFIX + name, value=message.SerializeToString())
    return command.SerializeToString()


def unpack(data: bytes) -> tuple[str, bytes]:
    """Returns the name and the content of a Flight SQL message. Raises DecodeError."""
    command = pb.Command.FromString(data)
    return command.type_url.removeprefix(_TYPE_PREFIX), command.value


def encode(schema: pa.Schema, batches: Iterable[pa.RecordBatch]) -> Iterator[pb.FlightData]:
    """Yields the messages of a stream whose columns are not dictionary-encoded."""
    yield _message(schema.serialize())
    for batch in batches:
        yield from _split(batch)


def _split(batch: pa.RecordBatch) -> Iterator[pb.FlightData]:
    import pyarrow as pa

    if batch.num_rows > 1 and pa.ipc.get_record_batch_size(batch) > _MESSAGE_BYTES:
        yield from _split(batch.slice(0, batch.num_rows // 2))
        yield from _split(batch.slice(batch.num_rows // 2))
    elif batch.num_rows:
        yield _message(batch.serialize())


def _message(serialized: pa.Buffer) -> pb.FlightData:
    import pyarrow as pa

    message = pa.ipc.read_message(serialized)
    body = b"" if message.body is None else message.body.to_pybytes()
    return pb.FlightData(data_header=message.metadata.to_pybytes(), data_body=body)


def decode(messages: Iterable[pb.FlightData]) -> pa.RecordBatchReader:
    """Returns a reader of the stream. It waits for the first message, which holds the schema."""
    import pyarrow as pa

    return pa.ipc.open_stream(io.BufferedReader(_IpcStream(messages)))


class _IpcStream(io.RawIOBase):
    def __init__(self, messages: Iterable[pb.FlightData]) -> None:
        self._pieces = (piece for each in messages for piece in _framed(each) if piece)
        self._rest = memoryview(b"")

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        self._rest = self._rest or memoryview(next(self._pieces, b""))
        count = min(len(buffer), len(self._rest))
        buffer[:count], self._rest = self._rest[:count], self._rest[count:]
        return count


def _framed(message: pb.FlightData) -> tuple[bytes, ...]:
    if not (header := message.data_header):
        return ()
    header += bytes(-len(header) % 8)
    return b"\xff\xff\xff\xff" + len(header).to_bytes(4, "little") + header, message.data_body
