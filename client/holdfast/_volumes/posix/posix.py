"""The calls that a mounted file system makes."""

from __future__ import annotations

import secrets
from collections.abc import Sequence
from typing import Any, Unpack

from holdfast._volumes.data.compaction import compact_if_due
from holdfast._volumes.data.memory import Memory
from holdfast._volumes.data.pinned import PinnedFile
from holdfast._volumes.data.reading import Layout, Reader
from holdfast._volumes.data.writing import Writer
from holdfast._volumes.operations import Attributes, checked_offset, configured, only
from holdfast._volumes.posix.locks import LockSession
from holdfast._volumes.posix.values import (
    AnyFile,
    AnyName,
    EntryRef,
    FileRef,
    FileStat,
    FileWrite,
    StagedData,
    address,
    address_source,
    stat_of,
)
from holdfast._volumes.slice_leases import now_s
from holdfast.errors import InvalidArgument, NotFound
from holdfast_kvstore.objects.limits import INLINE_BYTES_MAX, RETURNED_EXTENTS_MAX, TARGET_BYTES_MAX
from holdfast_kvstore.objects.names import encode_literal
from holdfast_proto import namespace_pb2 as ns

_Kind = ns.WriteOperation


class Posix:
    """`volume.posix`: a volume's files with the semantics of POSIX. Thread-safe.

    Each call names a path of up to 5,120 bytes, which access checks and the change log need. It
    also names the expected inode of the file, or of its parent directory. With an `EntryRef`, the
    cluster finds that inode even if it has moved. If the inode is gone, or a `FileRef` or `NameRef`
    is outdated, the call raises NotFound with `details["stale"]`. Other errors are those of
    `Volume`.

    No call follows a symbolic link, creates parents, or removes a parent that became empty.
    """

    def __init__(self, reader: Reader, writer: Writer) -> None:
        self._reader = reader
        self._writer = writer
        self._namespace = writer.namespace
        self._id = writer.volume.id
        self.origin = secrets.randbits(63) + 1
        """A random id that marks this instance's changes in the change log."""

    # ------------------------------------------------------------------------ reading

    def stat(self, file: AnyFile | AnyName) -> FileStat:
        """Returns the state of the file at a path, or else of the directory with that name."""
        return stat_of(self._namespace.read(self._query(ns.ReadOperation.STAT, file)).entry)

    def open(self, file: AnyFile | AnyName) -> PinnedFile[FileStat]:
        """As `stat`, but also opens the current content for reading. The caller must close it."""
        return self._pinned(
            only(self._reader.open_each([self._query(ns.ReadOperation.OPEN, file)]))
        )

    def list_page(
        self, directory: AnyFile, cursor: bytes = b""
    ) -> tuple[list[FileStat], bytes | None]:
        """Returns entries of a directory, whose path ends with "/" unless it is the root's.

        The second value is the `cursor` of the next page, or None after the last.
        """
        query = self._query(ns.ReadOperation.LIST, directory)
        query.cursor = cursor
        result = self._namespace.read(query)
        following = result.cursor if result.HasField("cursor") else None
        return [stat_of(entry) for entry in result.entries], following

    def _query(
        self, kind: ns.ReadOperation.Kind.ValueType, file: AnyFile | AnyName
    ) -> ns.ReadOperation:
        address(query := ns.ReadOperation(kind=kind, volume=self._id), file)
        return query

    def _pinned(self, layout: Layout) -> PinnedFile[FileStat]:
        return PinnedFile(self._reader, layout, stat_of(layout.entry))

    # ------------------------------------------------------------------------ names

    def create(
        self, name: AnyName, *, special: int = 0, device: int = 0, **attributes: Unpack[Attributes]
    ) -> PinnedFile[FileStat]:
        """Creates an empty file, and opens it. Raises AlreadyExists.

        `special` is `stat.S_IFIFO`, `S_IFSOCK`, `S_IFCHR` or `S_IFBLK` for such a file.
        """
        operation = self._operation(_Kind.CREATE, name, attributes)
        operation.special, operation.device = special, device
        return PinnedFile(self._reader, Layout(ns.NamedInode(), [], None), self._apply(operation))

    def mkdir(self, name: AnyName, **attributes: Unpack[Attributes]) -> FileStat:
        """Creates a directory. Its path has no final "/". Raises AlreadyExists."""
        operation = self._operation(_Kind.MKDIR, name, attributes)
        operation.if_absent = True
        return self._apply(operation)

    def symlink(self, target: str, name: AnyName, **attributes: Unpack[Attributes]) -> FileStat:
        """Creates a symbolic link. Raises AlreadyExists."""
        encode_literal(target, TARGET_BYTES_MAX)
        operation = self._operation(_Kind.SYMLINK, name, attributes)
        operation.source = target
        return self._apply(operation)

    def link(self, file: AnyFile, name: AnyName) -> FileStat:
        """Gives a file another name. Raises AlreadyExists."""
        operation = self._operation(_Kind.LINK, name)
        address_source(operation, file)
        operation.inode = file.inode
        return self._apply(operation)

    def remove(self, name: AnyName, inode: int = 0) -> FileStat:
        """Removes a file's name, or an empty directory if the path ends with "/".

        Returns what was removed. The `links` of a file are its remaining names.
        """
        operation = self._operation(_Kind.DELETE, name)
        operation.inode = inode
        return self._apply(operation)

    def rename(
        self, source: AnyName, name: AnyName, *, inode: int = 0, if_absent: bool = False
    ) -> FileStat:
        """As `Volume.rename`. `inode` is the one that `source` must have."""
        operation = self._operation(_Kind.RENAME, name)
        address_source(operation, source)
        operation.source_parent = source.parent
        operation.inode, operation.if_absent = inode, if_absent
        return self._apply(operation)

    def _operation(
        self,
        kind: _Kind.Kind.ValueType,
        target: AnyFile | AnyName,
        attributes: Attributes | None = None,
    ) -> ns.WriteOperation:
        operation = _Kind(kind=kind, volume=self._id, origin=self.origin)
        address(operation, target)
        return configured(operation, attributes=attributes)

    def _apply(self, operation: ns.WriteOperation) -> FileStat:
        return stat_of(self._namespace.write(operation).entry)

    # ------------------------------------------------------------------------ changing

    def set_attributes(
        self,
        file: AnyFile,
        *,
        xattrs_exist: bool | None = None,
        ctime_ns: int = 0,
        **attributes: Unpack[Attributes],
    ) -> FileStat:
        """Changes the attributes that are given.

        If `xattrs_exist` is false, the named `xattrs` must be new, or this raises AlreadyExists.
        If it is true they must exist, or it raises NotFound with the `reason` "no_xattr".
        `ctime_ns` is as for `update`.
        """
        operation = self._operation(_Kind.SET_ATTRIBUTES, file, attributes)
        operation.ctime_ns = ctime_ns
        if xattrs_exist is not None:
            operation.attributes.xattrs_must_exist = xattrs_exist
            operation.attributes.xattrs_must_be_new = not xattrs_exist
        return self._apply(operation)

    def stage(self, path: str, data: Any) -> StagedData:
        """Stores data for a later `update`. `path` can be any path that the key may write."""
        operation = self._operation(_Kind.UPDATE, FileRef(path))
        lease = self._writer.stage(operation, data)
        return StagedData(list(operation.pieces), lease)

    def update(
        self,
        file: AnyFile,
        writes: Sequence[FileWrite] = (),
        *,
        kept_bytes: int | None = None,
        size: int | None = None,
        size_min: int = 0,
        session: LockSession | None = None,
        if_match: str | None = None,
        ranges_id: bytes = b"",
        ctime_ns: int = 0,
        **attributes: Unpack[Attributes],
    ) -> PinnedFile[FileStat]:
        """Changes a file atomically and durably, and opens the result. The caller must close it.

        Args:
            file: A regular file.
            writes: Up to 4,096 ranges, applied in order.
            kept_bytes: First drops what lies beyond this offset.
            size: Afterwards cuts or extends the file to this size.
            size_min: Afterwards extends a smaller file to this size.
            session: Refuses the update if this session has lost its locks.
            if_match: Raises ConditionFailed unless the file has this ETag.
            ranges_id: Lets another ETag pass if the written ranges, in ascending order, still have
                this `PinnedFile.ranges_id`, and end within the file or `size_min`. It is ignored
                below feature level 11, and may be for a write within the first KiB.
            ctime_ns: When the change was made, if that was before this call. By default, and below
                feature level 10, the file gets the cluster's time.
            attributes: Are set last. By default, `mtime_ns` is the cluster's time.

        Raises:
            NotFound: If `details["applied"]` is set, the update succeeded, but the file was moved
                before it could be opened.
        """
        operation = configured(self._operation(_Kind.UPDATE, file, attributes), if_match=if_match)
        if kept_bytes is not None:
            operation.kept_bytes = checked_offset("kept_bytes", kept_bytes)
        if size is not None:
            operation.new_size = checked_offset("size", size)
        operation.size_min = checked_offset("size_min", size_min)
        operation.ctime_ns, operation.layout_digest = ctime_ns, ranges_id
        return self._update(operation, writes, session)

    def _update(
        self, operation: ns.WriteOperation, writes: Sequence[FileWrite], session: LockSession | None
    ) -> PinnedFile[FileStat]:
        if session is not None:
            operation.session = session._fence(operation.inode)
        data, began_s = add_writes(operation, writes), now_s()
        result = self._writer.commit(operation, data) if data else self._namespace.write(operation)
        if result.extent_count > RETURNED_EXTENTS_MAX:
            compact_if_due(self._reader, self._writer, result)
            try:
                updated = Posix.open(self, target_of(operation))
            except NotFound as error:
                raise NotFound(error.message, **error.details, applied="true") from None
        else:
            updated = self._pinned(self._reader.layout_of(result.entry, began_s))
            compact_if_due(self._reader, self._writer, result)
        if updated.info.etag == result.entry.inode.etag:
            updated.info = updated.info._replace(previous_etag=result.previous_etag)
        return updated

    # ------------------------------------------------------------------------ locks

    def lock_session(self, path: str = "", lease_s: float = 15.0) -> LockSession:
        """Starts a session for locks. `path` can be any path that the key may read."""
        encode_literal(path)
        return LockSession(self._write_lock, self._id, path, lease_s)

    def _write_lock(self, operation: ns.WriteOperation) -> ns.OperationResult:
        return self._namespace.write(operation)


