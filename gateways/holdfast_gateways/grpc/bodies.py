"""The methods that move the content of one file, in one message or in a stream."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, cast

from holdfast import ReadableFile, Volume
from holdfast.errors import ConditionFailed, InvalidArgument
from holdfast_gateways.grpc.messages import attributes_of, check_data_size, message_of, optional
from holdfast_gateways.runtime.rpc.service import Call, Methods
from holdfast_proto import storage_pb2 as pb

GET_BYTES_MAX = 4_000_000
"""The most data that `Get` returns, so that the reply fits gRPC's default limit of 4 MiB."""
_MESSAGE_BYTES = 1 << 20
_READ_BYTES = 8 << 20
_BODY_FIELDS = ("data", "last")

Store = Callable[[Volume, Any, Any], Any]
"""Takes a volume, a request and its data as bytes or a file object, and returns the reply."""

# ---------------------------------------------------------------- reading


def _get(call: Call, request: pb.GetRequest) -> pb.GetReply:
    with _open(call, request) as file:
        nbytes = _seek(file, request)
        if nbytes > GET_BYTES_MAX:
            raise InvalidArgument(
                f"the reply would have {nbytes} bytes of {request.path!r}, and Get returns at most "
                f"{GET_BYTES_MAX}: call GetStream, or ask for a range with offset and length"
            )
        data = b"".join(_pieces(file, nbytes))
        return pb.GetReply(data=data, entry=message_of(pb.Entry, file.entry))


def _get_stream(call: Call, request: pb.GetRequest) -> Iterator[pb.GetReply]:
    with _open(call, request) as file:
        pieces = _pieces(file, _seek(file, request))
        yield pb.GetReply(data=next(pieces, b""), entry=message_of(pb.Entry, file.entry))
        for data in pieces:
            yield pb.GetReply(data=data)


def _open(call: Call, request: pb.GetRequest) -> ReadableFile:
    file = call.client.volumes.run(request.volume, lambda volume: volume.open(request.path))
    return cast(ReadableFile, file)


def _seek(file: ReadableFile, request: pb.GetRequest) -> int:
    """Checks `if_match`, seeks to the requested range, and returns the range's length."""
    entry = file.entry
    if request.HasField("if_match") and request.if_match != entry.etag:
        raise ConditionFailed(f"{request.path!r} has ETag {entry.etag}, not that of if_match")
    rest = entry.size - file.seek(min(request.offset, entry.size))
    return min(rest, request.length) if request.HasField("length") else rest


def _pieces(file: ReadableFile, nbytes: int) -> Iterator[bytes]:
    """Yields `nbytes` in pieces. It bypasses the file's buffer, which would read too much."""
    buffer = memoryview(bytearray(min(nbytes, _READ_BYTES)))
    while nbytes:
        count = file.raw.readinto(buffer[:nbytes])
        assert count, "an open file keeps its size"
        nbytes -= count
        for start in range(0, count, _MESSAGE_BYTES):
            yield bytes(buffer[start : min(count, start + _MESSAGE_BYTES)])


# ---------------------------------------------------------------- writing


class _Body:
    """The data of a stream of requests, as a file object.

    gRPC may report a cancelled stream as a normal end. So `read` raises if the stream ends without
    a message that sets `last`, and the incomplete file is not stored.
    """

    def __init__(self, first: Any, rest: Iterator[Any]) -> None:
        self._first = first
        self._rest = rest
        self._data: bytes = first.data
        self._is_last: bool = first.last

    def read(self, size: int) -> bytes:
        """Returns the data of the next message that has any, even if that is more than `size`."""
        while not self._data:
            request = next(self._rest, None)
            if self._is_last and request is None:
                return b""
            self._check(request)
            self._data, self._is_last = request.data, request.last  # type: ignore[union-attr]
        data, self._data = self._data, b""
        return data

    def _check(self, request: Any) -> None:
        if request is None:
            raise InvalidArgument(
                "the stream ended without a message that sets `last`, so nothing was stored"
            )
        if self._is_last:
            raise InvalidArgument("the stream went on after `last`, so nothing was stored")
        for field, value in request.ListFields():
            if field.name not in _BODY_FIELDS and value != getattr(self._first, field.name):
                raise InvalidArgument(
                    f"`{field.name}` differs from the stream's first message, so nothing was stored"
                )


def _whole(store: Store, streaming_name: str, call: Call, request: Any) -> Any:
    data = request.data
    check_data_size(len(data), f"call {streaming_name}")
    return call.client.volumes.run(request.volume, lambda volume: store(volume, request, data))


def _streamed(store: Store, call: Call, requests: Iterator[Any]) -> Any:
    first = next(requests, None)
    if first is None:
        raise InvalidArgument("the stream has no message")
    return store(call.client.volumes.open(first.volume), first, _Body(first, requests))


def _put(volume: Volume, request: pb.PutRequest, data: Any) -> pb.Entry:
    entry = volume.put(
        request.path,
        data,
        if_absent=request.if_absent,
        if_match=optional(request, "if_match"),
        **attributes_of(request.attributes),
    )
    return message_of(pb.Entry, entry)


def _write(volume: Volume, request: pb.WriteRequest, data: Any) -> pb.Entry:
    entry = volume.write(request.path, request.offset, data, if_match=optional(request, "if_match"))
    return message_of(pb.Entry, entry)


def _append(volume: Volume, request: pb.AppendRequest, data: Any) -> pb.Entry:
    entry = volume.append(request.path, data, if_match=optional(request, "if_match"))
    return message_of(pb.Entry, entry)


def _put_part(volume: Volume, request: pb.PutPartRequest, data: Any) -> pb.Part:
    upload = volume.upload(request.path, request.upload_id)
    return message_of(pb.Part, upload.put_part(request.number, data))


METHODS: Methods = {
    "Get": _get,
    "GetStream": _get_stream,
    "Put": partial(_whole, _put, "PutStream"),
    "PutStream": partial(_streamed, _put),
    "Write": partial(_whole, _write, "WriteStream"),
    "WriteStream": partial(_streamed, _write),
    "Append": partial(_whole, _append, "AppendStream"),
    "AppendStream": partial(_streamed, _append),
    "PutPart": partial(_whole, _put_part, "PutPartStream"),
    "PutPartStream": partial(_streamed, _put_part),
}
