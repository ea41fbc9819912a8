"""What a mount knows of its subtree while it holds a lease on it."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field

from holdfast._volumes.posix.values import FileRef, FileStat, NameRef, stat_of
from holdfast.errors import NotFound
from holdfast_kvstore.objects.names import shortened
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.runtime.lru import LruCache
from holdfast_proto import namespace_pb2 as ns

_Kind = ns.WriteOperation
_CONTENT_BYTES_MAX = 96 << 20
_ENTRIES_MAX = 300_000


@dataclass(slots=True, eq=False)
class Inode:
    """A cached file or directory. The path in `stat` is only one that it once had."""

    stat: FileStat
    is_trusted: bool = True
    """False if `stat` may be outdated or incomplete, so that the cluster must be asked."""
    changed_at: int = 0
    """The tick of this mount's last change."""
    step: int = 0
    """Of its last deferred change."""
    count: int = 0
    """The entries of a directory, whether or not they are cached."""
    names: dict[str, int] = field(default_factory=dict)
    """Its known entries, with 0 for an absent one. A subdirectory's name ends with "/"."""
    is_complete: bool = False
    """Whether all other names are absent."""
    misses: int = 0


class MissError(Exception):
    """The cache does not know a name. Without a `directory`, it does not know the root."""

    def __init__(self, directory: Inode | None, path: str, name: str) -> None:
        super().__init__(path + name)
        self.directory, self.path, self.name = directory, path, name


