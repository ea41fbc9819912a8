"""The values that POSIX calls take and return."""

from __future__ import annotations

import stat
from collections.abc import Mapping
from typing import Any, NamedTuple

from holdfast._closing import Closing
from holdfast._volumes.slice_leases import SliceLease
from holdfast.errors import PermissionDenied
from holdfast_kvstore.objects.access import link_destination
from holdfast_kvstore.objects.names import encode_literal, shortened
from holdfast_proto import namespace_pb2 as ns

_TYPES = {
    ns.INODE_KIND_FILE: stat.S_IFREG,
    ns.INODE_KIND_DIRECTORY: stat.S_IFDIR,
    ns.INODE_KIND_SYMLINK: stat.S_IFLNK,
}
_DIRECTORY_BYTES = 4096


class FileStat(NamedTuple):
    """What `stat` says of a file. Times are nanoseconds since the Unix epoch."""

    path: str
    """The path. That of a directory ends with "/"."""
    inode: int
    """The inode number, which is never reused within a volume. The root's is 1."""
    mode: int
    """The permission bits and the bits of the file's type."""
    links: int
    uid: int
    gid: int
    size: int
    device: int
    atime_ns: int
    mtime_ns: int
    ctime_ns: int
    etag: str
    """Together with `inode`, it identifies the content."""
    target: str
    xattrs: Mapping[str, bytes]
    hole_bytes: int = 0
    """How much of `size` is not stored."""
    is_implicit: bool = False
    """Whether this is a directory that disappears when its last object is deleted."""
    previous_etag: str = ""
    """In the result of an update, the ETag before it. Empty if another update has followed."""
    link_limits: tuple[tuple[str, ...], ...] = ()
    """For a link made or moved by a key with prefixes: that key's read and write prefixes."""
    content_bytes: int = 0
    """For a directory: the size of the content that S3 has put into its key."""

    @property
    def is_dir(self) -> bool:
        """Whether it is a directory."""
        return stat.S_ISDIR(self.mode)

    def checked_target(self, root: str) -> str:
        """Returns the target of a link from `Posix.stat`, if it is safe for a kernel to follow.
        `root` is the directory that is mounted or copied. Raises PermissionDenied if the target
        might lead outside `link_limits`."""
        if not self.link_limits:
            return self.target
        steps = [step for step in self.target.split("/") if step not in ("", ".")]
        ups = steps.count("..")
        destination = link_destination(self.path, self.target)
        # The destination is uncertain if a ".." follows a name, which may itself be a link, or if
        # the link has hard links in other directories.
        is_plain = ".." not in steps[ups:] and self.links == 1
        is_within_root = ups <= self.path.count("/") - root.count("/")
        if destination and is_plain and is_within_root:
            # A target that consists only of ".." and "." is a directory.
            destination += "/" * (ups == len(steps))
            if all(map(destination.startswith, self.link_limits)):
                return self.target
        raise PermissionDenied(
            f"symbolic link {shortened(self.path)} may lead outside the prefixes of the access key "
            "that made or moved it: use a key with the same prefixes"
        )


def stat_of(named: ns.NamedInode) -> FileStat:
    """Converts a `NamedInode` of a response to a `FileStat`."""
    return stat_at(named.path, named.number, named.inode)


def stat_at(path: str, number: int, inode: ns.Inode, previous_etag: str = "") -> FileStat:
    """Returns the `FileStat` of the inode `number`, which was found at `path`."""
    kind, target = inode.kind, inode.target
    is_directory = kind == ns.INODE_KIND_DIRECTORY
    return FileStat(
        path,
        number,
        (inode.special or _TYPES[kind]) | inode.mode,
        2 + inode.subdirectories if is_directory else inode.links,
        inode.uid,
        inode.gid,
        _DIRECTORY_BYTES if is_directory else inode.size,
        inode.device,
        inode.atime_ns,
        inode.mtime_ns,
        inode.ctime_ns,
        inode.etag,
        target,
        dict(xattrs) if (xattrs := inode.xattrs) else {},
        inode.hole_bytes,
        inode.implicit,
        previous_etag,
        _link_limits(inode) if target else (),
        inode.content_bytes,
    )


