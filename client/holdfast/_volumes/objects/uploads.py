"""Multipart uploads of objects."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Unpack

from holdfast._volumes.data.writing import Writer
from holdfast._volumes.objects.copying import CopySource, copy_from
from holdfast._volumes.objects.values import (
    ObjectInfo,
    PartInfo,
    UploadInfo,
    checked_key,
    object_of,
)
from holdfast._volumes.objects.writer import ObjectWriter, object_operation
from holdfast._volumes.operations import Attributes, checked_offset, configured
from holdfast._volumes.uploads import add_parts, on_part, on_upload, read_parts, scan_uploads
from holdfast_kvstore.objects.limits import PARTS_MAX, PATH_BYTES_MAX
from holdfast_kvstore.objects.names import encode_literal
from holdfast_proto import namespace_pb2 as ns

_Kind = ns.WriteOperation


class ObjectUploads:
    """`volume.objects.uploads`. These are the uploads of `Volume.create_upload`, for any key.

    Once an upload has ended, a call raises NotFound whose `details["reason"]` is "no_upload".
    """

    def __init__(self, writer: Writer) -> None:
        self._writer = writer
        self._namespace = writer.namespace
        self._id = writer.volume.id

    def create(self, key: str, **attributes: Unpack[Attributes]) -> UploadInfo:
        """Starts an upload. The attributes are those of the future object."""
        operation = object_operation(_Kind.CREATE_UPLOAD, self._id, key)
        result = self._namespace.write(configured(operation, attributes=attributes))
        return _upload_of(result.uploads[0])

    def scan(self, prefix: str = "") -> Iterator[UploadInfo]:
        """Yields the uploads whose keys start with `prefix`, sorted by id."""
        encode_literal(prefix, PATH_BYTES_MAX)
        return map(_upload_of, scan_uploads(self._namespace, self._id, prefix))

    def describe(
        self, key: str, upload: str, *, parts: bool = True
    ) -> tuple[UploadInfo, list[PartInfo]]:
        """Returns an upload, and unless `parts` is false, its parts by number."""
        after = 0 if parts else PARTS_MAX
        record, found = read_parts(self._namespace, self._id, checked_key(key), upload, after)
        return _upload_of(record), [_part_of(each) for each in found]

    def part_writer(
        self, key: str, upload: str, number: int, *, size: int = 0
    ) -> ObjectWriter[PartInfo]:
        """Returns a writer for a part, which replaces any of the same number. `size` is a hint."""
        operation = on_part(self._on_upload(_Kind.PUT_PART, key, upload), number)
        return ObjectWriter(self._writer, operation, _part_of, size)

    def copy_part(
        self,
        source: CopySource,
        offset: int,
        length: int,
        key: str,
        upload: str,
        number: int,
        *,
        etag: str = "",
        xattrs: Mapping[str, bytes] | None = None,
    ) -> PartInfo:
        """Copies a range of another object into a part of an upload."""
        operation = on_part(self._on_upload(_Kind.COPY_PART, key, upload, etag), number)
        operation.offset = checked_offset("offset", offset)
        operation.size = checked_offset("length", length)
        configured(operation, attributes={"xattrs": xattrs})
        return _part_of(copy_from(self._writer, operation, source))

    def complete(
        self,
        key: str,
        upload: str,
        parts: Iterable[tuple[int, str]],
        *,
        etag: str = "",
        if_absent: bool = False,
        if_match: str | None = None,
        **attributes: Unpack[Attributes],
    ) -> ObjectInfo:
        """Joins the parts, given as ascending (number, ETag), into the object atomically.

        `attributes` are applied after those of `create`. If a part is missing or has another ETag,
        this raises InvalidArgument whose `details["reason"]` is "no_part".
        """
        operation = self._on_upload(_Kind.COMPLETE_UPLOAD, key, upload, etag)
        add_parts(configured(operation, if_absent, if_match, attributes), parts)
        return object_of(self._namespace.write(operation).entry)

    def abort(self, key: str, upload: str) -> None:
        """Drops an upload and its parts."""
        self._namespace.write(self._on_upload(_Kind.ABORT_UPLOAD, key, upload))

    def _on_upload(
        self, kind: _Kind.Kind.ValueType, key: str, upload: str, etag: str = ""
    ) -> ns.WriteOperation:
        return on_upload(object_operation(kind, self._id, key, etag), upload)


def _upload_of(record: ns.UploadRecord) -> UploadInfo:
    return UploadInfo(record.path, record.id, record.created_at_ms, dict(record.attributes.xattrs))


def _part_of(entry: ns.NamedInode) -> PartInfo:
    part = entry.inode
    return PartInfo(entry.number, part.size, part.etag, part.mtime_ns, dict(part.xattrs))
