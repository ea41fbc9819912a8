"""The limit on data in a message, and conversions between messages and the client's values."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import fields
from typing import TYPE_CHECKING, Any, TypeVar, cast

from google.protobuf.message import Message

from holdfast import Attributes, Volume
from holdfast.errors import InvalidArgument
from holdfast_gateways.runtime.rpc.service import Call
from holdfast_proto import storage_pb2 as pb

if TYPE_CHECKING:
    from _typeshed import DataclassInstance

Reply = TypeVar("Reply", bound=Message)
DATA_BYTES_MAX = 16 << 20
"""The most data in one request, or in the blocks of one reply."""


def message_of(kind: type[Reply], value: DataclassInstance) -> Reply:
    """Returns a value, such as an `Entry`, as the message whose fields have the same names."""
    names = [field.name for field in fields(value) if field.name in kind.DESCRIPTOR.fields_by_name]
    return kind(**{name: getattr(value, name) for name in names})


def given(request: Message, *names: str) -> dict[str, Any]:
    """Returns those of the named optional fields that are set, as keyword arguments."""
    return {name: getattr(request, name) for name in names if request.HasField(name)}


def optional(request: Message, name: str) -> Any:
    """Returns an optional field, or None if it is not set."""
    return getattr(request, name) if request.HasField(name) else None


def attributes_of(message: pb.Attributes) -> Attributes:
    """Returns the attributes that a request sets, as keyword arguments."""
    attributes = given(message, "mode", "uid", "gid", "mtime_ns", "atime_ns")
    if message.metadata or message.clear_metadata:
        attributes["metadata"] = dict(message.metadata)
    return cast(Attributes, attributes)


def check_data_size(nbytes: int, advice: str) -> None:
    """Raises InvalidArgument, which ends with `advice`, for more data than one message holds."""
    if nbytes > DATA_BYTES_MAX:
        raise InvalidArgument(
            f"the call has {nbytes} bytes of data, and the limit is {DATA_BYTES_MAX} (16 MiB): "
            f"{advice}"
        )


def on_volume(method: Callable[[Volume, Any], Any]) -> Callable[[Call, Any], Any]:
    """Turns a function of a volume and a request into a method that opens `request.volume`."""

    def adapted(call: Call, request: Any) -> Any:
        return call.client.volumes.run(request.volume, lambda volume: method(volume, request))

    return adapted