class Cache:
    """Not thread-safe. What it has is never replaced by a read, because that may lack a change
    which is still in the journal."""

    def __init__(self, prefix: str) -> None:
        self.prefix = prefix
        self.inodes: dict[int, Inode] = {}
        self.contents: LruCache[int, ns.NamedInode] = LruCache(_CONTENT_BYTES_MAX)
        """By inode: a layout, or all bytes inline. It is valid while it has the inode's ETag."""
        self._root: Inode | None = None
        self._directories: dict[str, Inode] = {}
        self._added = 0

    @property
    def is_full(self) -> bool:
        """Whether it should be replaced by an empty one."""
        return self._added > _ENTRIES_MAX

    # ------------------------------------------------------------------------ finding

    def directory(self, path: str) -> Inode | None:
        """Returns the directory of the prefix, or of a path with a final "/". Raises MissError."""
        if (found := self._directories.get(path)) is not None:
            return found
        if self._root is None:
            raise MissError(None, self.prefix, "")
        found, start = self._root, len(self.prefix)
        while found is not None and (end := path.find("/", start) + 1):
            found, start = self.child(found, path[:start], path[start:end]), end
        if found is not None:
            self._directories[path] = found
        return found

    def child(self, directory: Inode, path: str, name: str) -> Inode | None:
        """Returns an entry of the directory at `path`. Raises MissError."""
        number = directory.names.get(name)
        if number is None and not directory.is_complete:
            raise MissError(directory, path, name)
        return self.inodes[number] if number else None

    def lacks(self, number: int, name: str) -> bool:
        """Returns whether a directory is known to have neither a file nor a directory `name`."""
        if (directory := self.inodes.get(number)) is None:
            return False
        unknown = 0 if directory.is_complete else None
        return directory.names.get(name, unknown) == directory.names.get(name + "/", unknown) == 0

    def parent(self, name: NameRef) -> tuple[Inode, str, str]:
        """Returns a name's directory, its path and the last component. Raises NotFound, "stale"."""
        path, text = split(name.path)
        directory = self.directory(path)
        if directory is None or name.parent not in (0, directory.stat.inode):
            raise _stale(name.path)
        return directory, path, text

    def find(self, file: FileRef | NameRef) -> tuple[Inode, str]:
        """Returns an inode and its path, as the cluster would. Raises NotFound, MissError."""
        wanted = file.inode if isinstance(file, FileRef) else 0
        if isinstance(file, NameRef):
            directory, path, text = self.parent(file)
        elif file.path == self.prefix:
            root = self.directory(self.prefix)
            if root is None or wanted not in (0, root.stat.inode):
                raise _stale(file.path)
            return root, file.path
        else:
            path, text = split(file.path)
            directory = self.directory(path) or _NOWHERE
        for name in (text,) if text.endswith("/") else (text, text + "/"):
            found = self.child(directory, path, name)
            if found is not None and wanted in (0, found.stat.inode):
                return found, path + name
        raise _stale(file.path) if wanted else NotFound(f"{shortened(file.path)} does not exist")

    def listing(self, directory: Inode, path: str) -> list[FileStat]:
        """Returns the entries of a complete directory, in the cluster's order."""
        names = sorted(directory.names.items())
        return [at(self.inodes[number].stat, path + name) for name, number in names]

    # ------------------------------------------------------------------------ filling

    def is_trustworthy(self, entry: FileStat) -> bool:
        """A hard link may be changed through a name outside the subtree, and the limit of a
        symbolic link depends on its path."""
        return not entry.link_limits and (entry.links == 1 or entry.is_dir or not self.prefix)

    def add_root(self, entry: ns.NamedInode) -> None:
        """Notes the directory of the prefix."""
        self._root = self._root or self._add(entry, is_listed=False)

    def add_name(self, directory: Inode, name: str, entry: ns.NamedInode | None) -> None:
        """Notes what a stat of `name` has found: a file, or else a directory, or else nothing."""
        if directory.is_complete:
            return
        found = split(entry.path)[1] if entry is not None else None
        for each in (name,) if name.endswith("/") else (name, name + "/"):
            if each == found and entry is not None:
                self._add_names(directory, [entry], is_listed=False)
                return
            directory.names.setdefault(each, 0)
            self._added += 1

    def add_listing(self, directory: Inode, entries: Iterable[ns.NamedInode]) -> None:
        """Notes all entries of a directory."""
        if not directory.is_complete:
            self._add_names(directory, entries, is_listed=True)
            directory.names = {name: number for name, number in directory.names.items() if number}
            directory.is_complete = True

    def _add_names(
        self, directory: Inode, entries: Iterable[ns.NamedInode], *, is_listed: bool
    ) -> None:
        for entry in entries:
            if (name := split(entry.path)[1]) not in directory.names:
                directory.names[name] = self._add(entry, is_listed=is_listed).stat.inode

    def _add(self, entry: ns.NamedInode, *, is_listed: bool) -> Inode:
        if (inode := self.inodes.get(entry.number)) is None:
            inode = self._new(stat_of(entry), entry.inode.size)
            # A listing leaves the limit of a symbolic link out.
            inode.is_trusted &= not (is_listed and inode.stat.target)
        return inode

    def _new(self, entry: FileStat, count: int) -> Inode:
        inode = self.inodes[entry.inode] = Inode(entry, self.is_trustworthy(entry))
        if entry.is_dir:
            inode.count, inode.is_complete = count, not count
        self._added += 1
        return inode

    def set_content(self, content: ns.NamedInode, nbytes: int) -> None:
        """Keeps the content of a file."""
        self.contents.put(content.number, content, 512 + nbytes)

    # ------------------------------------------------------------------------ changing

    def apply(self, operation: _Kind, entry: FileStat, count: int = 0) -> Inode | None:
        """Follows a change whose result is `entry`. `count` is that of a directory's entries.

        Returns None if the cache knew too little, and must not be used any more.
        """
        kind, is_directory = operation.kind, entry.is_dir
        if (inode := self.inodes.get(entry.inode)) is None:
            inode = self._new(entry, count)
            inode.is_trusted &= kind == _Kind.SYMLINK or not entry.target
        inode.stat = entry
        inode.is_trusted &= not entry.link_limits  # Only a read says whether they bind this key.
        if kind in (_Kind.UPDATE, _Kind.SET_ATTRIBUTES):
            return inode
        name = split(entry.path)[1]
        parent = self.inodes.get(operation.parent)
        if is_directory and kind != _Kind.MKDIR:
            self._directories.clear()
        if kind == _Kind.DELETE:
            self._set_name(parent, name, 0, entry.ctime_ns)
            self._unlink(inode, entry.links)
            return inode
        if kind != _Kind.RENAME:
            if parent is not None and not parent.is_complete:
                parent.names[name[:-1] if is_directory else name + "/"] = 0
            self._set_name(parent, name, entry.inode, entry.ctime_ns)
            return inode
        if parent is None or (name not in parent.names and not parent.is_complete):
            return None
        if (replaced := self.inodes.get(parent.names.get(name, 0))) is inode:
            return inode
        if replaced is not None:
            self._set_name(parent, name, 0, entry.ctime_ns)
            replaced.stat = replaced.stat._replace(ctime_ns=entry.ctime_ns)
            self._unlink(replaced, replaced.stat.links - 1)
        source = split(operation.source)[1].removesuffix("/") + "/" * is_directory
        self._set_name(parent, name, entry.inode, entry.ctime_ns)
        self._set_name(self.inodes.get(operation.source_parent), source, 0, entry.ctime_ns)
        return inode

    def _set_name(self, directory: Inode | None, name: str, number: int, now_ns: int) -> None:
        if directory is None:
            return
        if number or not directory.is_complete:
            directory.names[name] = number
        else:
            directory.names.pop(name, None)
        change, old = 1 if number else -1, directory.stat
        directory.count += change
        directory.stat = old._replace(
            mtime_ns=now_ns,
            ctime_ns=now_ns,
            links=old.links + change * name.endswith("/"),
            is_implicit=old.is_implicit and directory.count > 0,
        )

    def _unlink(self, inode: Inode, links: int) -> None:
        if links > 0 and not inode.stat.is_dir:
            inode.stat = inode.stat._replace(links=links)
        elif inode.is_trusted:  # Or else it may have a further name in the cache.
            del self.inodes[inode.stat.inode]
            self.contents.pop(inode.stat.inode)
            self._added -= 1


_NOWHERE = Inode(stat_of(ns.NamedInode(inode=ns.Inode(kind=ns.INODE_KIND_DIRECTORY))))
_NOWHERE.is_complete = True


def split(path: str) -> tuple[str, str]:
    """Returns the path of the parent directory, and the name within it."""
    cut = path.rfind("/", 0, len(path) - 1) + 1
    return path[:cut], path[cut:]


def at(entry: FileStat, path: str) -> FileStat:
    """Returns an entry with the path under which it was found."""
    return entry if entry.path == path else entry._replace(path=path)


def _stale(path: str) -> NotFound:
    return NotFound(f"{shortened(path)} was moved, replaced or deleted", reason=Reason.STALE)
