"""The rows of a subtree that a mount has fetched or changed."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field

from holdfast_kvstore.namespace.entries import PART_BYTES
from holdfast_kvstore.namespace.rows import ENTRY, INODE
from holdfast_kvstore.namespace.tree import DIRECTORY
from holdfast_proto import namespace_pb2 as ns

_ENTRY, _INODE = ENTRY[0], INODE[0]
_NAME_BYTES, _INODE_BYTES, _DIRECTORY_BYTES = 130, 110, 500
"""The approximate memory overhead of one cached name, inode and directory."""


@dataclass(slots=True, eq=False)
class Directory:
    """What is known of a directory's entries."""

    number: int
    is_complete: bool
    """Whether `names` has all entries, so that any other name is known to be absent."""
    names: dict[bytes, int] = field(default_factory=dict)
    """The inode of each name, or 0 if the name is absent. A subdirectory's name ends with "/"."""
    parent: Directory | None = None
    name: bytes = b""
    misses: int = 0

    def path(self) -> bytes:
        """Returns the directory's path relative to the top of the subtree."""
        names, directory = [], self
        while directory.parent is not None:
            names.append(directory.name)
            directory = directory.parent
        return b"".join(reversed(names))


class MissError(Exception):
    """Raised when the cache lacks the entry `name` of `directory`. An empty `name` means that the
    directory's whole listing is needed. If `directory` is None, the top directory of the subtree is
    not cached yet."""

    def __init__(self, directory: Directory | None, name: bytes = b"") -> None:
        super().__init__(name)
        self.directory, self.name = directory, name


class UncachedError(Exception):
    """Only the cluster can serve the call."""


class CachedRows:
    """Implements `WritableRows` in memory, so that the metadata nodes' handlers can run on the
    cache. Reading a row that is not cached raises MissError.

    Every inode that a cached entry refers to is cached too. Rows hold no file content.
    """

    depth = 1

    def __init__(self) -> None:
        self.inodes: dict[int, bytes] = {}
        self.directories: dict[int, Directory] = {}
        self.outdated: set[int] = set()
        """The inodes whose rows may be wrong, such as hard links with a name elsewhere."""
        self.refuses_outdated = False
        self.nbytes = 0
        """The approximate memory usage of all rows."""

    def get(self, key: bytes) -> bytes | None:
        number = int.from_bytes(key[1:9])
        if key[0] == _INODE:
            if self.refuses_outdated and number in self.outdated:
                raise UncachedError
            return self.inodes[number]
        if key[0] != _ENTRY:  # The rows of long names are not cached.
            raise UncachedError
        directory = self.directories[number]
        found = directory.names.get(name := key[9:])
        if found is None and not directory.is_complete:
            raise MissError(directory, name)
        return found.to_bytes(8) if found else None

    def scan(self, prefix: bytes, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        """See `Rows`. `prefix` must be that of a directory's entries."""
        directory = self.directories[int.from_bytes(prefix[1:])]
        if not directory.is_complete:
            raise MissError(directory)
        if any(len(name) > PART_BYTES for name in directory.names):
            raise UncachedError
        found = sorted(directory.names.items())
        return ((name, number.to_bytes(8)) for name, number in found if name >= start)

    def put(self, key: bytes, value: bytes) -> None:
        number = int.from_bytes(key[1:9])
        if key[0] == _INODE:
            self._set_inode(number, value)
        else:
            self.set_name(self.directories[number], key[9:], int.from_bytes(value))

    def put_inode(self, key: bytes, inode: ns.Inode, *, is_new: bool = False) -> None:
        self.add_inode(int.from_bytes(key[1:]), inode)

    def delete(self, key: bytes) -> None:
        number = int.from_bytes(key[1:9])
        if key[0] != _INODE:
            self.set_name(self.directories[number], key[9:], 0)
        # Keep an outdated inode. Its link count may be wrong, so another name may still use it.
        elif number not in self.outdated:
            self.nbytes -= _INODE_BYTES + len(self.inodes.pop(number))
            self.nbytes -= _DIRECTORY_BYTES * bool(self.directories.pop(number, None))

    def add_inode(self, number: int, inode: ns.Inode) -> None:
        self._set_inode(number, inode.SerializeToString())
        if inode.kind == DIRECTORY and number not in self.directories:
            self.directories[number] = Directory(number, is_complete=not inode.size)
            self.nbytes += _DIRECTORY_BYTES

    def set_name(self, directory: Directory, name: bytes, number: int) -> None:
        """Sets the inode of a name. The number 0 records that the name is absent."""
        count = len(directory.names)
        if number or not directory.is_complete:
            directory.names[name] = number
        else:
            directory.names.pop(name, None)
        self.nbytes += (len(directory.names) - count) * (_NAME_BYTES + len(name))
        if (subdirectory := self.directories.get(number)) is not None:
            subdirectory.parent, subdirectory.name = directory, name

    def _set_inode(self, number: int, row: bytes) -> None:
        old = self.inodes.get(number)
        self.nbytes += len(row) + (_INODE_BYTES if old is None else -len(old))
        self.inodes[number] = row
