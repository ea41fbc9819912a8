"""Changes the tree of one volume.

No method that edits raises an error for bad input. An operation checks its arguments and charges
its quota first, and only then edits, so that a refused operation changes nothing.
"""

from __future__ import annotations

from functools import lru_cache

from holdfast_kvstore.namespace.entries import delete_entry, find_entry, put_entry
from holdfast_kvstore.namespace.rows import WritableRows
from holdfast_kvstore.namespace.tree import DIRECTORY, FILE, Node, Tree, inode_key, size_of, split
from holdfast_proto import namespace_pb2 as ns

_LINK_LOCATIONS_MAX = 15
_parse_inode = ns.Inode.FromString


def new_inode(kind: ns.InodeKind.ValueType, now_ms: int) -> ns.Inode:
    """Returns an empty inode with default attributes."""
    return _parse_inode(_empty_inode(kind, now_ms))


@lru_cache(maxsize=4)
def _empty_inode(kind: ns.InodeKind.ValueType, now_ms: int) -> bytes:
    """Returns a serialized empty inode, because parsing one is cheaper than setting its fields."""
    inode = ns.Inode()
    inode.kind, inode.links = kind, 1
    inode.mode = 0o644 if kind == FILE else 0o755 if kind == DIRECTORY else 0o777
    inode.mtime_ns = inode.ctime_ns = inode.atime_ns = now_ms * 1_000_000
    return inode.SerializeToString()


def bytes_freed(inode: ns.Inode) -> int:
    """Returns the bytes freed by removing one name of `inode`: 0 unless it is the last name."""
    return size_of(inode) if inode.links == 1 else 0


