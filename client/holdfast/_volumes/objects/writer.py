"""Streams the data of an object or a part, whose checksums are known only at its end."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Generic, TypeVar, Unpack

from holdfast._closing import Closing
from holdfast._volumes.data.writing import Stream, Writer
from holdfast._volumes.objects.values import checked_key
from holdfast._volumes.operations import Attributes, checked_offset, configured
from holdfast_kvstore.checks import check_text
from holdfast_proto import namespace_pb2 as ns

Stored = TypeVar("Stored")


class ObjectWriter(Closing, Generic[Stored]):
    """Streams the data of one object or part, which exists only after `commit`. Not thread-safe.

    with volume.objects.writer("model.bin") as writer:
        writer.write(data)
        info = writer.commit(etag=md5.hexdigest())
    """

    def __init__(
        self,
        writer: Writer,
        operation: ns.WriteOperation,
        convert: Callable[[ns.NamedInode], Stored],
        size: int = 0,
    ) -> None:
        self._operation = operation
        self._convert = convert
        self._stream = Stream(writer, operation, checked_offset("size", size))

    def reserve(self) -> None:
        """Checks access and the quota before any data is written, if `size` is 8 MiB or more."""
        self._stream.reserve()

    def write(self, data: Any) -> int:
        """Adds data, in bounded memory. `bytes` of exactly 8 MiB are sent without a copy."""
        return self._stream.write(data)

    def commit(self, *, etag: str = "", **attributes: Unpack[Attributes]) -> Stored:
        """Commits the data if the conditions are met. A part stores no attribute but `xattrs`."""
        check_text("etag", etag)
        configured(self._operation, attributes=attributes).etag = etag
        return self._convert(self._stream.commit().entry)

    def close(self) -> None:
        """Abandons the uncommitted data, which is then garbage-collected."""
        self._stream.close()


def object_operation(
    kind: ns.WriteOperation.Kind.ValueType, volume: int, key: str, etag: str = ""
) -> ns.WriteOperation:
    """Returns an operation on an object. Raises InvalidArgument."""
    check_text("etag", etag)
    return ns.WriteOperation(
        kind=kind, volume=volume, path=checked_key(key), as_object=True, etag=etag
    )