def target_of(operation: ns.WriteOperation) -> AnyFile:
    """Returns the file that a change of an inode is addressed to."""
    path, inode, lineage = operation.path, operation.inode, operation.lineage
    if not operation.HasField("lineage"):
        return FileRef(path, inode, operation.by_number)
    return EntryRef(path, tuple(lineage.directories), lineage.position, inode, operation.by_number)


def add_writes(operation: ns.WriteOperation, writes: Sequence[FileWrite]) -> bytearray:
    """Adds the writes' ranges and staged data to `operation`. Returns the data not yet stored."""
    starts: dict[StagedData, int] = {}
    staged_bytes, data = 0, bytearray()
    for write in writes:
        if isinstance(write.data, StagedData) and write.data not in starts:
            starts[write.data] = staged_bytes
            staged_bytes += write.data.size
            operation.pieces.extend(write.data._pieces)
    for offset, source, length, skipped in writes:
        written = operation.ranges.add(offset=checked_offset("offset", offset or 0))
        written.at_end = offset is None
        if source is None:
            written.is_hole, written.length = True, checked_offset("length", length or 0)
        elif isinstance(source, StagedData):
            written.length = _length(source.size, length, skipped)
            written.data_offset = starts[source] + skipped
        else:
            with Memory(source) as memory:
                written.length = _length(len(memory.view), length, skipped)
                written.data_offset = staged_bytes + len(data)
                data += memory.view[skipped : skipped + written.length]
    only = writes[0].offset if len(writes) == 1 and data else None
    if only is not None and only + len(data) <= INLINE_BYTES_MAX:
        operation.offset, operation.inline = only, bytes(data)
        del operation.ranges[:], data[:]
    return data


def _length(size: int, length: int | None, skipped: int) -> int:
    length = size - skipped if length is None else length
    if min(length, skipped) < 0 or skipped + length > size:
        raise InvalidArgument(f"a write's range lies outside its data of {size} bytes")
    return length