def _link_limits(inode: ns.Inode) -> tuple[tuple[str, ...], ...]:
    limit = inode.link_limit
    return (tuple(limit.readable), tuple(limit.writable)) if inode.HasField("link_limit") else ()


class FileRef(NamedTuple):
    """An existing file or directory: where it is thought to be, and its inode number."""

    path: str
    inode: int = 0
    """The expected inode number. 0 accepts whatever is at the path."""
    by_number: bool = False
    """Whether to find a regular file by its number alone, as when its remaining names are unknown.
    A key with prefixes may not do this, and the change log still shows `path`."""


class NameRef(NamedTuple):
    """A name in a directory: its whole path, and the inode number of the directory."""

    path: str
    parent: int


class EntryRef(NamedTuple):
    """A reference to a name or an inode that stays valid when other clients move it.

    It can replace a `NameRef` or, if `inode` is set, a `FileRef`. The cluster tracks moves that
    stay below `directories[0]` and end at a path that the key may list. Below feature level 10 it
    tracks no moves, and ignores `position`.
    """

    path: str
    """The path at which the entry was last seen. For a directory's `inode`, it ends with "/"."""
    directories: tuple[int, ...]
    """The inode numbers of the innermost directories of `path`, from the top down."""
    position: int
    """A position in the change log. If a rollback or restore came after it, a deleted inode may
    exist again. A call then raises NotFound, with that event's position in `details["reset"]`."""
    inode: int = 0
    by_number: bool = False
    """As in `FileRef`."""

    @property
    def parent(self) -> int:
        """The inode of its directory, or 0 if `directories` is empty."""
        return self.directories[-1] if self.directories else 0


AnyFile = FileRef | EntryRef
AnyName = NameRef | EntryRef


def address(operation: ns.ReadOperation | ns.WriteOperation, ref: AnyFile | AnyName) -> None:
    """Makes `ref` the target of an operation. Raises InvalidArgument."""
    encode_literal(ref.path)
    operation.path = ref.path
    if isinstance(ref, NameRef):
        operation.parent = ref.parent
        return
    if ref.inode:
        operation.inode = ref.inode
    if ref.by_number:
        operation.by_number = True
    if isinstance(ref, EntryRef):
        operation.parent = 0 if ref.inode else ref.parent
        operation.lineage.position = ref.position
        operation.lineage.directories.extend(ref.directories)


def address_source(operation: ns.WriteOperation, ref: AnyFile | AnyName) -> None:
    """Makes `ref` the source of a link or a rename. Raises InvalidArgument."""
    encode_literal(ref.path)
    operation.source = ref.path
    if isinstance(ref, EntryRef):
        lineage, has_position = operation.lineage, operation.HasField("lineage")
        lineage.position = min(lineage.position, ref.position) if has_position else ref.position
        lineage.source_directories.extend(ref.directories)


class StagedData(Closing):
    """Data that is stored, and not yet part of a file. `Posix.stage` returns it.

    One update can use it. Close it afterwards, whether or not the update has succeeded.
    """

    def __init__(self, pieces: list[ns.SlicePiece], lease: SliceLease) -> None:
        self._pieces = pieces
        self._lease = lease
        self.size = sum(piece.length for piece in pieces)

    def close(self) -> None:
        """Releases the data for garbage collection, unless an update has made it part of a file."""
        self._lease.release()


class FileWrite(NamedTuple):
    """One range of an update."""

    offset: int | None
    """Where to write. None appends, at the size that the file has when the update is applied."""
    data: Any
    """A buffer, a `StagedData`, or None for a hole, which never extends the file."""
    length: int | None = None
    """The number of bytes to write; by default all of the data from `data_offset` on."""
    data_offset: int = 0
