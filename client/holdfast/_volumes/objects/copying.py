"""Copies from one version of an object, without moving its data where that is possible."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Protocol

from holdfast._volumes.data.pinned import PinnedFile
from holdfast._volumes.data.writing import STREAM_BUFFER_BYTES, Stream, Writer
from holdfast._volumes.objects.values import ObjectInfo, checked_key, version_number
from holdfast.errors import ConditionFailed, InvalidArgument, Unsupported
from holdfast_kvstore.objects.names import shortened
from holdfast_kvstore.reasons import Reason
from holdfast_proto import namespace_pb2 as ns

_REWRITES = {
    ns.WriteOperation.COPY: ns.WriteOperation.PUT,
    ns.WriteOperation.COPY_PART: ns.WriteOperation.PUT_PART,
}


class _Objects(Protocol):
    _writer: Writer

    def open(self, key: str, version: str | None = None) -> PinnedFile[ObjectInfo]: ...


@dataclass(frozen=True, slots=True)
class CopySource:
    """The object version that a copy reads."""

    objects: _Objects
    """The `objects` of a volume or snapshot of the same tenant."""
    key: str
    version: str | None = None
    etag: str = ""
    """If given, the copy fails with ConditionFailed unless the source still has this ETag."""


def copy_from(writer: Writer, operation: ns.WriteOperation, source: CopySource) -> ns.NamedInode:
    """Applies a copy. Inline data, and data of another redundancy, is read and written again."""
    origin = source.objects._writer
    if origin.namespace.session.cluster_id != writer.namespace.session.cluster_id:
        raise InvalidArgument("the source belongs to another cluster: read and put the object")
    put = ns.WriteOperation()
    put.CopyFrom(operation)
    put.kind, put.offset, put.size = _REWRITES[operation.kind], 0, 0
    operation.source, operation.source_volume = checked_key(source.key), origin.volume.id
    operation.source_etag = source.etag
    if (version := version_number(source.version)) is not None:
        operation.version = version
    try:
        return writer.namespace.write(operation).entry
    except Unsupported:
        writer.namespace.router.check_copy(origin.volume, writer.volume)
    with Stream(writer, put) as stream:
        with source.objects.open(source.key, source.version) as file:
            if source.etag not in ("", file.info.etag):
                message = f"the source {shortened(source.key)} has changed"
                raise ConditionFailed(message, reason=Reason.SOURCE_CHANGED, etag=file.info.etag)
            is_part = operation.kind == ns.WriteOperation.COPY_PART
            end = operation.offset + operation.size if is_part else file.info.size
            if end > file.info.size:
                raise InvalidArgument(f"the range ends beyond the source's {file.info.size} bytes")
            for at in range(operation.offset, end, STREAM_BUFFER_BYTES):
                stream.write(file.read(at, min(STREAM_BUFFER_BYTES, end - at)))
        return stream.commit().entry
