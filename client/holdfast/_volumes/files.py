"""The calls of a volume that read and change single files and directories."""

from __future__ import annotations

from contextlib import suppress
from typing import IO, Any, Literal, Unpack

from holdfast._volumes.data.compaction import compact_if_due
from holdfast._volumes.data.memory import Memory
from holdfast._volumes.data.pinned import PinnedFile
from holdfast._volumes.data.reading import Range, Reader
from holdfast._volumes.data.writing import Writer
from holdfast._volumes.namespace import Namespace
from holdfast._volumes.open_files import open_file
from holdfast._volumes.operations import (
    Attributes,
    checked_offset,
    checked_path,
    clamped_range,
    write_operation,
)
from holdfast._volumes.values import Entry, entry_of, permitted_prefixes
from holdfast.errors import InvalidArgument, NotFound, PermissionDenied, Unsupported
from holdfast_kvstore.checks import check_text
from holdfast_kvstore.objects.limits import FILE_BYTES_MAX, PATH_BYTES_MAX
from holdfast_kvstore.objects.names import encode_literal
from holdfast_kvstore.reasons import Reason
from holdfast_proto import namespace_pb2 as ns

_Kind = ns.WriteOperation


class Files:
    """The base of `Volume`, whose docstring applies to every call here."""

    def __init__(self, namespace: Namespace, record: ns.VolumeRecord) -> None:
        self._namespace = namespace
        self._record = record
        self._id = record.id
        self._reader = Reader(namespace, record)
        self._writer = Writer(namespace, record)

    def permitted_prefixes(
        self, action: Literal["read", "list", "create", "write"]
    ) -> tuple[str, ...]:
        """Returns the path prefixes under which this client's key permits `action`.

        The prefix "" stands for every path, and an empty result for no path.
        """
        return permitted_prefixes(self._record, action)

    # ------------------------------------------------------------------------ reading

    def get(self, path: str, offset: int = 0, length: int | None = None) -> bytes:
        """Returns the bytes of one version of a file. A symbolic link is followed.

        Args:
            path: The file.
            offset: The first byte to return.
            length: The most bytes to return; by default all up to the end.

        Raises:
            NotFound, IsADirectory: There is no such file.
        """
        wanted = clamped_range(FILE_BYTES_MAX, offset, length)
        with self._reader.open_range(checked_path(path), *wanted) as file:
            return self._reader.read_bytes(file, *clamped_range(file.size, offset, length))

    def read_into(self, path: str, memory: Any, offset: int = 0, length: int | None = None) -> int:
        """Reads a file straight into memory, and returns the number of bytes read.

            region = volume.allocate(volume.stat("weights.bin").size)
            volume.read_into("weights.bin", region)

        Args:
            path: The file.
            memory: A `Region`, which is filled by RDMA where that is in use, or any writable
                buffer, array or tensor, on the host or a GPU. It is filled from its start.
            offset: The first byte of the file to read.
            length: The most bytes to read; by default as many as fit.
        """
        with Memory(memory) as target:
            capacity = len(target.view)
            if target.view.readonly:
                raise InvalidArgument("the memory to read into is read-only")
            length = capacity if length is None else length
            wanted = clamped_range(FILE_BYTES_MAX, offset, length)
            with self._reader.open_range(checked_path(path), *wanted) as file:
                start, end = clamped_range(file.size, offset, length)
                if end - start > capacity:
                    raise InvalidArgument(
                        f"{end - start} bytes do not fit in memory of {capacity} bytes"
                    )
                self._reader.read([Range(file, start, end, 0)], target)
        return end - start

    def pin(self, path: str) -> PinnedFile[Entry]:
        """Opens one version of a file, which any number of threads can read. Close it after use.

        A symbolic link is followed. Raises NotFound or IsADirectory.
        """
        file = self._reader.open(checked_path(path))
        return PinnedFile(self._reader, file, entry_of(file.entry))

    def stat(self, path: str) -> Entry:
        """Returns the entry of a file, or else of the directory. A symbolic link is not followed.

        Raises NotFound.
        """
        query = ns.ReadOperation(
            kind=ns.ReadOperation.STAT, volume=self._id, path=checked_path(path)
        )
        return entry_of(self._namespace.read(query).entry)

    def exists(self, path: str) -> bool:
        """Returns whether there is a file, directory or symbolic link of this path."""
        try:
            self.stat(path)
        except NotFound as error:
            if error.reason is Reason.VOLUME_GONE:
                raise
            return False
        return True

    def open(
        self,
        path: str,
        mode: str = "rb",
        *,
        encoding: str | None = None,
        if_match: str | None = None,
        attributes: Attributes | None = None,
    ) -> IO[Any]:
        """Returns a seekable file object: a `ReadableFile`, a `WritableFile`, or a text wrapper.

            with volume.open("checkpoint.pt", "wb") as file:
                torch.save(state, file)

        A new file appears atomically when it is closed, and not at all if its `with` block raises.
        If `close()` is called while handling an exception that was raised after `open`, it does not
        replace an existing file: it keeps the data under another name, and raises. A file that
        nobody closes replaces nothing either.

        Args:
            path: The file.
            mode: "r", "w", "x", "a", "r+", "w+" or "x+", with "b" for bytes.
            encoding: The encoding in a text mode. The default is UTF-8.
            if_match: For "w": as for `put`.
            attributes: The attributes of a new file, as in the keyword arguments of `put`.
        """
        check_text("mode", mode)
        if if_match is not None and "w" not in mode:
            raise InvalidArgument("if_match applies only to a file that is opened with mode 'w'")
        put = write_operation(_Kind.PUT, self._id, path, False, if_match, attributes)
        return open_file(self._reader, self._writer, put, mode, encoding)

    # ------------------------------------------------------------------------ writing

    def put(
        self,
        path: str,
        data: Any,
        *,
        if_absent: bool = False,
        if_match: str | None = None,
        **attributes: Unpack[Attributes],
    ) -> Entry:
        """Creates or replaces a file atomically. Its directories need not exist.

        A replaced file keeps its mode, owner and extended attributes, unless they are given.

            volume.put("a/b.bin", b"bytes", metadata={"source": "crawl"})

        Args:
            path: The file.
            data: Bytes, any buffer, array or tensor on the host or a GPU, a `Region`, or a binary
                file object, which is streamed from its position to its end.
            if_absent: Only create the file.
            if_match: Only replace the file that has this ETag.
            attributes: `metadata`, `mode`, `uid`, `gid`, `mtime_ns`, `atime_ns`, `tags`, `xattrs`.

        Raises:
            AlreadyExists, ConditionFailed: `if_absent` or `if_match` does not hold.
        """
        operation = write_operation(_Kind.PUT, self._id, path, if_absent, if_match, attributes)
        return entry_of(self._writer.commit(operation, data).entry)

    def write(self, path: str, offset: int, data: Any, *, if_match: str | None = None) -> Entry:
        """Overwrites part of an existing file atomically. A gap before `offset` reads as zeros.

        `data` and `if_match` are as for `put`.
        """
        operation = write_operation(_Kind.WRITE, self._id, path, False, if_match)
        operation.offset = checked_offset("offset", offset)
        return self._changed(self._writer.commit(operation, data))

    def append(self, path: str, data: Any, *, if_match: str | None = None) -> Entry:
        """Adds to the end of an existing file atomically. Concurrent appends never overlap.

        `data` and `if_match` are as for `put`. The data ends at the size of the returned entry.
        """
        operation = write_operation(_Kind.APPEND, self._id, path, False, if_match)
        return self._changed(self._writer.commit(operation, data))

    def truncate(self, path: str, size: int, *, if_match: str | None = None) -> Entry:
        """Shortens a file, or extends it with zeros that take no space."""
        operation = write_operation(_Kind.TRUNCATE, self._id, path, False, if_match)
        operation.size = checked_offset("size", size)
        return self._changed(self._namespace.write(operation))

    def set_attributes(
        self, path: str, *, if_match: str | None = None, **attributes: Unpack[Attributes]
    ) -> Entry:
        """Changes the attributes that are given, which are as for `put`."""
        return self._apply(
            write_operation(_Kind.SET_ATTRIBUTES, self._id, path, False, if_match, attributes)
        )

    # ------------------------------------------------------------------------ names

    def mkdir(
        self, path: str, *, exist_ok: bool = False, **attributes: Unpack[Attributes]
    ) -> Entry:
        """Creates a directory and its missing parents.

        Such a directory stays when it is empty, whereas one that a put created is removed with its
        last entry. Raises AlreadyExists, unless `exist_ok` is set and the path is a directory.
        """
        return self._apply(
            write_operation(_Kind.MKDIR, self._id, path, not exist_ok, None, attributes)
        )

    def symlink(self, target: str, path: str, **attributes: Unpack[Attributes]) -> Entry:
        """Creates a symbolic link at `path`. A relative `target` starts at the link's directory."""
        operation = write_operation(_Kind.SYMLINK, self._id, path, False, None, attributes)
        check_text("target", target)
        encode_literal(target, PATH_BYTES_MAX)
        operation.source = target
        return self._apply(operation)

    def link(self, source: str, path: str) -> Entry:
        """Creates `path` as a hard link to the file `source`."""
        operation = write_operation(_Kind.LINK, self._id, path)
        operation.source = checked_path(source)
        return self._apply(operation)

    def rename(self, source: str, path: str, *, if_absent: bool = False) -> Entry:
        """Moves a file or a whole tree to `path`, atomically and in constant time.

        A file replaces a file, and a directory replaces an empty directory.

        Raises:
            NotFound: There is no `source`.
            AlreadyExists: `path` exists, and `if_absent` is set.
            IsADirectory, NotADirectory, NotEmpty: What is at `path` cannot be replaced.
        """
        operation = write_operation(_Kind.RENAME, self._id, path, if_absent)
        operation.source = checked_path(source)
        return self._apply(operation)

    def copy(
        self,
        source: str,
        path: str,
        *,
        source_volume: Files | None = None,
        if_absent: bool = False,
        if_match: str | None = None,
        **attributes: Unpack[Attributes],
    ) -> Entry:
        """Copies one file to `path`, atomically and without moving its data.

        Args:
            source: The file or symbolic link to copy.
            path: The copy.
            source_volume: The volume or snapshot of `source`; by default this one. It must belong
                to the same tenant. If its redundancy differs, the data is read and written again.
            if_absent, if_match: As for `put`.
            attributes: As for `put`. By default the metadata is the source's, and so are the mode
                and owner unless the copy replaces a file.
        """
        operation = write_operation(_Kind.COPY, self._id, path, if_absent, if_match, attributes)
        origin = source_volume or self
        if origin._namespace.session.cluster_id != self._namespace.session.cluster_id:
            raise InvalidArgument("source_volume belongs to another cluster: get and put the file")
        operation.source, operation.source_volume = checked_path(source), origin._id
        try:
            return self._apply(operation)
        except Unsupported:
            self._namespace.router.check_copy(origin._writer.volume, self._writer.volume)
            with origin.open(source) as file:
                old: Entry = file.entry  # type: ignore[attr-defined]
                kept = Attributes(metadata=old.metadata, mode=old.mode, uid=old.uid, gid=old.gid)
                with suppress(PermissionDenied):
                    kept = Attributes(metadata=old.metadata) if self.exists(path) else kept
                put = write_operation(_Kind.PUT, self._id, path, if_absent, if_match, kept)
                if operation.attributes.set_metadata:
                    put.attributes.metadata.clear()
                put.attributes.MergeFrom(operation.attributes)
                return entry_of(self._writer.commit(put, file).entry)

    def delete(
        self,
        path: str,
        *,
        recursive: bool = False,
        if_match: str | None = None,
        missing_ok: bool = False,
    ) -> None:
        """Deletes a file or an empty directory.

        Args:
            path: What to delete.
            recursive: Delete a directory with all that it holds, atomically and in constant time.
                With versioning, `Volume.undelete` brings it back.
            if_match: Only delete the file that has this ETag.
            missing_ok: Do not raise NotFound.

        Raises:
            NotFound, NotEmpty, ConditionFailed: Nothing was deleted.
        """
        operation = write_operation(_Kind.DELETE, self._id, path, False, if_match)
        operation.recursive = bool(recursive)
        try:
            self._namespace.write(operation)
        except NotFound as error:
            if not missing_ok or error.reason is Reason.VOLUME_GONE:
                raise

    def _apply(self, operation: ns.WriteOperation) -> Entry:
        return entry_of(self._namespace.write(operation).entry)

    def _changed(self, result: ns.OperationResult) -> Entry:
        compact_if_due(self._reader, self._writer, result)
        return entry_of(result.entry)
