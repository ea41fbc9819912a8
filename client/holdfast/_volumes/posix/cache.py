"""A mount's cache of names, inodes and contents, valid while it holds a subtree lease."""

from __future__ import annotations

from collections.abc import Iterable

from holdfast._volumes.posix.cached_rows import CachedRows, Directory, MissError, UncachedError
from holdfast._volumes.posix.values import (
    AnyFile,
    AnyName,
    EntryRef,
    FileRef,
    FileStat,
    NameRef,
    stat_at,
)
from holdfast_kvstore.namespace.entries import scan_entries
from holdfast_kvstore.namespace.tree import DIRECTORY, SYMLINK, Node, Tree, split
from holdfast_kvstore.runtime.lru import LruCache
from holdfast_proto import namespace_pb2 as ns

LISTED_MAX = 20_000
"""A directory with more entries than this is never cached whole."""
_CONTENT_ENTRY_BYTES = 1024
_CHANGE_BYTES = 200


class Cache:
    """The cache of one subtree. Rows and file contents may each take about `bytes_max`.

    It is not thread-safe. A read from the cluster never replaces a cached row, because the row may
    include uncommitted changes.
    """

    def __init__(
        self, volume: ns.VolumeRecord, prefix: str, bytes_max: int, made_at: int = 0
    ) -> None:
        self.made_at = made_at
        """The logical time (see `SubtreeLeaseHolder.tick`) at which this cache was created."""
        self.volume, self.prefix, self.bytes_max = volume, prefix, bytes_max
        self.rows = CachedRows()
        self.contents: LruCache[int, ns.NamedInode] = LruCache(bytes_max)
        """Each file's layout or bytes, by inode. An item is valid while its ETag is current."""
        self.changed_at: dict[int, int] = {}
        """The logical time of this mount's last change to each inode."""
        self.steps: dict[int, int] = {}
        """The position in the journal (the step) of the last deferred change to each inode."""
        self.plain_links: set[int] = set()
        """The inodes of symbolic links that are known to have no `link_limit` (prefix limit)."""
        self._tree: Tree | None = None

    @property
    def is_full(self) -> bool:
        """Whether the cache has outgrown its limit, and should be replaced by an empty one."""
        return self.rows.nbytes + _CHANGE_BYTES * len(self.changed_at) > self.bytes_max

    def emptied(self, tick: int) -> Cache:
        return Cache(self.volume, self.prefix, self.bytes_max, tick)

    # ------------------------------------------------------------------------ finding

    @property
    def tree(self) -> Tree:
        """The cached tree. Raises MissError until the top directory of the subtree is cached."""
        if self._tree is None:
            raise MissError(None)
        return self._tree

    def find(self, file: AnyFile | AnyName) -> Node:
        """Looks up a file by the cluster's rules. Raises MissError or UncachedError."""
        path, tree = file.path.encode(), self.tree
        if isinstance(file, FileRef) or (isinstance(file, EntryRef) and file.inode):
            return tree.find_guarded(path, file.inode)
        if file.path == self.prefix:
            raise UncachedError
        tree.check_parent(path, file.parent)
        return tree.find(path)

    def is_trusted(self, node: Node) -> bool:
        """Returns whether the cached inode is current and complete enough to answer a stat."""
        is_plain = node.inode.kind != SYMLINK or node.number in self.plain_links
        return is_plain and node.number not in self.rows.outdated

    def lacks(self, number: int, name: str) -> bool:
        """Returns whether a directory is known to have neither a file nor a directory `name`."""
        if (directory := self.rows.directories.get(number)) is None:
            return False
        unknown, names, raw = 0 if directory.is_complete else None, directory.names, name.encode()
        return names.get(raw, unknown) == names.get(raw + b"/", unknown) == 0

    def listing(self, directory: AnyFile, cursor: bytes) -> list[FileStat]:
        """Returns the entries of a directory whose paths sort after `cursor`."""
        path, number, inode = self.find(directory)
        is_large = inode.size > LISTED_MAX
        if inode.kind != DIRECTORY or path != directory.path.encode() or is_large:
            raise UncachedError
        return [
            stat_at((path + name).decode(), child, self.tree.inode(child))
            for name, child in scan_entries(self.rows, number, b"")
            if path + name > cursor
        ]

    def place_of(self, directory: Directory, name: bytes) -> FileRef | NameRef:
        """Returns what to ask the cluster for after a miss. An empty name means the directory."""
        path = self.prefix + (directory.path() + name).decode()
        return NameRef(path, directory.number) if name else FileRef(path, directory.number)

    # ------------------------------------------------------------------------ filling

    def add_top(self, entry: ns.NamedInode) -> None:
        if self._tree is None:
            self.rows.add_inode(entry.number, entry.inode)
            self._tree = Tree(self.rows, self.volume, (self.prefix.encode(), entry.number))

    def add_name(self, directory: Directory, name: bytes, entry: ns.NamedInode | None) -> None:
        """Caches the result of a stat of `name`: a file, or else a directory, or else nothing."""
        found = split(entry.path.encode())[1] if entry is not None else None
        for each in (name,) if name.endswith(b"/") else (name, name + b"/"):
            if each not in directory.names and not directory.is_complete:
                number = self._add(entry, is_listed=False) if entry and each == found else 0
                self.rows.set_name(directory, each, number)
            if each == found:
                return

    def add_listing(self, directory: Directory, entries: Iterable[ns.NamedInode]) -> None:
        if directory.is_complete:
            return
        for entry in entries:
            if (name := split(entry.path.encode())[1]) not in directory.names:
                self.rows.set_name(directory, name, self._add(entry, is_listed=True))
        directory.is_complete = True
        for name in [name for name, number in directory.names.items() if not number]:
            self.rows.set_name(directory, name, 0)

    def _add(self, entry: ns.NamedInode, *, is_listed: bool) -> int:
        if entry.number not in self.rows.inodes:
            self.set_inode(entry, has_limit=not is_listed)
        return entry.number

    def set_inode(self, entry: ns.NamedInode, *, has_limit: bool) -> None:
        """Caches an inode from a read. `has_limit` says whether the read reports `link_limit`."""
        number, inode = entry.number, ns.Inode()
        inode.CopyFrom(entry.inode)
        inode.inline = inode.extents = b""
        self.rows.add_inode(number, inode)
        # A hard link may be changed through a name outside the subtree.
        if inode.links > 1 and self.prefix:
            self.rows.outdated.add(number)
        else:
            self.rows.outdated.discard(number)
        if inode.kind == SYMLINK and has_limit and not inode.HasField("link_limit"):
            self.plain_links.add(number)

    def set_content(self, content: ns.NamedInode, nbytes: int) -> None:
        self.contents.put(content.number, content, _CONTENT_ENTRY_BYTES + nbytes)