class Editor:
    """Edits the rows of a tree. `save` must be called at the end.

    It keeps no usage, versions or change log. The metadata node's subclass adds those by overriding
    the hooks below. `rows` holds the rows of `tree`.
    """

    def __init__(self, tree: Tree, rows: WritableRows, now_ms: int) -> None:
        self.tree = tree
        self.rows = rows
        self.volume = tree.volume
        self.now_ms = now_ms
        self.tracks_moves = True
        """Whether an inode stores the time of its last move, a deleted tree is kept as versions,
        and a write drops the description of the old content. Old Raft logs replay without this."""
        self.tracks_inodes = False
        """Whether a moved inode can be found by its number, and mounts supply timestamps."""
        self.confines_links = False
        """Whether to store link limits (see `links`). That needs access to the whole tree."""
        self.changed_at_ns = 0
        """During a change that a mount deferred: the time at which the mount made it."""
        self.named_at_ns = 0
        """During a deferred change: when the mount created the name, if it has merged later changes
        into this one. This time becomes the parent directory's mtime."""
        self.granted_inode = 0
        """During a deferred change: the number that its mount gave the new inode."""
        self.chosen_etag = ""
        """During a deferred change: the ETag that its mount gave the new content."""

    @property
    def keeps_trees(self) -> bool:
        """Whether a deleted tree is kept as old versions, with its directories and links."""
        return bool(self.volume.versioning) and self.tracks_moves

    def next_number(self) -> int:
        """Returns a new number for an inode or a version. A clone counts on from its origin's."""
        number = self.volume.inode_last = self.volume.inode_last + 1
        return number

    def save(self) -> None:
        """Writes the changed directory inodes that are buffered in `tree.unsaved`."""
        for number, inode in self.tree.unsaved.items():
            if inode.extents:
                self.rows.put_inode(inode_key(number), inode)
            else:
                self.rows.put(inode_key(number), inode.SerializeToString(deterministic=True))
        self.tree.unsaved.clear()

    # -------------------------------------------------------------- hooks for the metadata node

    def check_quotas(self, nbytes: int, files: int) -> None:
        """Raises QuotaExceeded unless the volume and its tenant have room for this much more."""

    def count(self, nbytes: int, files: int) -> None:
        """Adds to the usage of the volume and its tenant, without checking their quotas."""

    def record(self, kind: str, node: Node, source: str = "") -> None:
        """Appends to the change log. `node` is the state after the change, or before a delete."""

    def next_etag(self) -> str:
        """Returns the ETag of the content that the next change writes. It is never reused."""
        return self.chosen_etag

    def is_retained(self, replaced: Node | None) -> bool:
        """Returns whether the current version of a key stays when it is replaced or deleted."""
        return False

    def begin_version(self, key: bytes, replaced: Node | None) -> int:
        """Keeps `replaced` as an old version if it is retained. Returns the new version number."""
        return 0

    def add_orphan(self, number: int) -> None:
        """Schedules the removal of a deleted directory's entries."""

    # ------------------------------------------------------------------------ inodes

    def create(self, path: bytes, inode: ns.Inode, replaced: Node | None = None) -> Node:
        """Creates an inode at `path`. `replaced` is the node that has that path now, if any."""
        number, self.granted_inode = self.granted_inode or self.next_number(), 0
        if self.changed_at_ns:
            inode.ctime_ns = self.changed_at_ns
        self.rows.put_inode(inode_key(number), inode, is_new=True)
        self.attach(path, number, replaced)
        return Node(path, number, inode)

    def update(self, number: int, inode: ns.Inode) -> None:
        if self.changed_at_ns:
            inode.ctime_ns = self.changed_at_ns
        self.tree.unsaved.pop(number, None)
        self.rows.put_inode(inode_key(number), inode)

    def unlink(self, number: int, inode: ns.Inode) -> None:
        """Decrements an inode's link count, and removes the inode when no link is left.

        A directory that still has entries becomes an orphan, which is emptied later.
        """
        if inode.links > 1:
            inode.links -= 1
            inode.ctime_ns = self.now_ms * 1_000_000
            self.update(number, inode)
            return
        self.tree.unsaved.pop(number, None)
        self.rows.delete(inode_key(number))
        if inode.kind == DIRECTORY and inode.size:
            self.add_orphan(number)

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
                self.tree.reset_directories()

    def detach(self, path: bytes, *, keep_parent: bool = False) -> None:
        """Removes a name, and the implicit directories that this leaves empty.

        With `keep_parent`, an emptied parent stays as an explicit directory, as POSIX expects.
        """
        while True:
            parent_path, name = split(path)
            parent = self.tree.directory(parent_path)
            assert parent is not None, "a name that exists has a parent"
            delete_entry(self.rows, parent, name)
            inode = self._count_entries(parent, name, -1)
            if name.endswith(b"/"):
                self.tree.reset_directories()
                self.tree.known_directories[parent_path] = parent
            if inode.size or not inode.implicit:
                return
            if keep_parent:
                inode.implicit = False
                self.count(0, 1)
                self.record("mkdir", Node(parent_path, parent, inode))
                return
            self.unlink(parent, inode)
            path = parent_path

    def note_location(self, node: Node) -> None:
        """Records an inode's parent and name, so that its path can be found from its number.

        Each directory above it gets its location too. The caller stores `node.inode`.
        """
        path, inode = node.path, node.inode
        while True:
            path, inode.location.name = split(path)
            parent = self.tree.directory(path)
            assert parent is not None, "a name that exists has a parent"
            inode.location.parent = parent
            if not path or (inode := self.tree.inode(parent)).HasField("location"):
                return
            self.tree.unsaved[parent] = inode

    def note_arrival(self, node: Node, source: tuple[int, bytes]) -> None:
        """Records an inode's new location after a rename or hard link.

        `source` is the (parent, name) that it came from. The inode's original location stays
        recorded too, so that a diff against an older state can recognize the rename.
        """
        location = node.inode.location
        first = next(((it.parent, it.name) for it in location.others), source)
        known = [source, *((it.parent, it.name) for it in (location, *location.others))]
        links = [
            it
            for it in dict.fromkeys(known if node.inode.links > 1 else ())
            if find_entry(self.rows, *it) == node.number
        ]
        del location.others[:]
        for parent, name in (first, *links[:_LINK_LOCATIONS_MAX]):
            location.others.add(parent=parent, name=name)
        self.note_location(node)

    def note_departure(self, path: bytes) -> tuple[int, bytes]:
        """Records the location of each directory above `path`, and returns the (parent, name) of
        `path` itself."""
        self.note_location(Node(path, 0, inode := ns.Inode()))
        return inode.location.parent, inode.location.name

    def create_directory(self, path: bytes, inode: ns.Inode) -> Node:
        """Creates a directory in one that exists, and records its location."""
        if self.tracks_inodes:
            self.note_location(Node(path, 0, inode))
        return self.create(path, inode)

    def make_directories(self, path: bytes, *, implicit: bool) -> int:
        """Creates the missing directories of `path`, and returns the number of the last one."""
        found, number = self.tree.deepest_directory(path)
        while len(found) < len(path):
            found = path[: path.index(b"/", len(found)) + 1]
            inode = new_inode(DIRECTORY, self.now_ms)
            inode.implicit = implicit
            number = self.tree.known_directories[found] = self.create_directory(found, inode).number
            self.tree.lookups += 4
        return number

    def _count_entries(self, directory: int, name: bytes, change: int) -> ns.Inode:
        """Updates a directory's entry counts and times, and returns its inode for `save`."""
        inode = self.tree.unsaved[directory] = self.tree.inode(directory)
        time_ns = self.named_at_ns or self.changed_at_ns or self.now_ms * 1_000_000
        inode.mtime_ns = inode.ctime_ns = time_ns
        inode.size += change
        if name.endswith(b"/"):
            inode.subdirectories += change
        return inode
