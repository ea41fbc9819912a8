"""Resolves paths in the tree of one volume or snapshot."""

from __future__ import annotations

from typing import NamedTuple

from holdfast_kvstore.errors import IsADirectory, NotFound
from holdfast_kvstore.namespace.entries import find_entry
from holdfast_kvstore.namespace.rows import INODE, Rows
from holdfast_kvstore.objects.names import shortened
from holdfast_kvstore.reasons import Reason
from holdfast_proto import namespace_pb2 as ns

ROOT = 1
"""The inode number of the root directory."""
INODE_KEY_BYTES = 9
FILE, DIRECTORY, SYMLINK = ns.INODE_KIND_FILE, ns.INODE_KIND_DIRECTORY, ns.INODE_KIND_SYMLINK


class Node(NamedTuple):
    """An inode and the path by which it was found. A directory's path ends with "/"."""

    path: bytes
    number: int
    inode: ns.Inode

    @property
    def quoted(self) -> str:
        return shortened(self.path.decode())

    def describe(self, entry: ns.NamedInode, *, with_content: bool = False) -> None:
        """Fills in `entry` for a response. With `with_content`, the caller must still load any
        extents that are stored in separate pages."""
        entry.path = self.path.decode()
        entry.number = self.number
        inode = entry.inode
        inode.CopyFrom(self.inode)
        inode.ClearField("location")  # It may name a hard link that the caller may not see.
        if not with_content:
            inode.inline = inode.extents = b""


def size_of(inode: ns.Inode) -> int:
    """Returns the size of an inode's content."""
    return inode.content_bytes if inode.kind == DIRECTORY else inode.size


def inode_key(number: int) -> bytes:
    """Returns the key of an inode's row."""
    return INODE + number.to_bytes(8, "big")


def split(path: bytes) -> tuple[bytes, bytes]:
    """Returns the path of the parent directory, and the name within it."""
    cut = path.rfind(b"/", 0, -1) + 1
    return path[:cut], path[cut:]


def is_directory_path(path: bytes) -> bool:
    """Returns whether `path` can only name a directory."""
    return path[-1:] in (b"", b"/")


class Tree:
    """Looks up paths within one transaction.

    `top` is the path and inode number of the directory where lookups start. Every path that is
    looked up must be inside it.
    """

    def __init__(
        self, rows: Rows, volume: ns.VolumeRecord, top: tuple[bytes, int] = (b"", ROOT)
    ) -> None:
        self.rows = rows
        self.volume = volume
        self._top_path, self._top = top
        self.known_directories = {self._top_path: self._top}
        """Directories' inode numbers by path. Reset it after moving or removing a directory."""
        self.unsaved: dict[int, ns.Inode] = {}
        """Changed directory inodes, which are written once at the end of a command."""
        self.lookups = 0
        """Rows read so far, as a measure of work."""
        self.followed: set[bytes] = set()
        """The paths to which the current read has followed symbolic links."""

    def reset_directories(self) -> None:
        self.known_directories = {self._top_path: self._top}

    def inode(self, number: int) -> ns.Inode:
        """Returns an inode that an entry refers to."""
        inode = self.unsaved.get(number)
        if inode is None:
            self.lookups += 1
            value = self.rows.get(inode_key(number))
            assert value is not None, "an entry refers to an inode that exists"
            inode = ns.Inode.FromString(value)
        return inode

    def deepest_directory(self, path: bytes) -> tuple[bytes, int]:
        """Returns the path and inode number of the deepest existing directory along `path`."""
        if (number := self.known_directories.get(path)) is not None:
            return path, number
        done, number = len(self._top_path), self._top
        while done < len(path):
            end = path.index(b"/", done) + 1
            self.lookups += 1
            child = find_entry(self.rows, number, path[done:end])
            if child is None:
                break
            done, number = end, child
        self.known_directories[path[:done]] = number
        return path[:done], number

    def directory(self, path: bytes) -> int | None:
        """Returns the inode number of a directory, or None."""
        found, number = self.deepest_directory(path)
        return number if len(found) == len(path) else None

    def exact(self, path: bytes) -> Node | None:
        if path == self._top_path:
            return Node(path, self._top, self.inode(self._top))
        parent_path, name = split(path)
        parent = self.known_directories.get(parent_path) or self.directory(parent_path)
        self.lookups += 1
        number = None if parent is None else find_entry(self.rows, parent, name)
        return None if number is None else Node(path, number, self.inode(number))

    def find(self, path: bytes) -> Node:
        """Returns the file of this path, or else the directory. Raises NotFound."""
        node = self.exact(path)
        if node is None and not is_directory_path(path):
            node = self.exact(path + b"/")
        if node is None:
            name = "@".join(filter(None, (self.volume.name, self.volume.snapshot)))
            raise NotFound(f"{shortened(path.decode())} does not exist in volume {name!r}")
        return node

    def find_guarded(self, path: bytes, number: int, by_number: bool = False) -> Node:
        """Finds the node at `path`. Raises NotFound (STALE) unless its inode is `number`.

        A `number` of 0 is not checked. `by_number` ignores the path, as the file may have moved.
        """
        if not number:
            return self.find(path)
        if by_number:
            self.lookups += 1
            inode = ns.Inode.FromString(self.rows.get(inode_key(number)) or b"")
            if inode.kind == FILE and not inode.archived_at_ms:
                return Node(path, number, inode)
        else:
            for candidate in (path,) if is_directory_path(path) else (path, path + b"/"):
                if (node := self.exact(candidate)) is not None and node.number == number:
                    return node
        raise NotFound(
            f"{shortened(path.decode())} was moved, replaced or deleted", reason=Reason.STALE
        )

    def check_parent(self, path: bytes, number: int) -> None:
        """Raises NotFound (STALE) unless the parent of `path` has the inode `number`, if given."""
        if number and self.directory(split(path)[0]) != number:
            raise NotFound(
                f"the directory of {shortened(path.decode())} was moved or deleted",
                reason=Reason.STALE,
            )

    def find_file(self, path: bytes) -> Node:
        """Returns a file or symbolic link. Raises NotFound, IsADirectory."""
        node = self.find(path)
        if node.inode.kind == DIRECTORY:
            raise IsADirectory(f"{node.quoted} is a directory")
        return node
