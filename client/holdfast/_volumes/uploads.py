"""Multipart uploads."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from holdfast._volumes.data.writing import Writer
from holdfast._volumes.namespace import Namespace
from holdfast._volumes.operations import checked_path, write_operation
from holdfast._volumes.values import Entry, Part, entry_of
from holdfast.errors import InvalidArgument
from holdfast_kvstore.checks import check_integer, check_lookup_name
from holdfast_kvstore.objects.limits import PARTS_MAX
from holdfast_proto import namespace_pb2 as ns


class Upload:
    """A multipart upload. Its parts may come in any order, from any thread or process.

        upload = volume.create_upload("model.bin")
        upload.put_part(2, second)
        upload.put_part(1, first)
        upload.complete()

    Another process joins with `volume.upload(path, upload_id)`. An upload that is neither completed
    nor aborted is dropped after seven days. Every call raises NotFound once the upload has ended.
    """

    def __init__(self, writer: Writer, path: str, upload_id: str, created_at_ms: int = 0) -> None:
        check_lookup_name("upload id", upload_id)
        self._writer = writer
        self.path = checked_path(path)
        self.id = upload_id
        self.created_at_ms = created_at_ms
        """When the upload was created, or 0 if this object came from `Volume.upload`."""

    def put_part(self, number: int, data: Any) -> Part:
        """Stores a part durably, replacing any of the same number.

        Args:
            number: From 1 to 10,000. The numbers need not be consecutive.
            data: As for `Volume.put`, of any size.
        """
        operation = on_part(self._operation(ns.WriteOperation.PUT_PART), number)
        return _part(self._writer.commit(operation, data).entry)

    def parts(self) -> list[Part]:
        """Returns the stored parts, sorted by number."""
        _, parts = read_parts(self._writer.namespace, self._writer.volume.id, self.path, self.id)
        return [_part(entry) for entry in parts]

    def complete(
        self,
        parts: Iterable[Part | int] | None = None,
        *,
        if_absent: bool = False,
        if_match: str | None = None,
    ) -> Entry:
        """Joins parts into the file atomically, without moving data.

        Args:
            parts: The parts or their numbers, ascending; by default all that are stored.
            if_absent, if_match: As for `Volume.put`. The upload stays if a condition fails.

        Raises:
            InvalidArgument: A part is missing, out of order, or was replaced since.
        """
        operation = self._operation(ns.WriteOperation.COMPLETE_UPLOAD, if_absent, if_match)
        if parts is not None:
            named = ((p.number, p.etag) if isinstance(p, Part) else (p, "") for p in parts)
            add_parts(operation, named)
        return entry_of(self._writer.namespace.write(operation).entry)

    def abort(self) -> None:
        """Drops the upload and its parts."""
        self._writer.namespace.write(self._operation(ns.WriteOperation.ABORT_UPLOAD))

    def _operation(
        self,
        kind: ns.WriteOperation.Kind.ValueType,
        if_absent: bool = False,
        if_match: str | None = None,
    ) -> ns.WriteOperation:
        operation = write_operation(kind, self._writer.volume.id, self.path, if_absent, if_match)
        return on_upload(operation, self.id)

    def __repr__(self) -> str:
        return f"<Upload {self.id} of {self.path!r}>"


def _part(entry: ns.NamedInode) -> Part:
    return Part(entry.number, entry.inode.size, entry.inode.etag)


def on_upload(operation: ns.WriteOperation, upload: str) -> ns.WriteOperation:
    """Sets the upload id of `operation`, and returns the operation. Raises InvalidArgument."""
    check_lookup_name("upload id", upload)
    operation.upload = upload
    return operation


def on_part(operation: ns.WriteOperation, number: int) -> ns.WriteOperation:
    """Sets the part number of `operation`, and returns the operation. Raises InvalidArgument."""
    check_integer("the part number", number, 1, PARTS_MAX)
    operation.part = number
    return operation


def add_parts(operation: ns.WriteOperation, parts: Iterable[tuple[int, str]]) -> None:
    """Adds the (number, ETag) of each part to a completion. Raises InvalidArgument."""
    for number, etag in parts:
        check_integer("a part number", number, 1, PARTS_MAX)
        check_lookup_name("a part's ETag", etag)
        operation.parts.add(number=number, etag=etag)
        if len(operation.parts) > PARTS_MAX:
            raise InvalidArgument(f"an upload has at most {PARTS_MAX} parts")
    if not operation.parts:
        raise InvalidArgument("the list of parts is empty: leave it out to use all of them")


def read_parts(
    namespace: Namespace, volume: int, path: str, upload: str, after: int = 0
) -> tuple[ns.UploadRecord, list[ns.NamedInode]]:
    """Returns an upload, and its parts with numbers above `after`."""
    check_lookup_name("upload id", upload)
    kind = ns.ReadOperation.PARTS
    query = ns.ReadOperation(kind=kind, volume=volume, path=path, upload=upload, position=after)
    parts: list[ns.NamedInode] = []
    while True:
        result = namespace.read(query)
        parts += result.entries
        if not result.more:
            return result.uploads[0], parts
        query.position = result.position


def scan_uploads(namespace: Namespace, volume: int, prefix: str) -> Iterator[ns.UploadRecord]:
    """Yields the unfinished uploads whose paths start with `prefix`, by id."""
    query = ns.ReadOperation(kind=ns.ReadOperation.UPLOADS, volume=volume, path=prefix)
    return (upload for page in namespace.pages(query) for upload in page.uploads)
