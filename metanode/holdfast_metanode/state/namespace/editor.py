"""Changes the tree of one volume.

No method here raises an error for bad input. An operation checks its arguments and charges its
quota first, and only then edits, so that a refused operation changes nothing.
"""

from __future__ import annotations

from functools import cached_property, lru_cache

from holdfast_metanode.state import levels, tables
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.namespace.change_log import ChangeLog
from holdfast_metanode.state.namespace.entries import delete_entry, put_entry
from holdfast_metanode.state.namespace.layers import stack_of
from holdfast_metanode.state.namespace.rows import ORPHAN, WritableRows
from holdfast_metanode.state.namespace.slices import Slices
from holdfast_metanode.state.namespace.tree import (
    DIRECTORY,
    FILE,
    ROOT,
    Node,
    Tree,
    inode_key,
    size_of,
    split,
)
from holdfast_metanode.store.interface import Reader, Writer
from holdfast_proto import command_pb2 as records
from holdfast_proto import meta_pb2 as meta
from holdfast_proto import namespace_pb2 as ns

_TRIMMED_CHANGES_MAX = 1024
_parse_inode = ns.Inode.FromString


def new_inode(kind: ns.InodeKind.ValueType, now_ms: int) -> ns.Inode:
    """Returns an empty inode with default attributes."""
    return _parse_inode(_empty_inode(kind, now_ms))


@lru_cache(maxsize=4)
def _empty_inode(kind: ns.InodeKind.ValueType, now_ms: int) -> bytes:
    """Parsing an inode costs less than setting its fields."""
    inode = ns.Inode()
    inode.kind, inode.links = kind, 1
    inode.mode = 0o644 if kind == FILE else 0o755 if kind == DIRECTORY else 0o777
    inode.mtime_ns = inode.ctime_ns = inode.atime_ns = now_ms * 1_000_000
    return inode.SerializeToString()


def bytes_freed(inode: ns.Inode) -> int:
    """Returns by how much usage falls when one name of `inode` is removed."""
    return size_of(inode) if inode.links == 1 else 0


def has_level(reader: Reader, level: int) -> bool:
    """Returns whether the cluster has reached a feature level."""
    return records.ClusterRecord.FromString(reader.get(tables.CLUSTER) or b"").level >= level


class Editor:
    """One volume within one command, or several of a group. `save` must be called at the end."""

    def __init__(
        self,
        writer: Writer,
        volume: ns.VolumeRecord,
        usage: meta.VolumeUsage,
        slices: Slices,
        now_ms: int,
    ) -> None:
        self.writer = writer
        self.slices = slices
        self.rows = WritableRows(writer, stack_of(writer, volume.layer), slices, volume)
        self.volume = volume
        self.usage = usage
        self.now_ms = now_ms
        self.tree = Tree(self.rows, volume)
        self.log = ChangeLog(writer, volume, now_ms)
        self.work_per_lookup = 1 + self.rows.depth // 8
        self._first_position = volume.position
        self.changed_at_ns = 0
        """During a deferred change: the time at which its mount made it."""
        self.granted_inode = 0
        """During a deferred change: the number that its mount gave the new inode."""

    def begin_command(self, now_ms: int) -> None:
        """Goes on with the next command, whose work is counted as with a new editor."""
        self.now_ms = self.log.now_ms = now_ms
        self.tree.lookups, self.tree.known_directories = 0, {b"": ROOT}

    @cached_property
    def confines_links(self) -> bool:
        """Whether all members store the limits of symbolic links."""
        return has_level(self.writer, levels.RECOVERY)

    @cached_property
    def keeps_trees(self) -> bool:
        """Whether a deleted tree stays as versions, with its directories and links."""
        return bool(self.volume.versioning) and has_level(self.writer, levels.RECOVERY)

    def charge(self, nbytes: int, files: int) -> None:
        """Adds to the usage of the volume and its tenant, or raises QuotaExceeded."""
        catalog.charge(self.volume, self.usage, nbytes, files)

    def count(self, nbytes: int, files: int) -> None:
        """Adds to the usage of the volume and its tenant, whatever their quotas."""
        catalog.count_usage(self.volume, self.usage, nbytes, files)

    def next_number(self) -> int:
        """Returns a new number for an inode or a version. Clones continue the sequence."""
        number = self.volume.inode_last = self.volume.inode_last + 1
        return number

    def save(self) -> None:
        """Writes what was held back, except for the tenant's usage."""
        for number, inode in self.tree.unsaved.items():
            if inode.extents:
                self.rows.put_inode(inode_key(number), inode)
            else:
                self.rows.put(inode_key(number), inode.SerializeToString(deterministic=True))
        self.tree.unsaved.clear()
        # A group may add more changes than one command can.
        added = self.volume.position - self._first_position
        is_many = added > _TRIMMED_CHANGES_MAX // 2 and has_level(self.writer, levels.RECOVERY)
        self.log.trim(_TRIMMED_CHANGES_MAX + added * is_many)
        catalog.put_volume(self.writer, self.volume)

    # ------------------------------------------------------------------------ inodes

    def create(self, path: bytes, inode: ns.Inode, replaced: Node | None = None) -> Node:
        """Gives a new inode its first name. `replaced` is what has that name now."""
        number, self.granted_inode = self.granted_inode or self.next_number(), 0
        if self.changed_at_ns:
            inode.ctime_ns = self.changed_at_ns
        self.rows.put_inode(inode_key(number), inode, is_new=True)
        self.attach(path, number, replaced)
        return Node(path, number, inode)

    def update(self, number: int, inode: ns.Inode) -> None:
        """Stores a changed inode."""
        if self.changed_at_ns:
            inode.ctime_ns = self.changed_at_ns
        self.tree.unsaved.pop(number, None)
        self.rows.put_inode(inode_key(number), inode)

    def unlink(self, number: int, inode: ns.Inode) -> None:
        """Counts one name less for an inode, and removes it with the last one.

        A directory that still has entries becomes an orphan, which `sweep_orphans` empties.
        """
        if inode.links > 1:
            inode.links -= 1
            inode.ctime_ns = self.now_ms * 1_000_000
            self.update(number, inode)
            return
        self.tree.unsaved.pop(number, None)
        self.rows.delete(inode_key(number))
        if inode.kind == DIRECTORY and inode.size:
            self.rows.put(ORPHAN + number.to_bytes(8, "big"), b"/")
            queue_orphans(self.writer, self.volume)

    # ------------------------------------------------------------------------ names

    def attach(self, path: bytes, number: int, replaced: Node | None = None) -> None:
        """Points `path` at an inode, and creates the missing parents as implicit directories."""
        parent_path, name = split(path)
        parent = self.tree.known_directories.get(parent_path)
        parent = parent or self.make_directories(parent_path, implicit=True)
        put_entry(self.rows, parent, name, number, replaced is None)
        self._count_entries(parent, name, replaced is None)
        if replaced is not None:
            self.unlink(replaced.number, replaced.inode)
            if replaced.inode.kind == DIRECTORY:
                self.tree.known_directories = {b"": ROOT}

    def detach(self, path: bytes, *, keep_parent: bool = False) -> None:
        """Removes a name, and the implicit directories that this leaves empty.

        With `keep_parent`, such a directory stops being implicit instead, as POSIX expects.
        """
        while True:
            parent_path, name = split(path)
            parent = self.tree.directory(parent_path)
            assert parent is not None, "a name that exists has a parent"
            delete_entry(self.rows, parent, name)
            inode = self._count_entries(parent, name, -1)
            if name.endswith(b"/"):
                self.tree.known_directories = {b"": ROOT, parent_path: parent}
            if inode.size or not inode.implicit:
                return
            if keep_parent:
                inode.implicit = False
                self.count(0, 1)
                self.log.append("mkdir", Node(parent_path, parent, inode))
                return
            self.unlink(parent, inode)
            path = parent_path

    def make_directories(self, path: bytes, *, implicit: bool) -> int:
        """Creates the missing directories of `path`, and returns the number of the last one."""
        found, number = self.tree.deepest_directory(path)
        while len(found) < len(path):
            found = path[: path.index(b"/", len(found)) + 1]
            inode = new_inode(DIRECTORY, self.now_ms)
            inode.implicit = implicit
            number = self.tree.known_directories[found] = self.create(found, inode).number
            self.tree.lookups += 4
        return number

    def _count_entries(self, directory: int, name: bytes, change: int) -> ns.Inode:
        """Returns the directory's inode. `save` writes it."""
        inode = self.tree.unsaved[directory] = self.tree.inode(directory)
        inode.mtime_ns = inode.ctime_ns = self.changed_at_ns or self.now_ms * 1_000_000
        inode.size += change
        if name.endswith(b"/"):
            inode.subdirectories += change
        return inode


def queue_orphans(writer: Writer, volume: ns.VolumeRecord) -> None:
    """Makes garbage collection look through all orphans of `volume`."""
    writer.put(tables.u64_key(tables.ORPHAN_QUEUE, volume.id), b"")
