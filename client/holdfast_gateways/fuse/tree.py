"""The inodes that the kernel knows, and the paths under which they were seen.

The kernel names a file by its inode, and the cluster by its path. A path here is only a candidate:
each call carries the inode that it expects, and the cluster refuses it if the path has another.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from threading import RLock
from time import monotonic, time_ns
from weakref import WeakValueDictionary

from holdfast import FileStat
from holdfast_gateways.fuse.protocol import ROOT


@dataclass(slots=True, eq=False, weakref_slot=True)
class Name:
    """One component of a path. It lives as long as an inode has it or a name below it."""

    parent: Name | None
    text: str
    node: Node | None = None
    """None for a directory that only leads to known inodes."""
    children: WeakValueDictionary[str, Name] | None = None
    """The latest holder of each name. An earlier one stays a candidate for its own inode."""
    moved_at_s: float = float("-inf")
    """When the mount learned that another client has renamed it."""
    has_replaced: bool = False
    """Whether that rename replaced an inode which the kernel still expects under this name."""

    def child(self, text: str) -> Name | None:
        """Returns the latest holder of a name in this directory."""
        return None if self.children is None else self.children.get(text)

    def move(self, parent: Name, text: str) -> None:
        """Makes this the holder of a name, unless that lies below it."""
        if self in parent.lineage():
            return
        self.vacate()
        self.parent, self.text = parent, text
        if parent.children is None:
            parent.children = WeakValueDictionary()
        parent.children[text] = self

    def vacate(self) -> None:
        """Stops being the holder of its name."""
        if self.parent and self.parent.children and self.parent.child(self.text) is self:
            del self.parent.children[self.text]

    def lineage(self) -> list[Name]:
        """Returns the names from this one up to the root."""
        names = [self]
        while (parent := names[-1].parent) is not None:
            names.append(parent)
        return names

    def path(self) -> str:
        """Returns the path from the mount's root, without a final "/"."""
        return "/".join(name.text for name in self.lineage()[-2::-1])


@dataclass(slots=True, eq=False, weakref_slot=True)
class Node:
    """An inode that the kernel knows."""

    number: int
    """The kernel's number. It is that of the volume, except for the root."""
    entry: FileStat
    as_of: int = 0
    """The tick at which `entry` was current."""
    is_fresh: bool = False
    """Whether no change by another client has been seen since."""
    edited_at: int = 0
    """The tick at which this mount last changed the directory's entries."""
    names: list[Name] = field(default_factory=list)
    """The most likely one comes first. A directory has at most one."""
    references: int = 0
    """The kernel's lookups, and the handles."""
    handles: int = 0
    etag: str = ""
    """Of the content when the file was last open."""
    generation: int = 0
    """Counts the changes of the content that did not pass through the kernel's page cache."""
    cached_generation: int = -1
    """No page in the kernel's cache is older than this."""
    is_lasting: bool = False
    """Whether the kernel may keep the attributes until it is told otherwise."""
    name_doubted_at_s: float = float("-inf")
    """When the mount learned that it may have lost one of several names to another client."""

    @property
    def is_linked(self) -> bool:
        """Whether it is a file that may have several names."""
        return not self.entry.is_dir and max(self.entry.links, len(self.names)) > 1

    @property
    def is_deleted(self) -> bool:
        """Whether this mount has removed its last name."""
        return not self.entry.links


class Tree:
    """Thread-safe. Whoever uses a `Name` holds `lock`.

    Ticks order the responses of concurrent calls: a call takes one before it is sent.
    """

    def __init__(self, root: FileStat) -> None:
        self.lock = RLock()
        self.prefix = root.path
        self.root = Node(ROOT, root, references=1)
        self.top = Name(None, "", self.root)
        self.root.names.append(self.top)
        self.nodes = {ROOT: self.root}
        self.disturbed_at = 0
        """The tick at which a change by another client was last applied."""
        self.moved_at_s = float("-inf")
        """The latest `moved_at_s` of all names."""
        self._ticks = 0

    def tick(self) -> int:
        """Returns a number that is larger than all earlier ones."""
        with self.lock:
            self._ticks += 1
            return self._ticks

    def find(self, inode: int) -> Node | None:
        """Returns the node of one of the volume's inodes."""
        return self.root if inode == self.root.entry.inode else self.nodes.get(inode)

    def path(self, node: Node) -> str | None:
        """Returns the most likely path in the volume. That of a directory ends with "/"."""
        with self.lock:
            if node is self.root:
                return self.prefix
            if not node.names:
                return None
            return self.prefix + node.names[0].path() + ("/" if node.entry.is_dir else "")

    def moved_since_s(self, node: Node) -> float:
        """Returns when another client last renamed the node or a directory above it."""
        with self.lock:
            times = (above.moved_at_s for name in node.names for above in name.lineage())
            return max(times, default=float("-inf"))

    # ------------------------------------------------------------------------ attributes

    def reference(self, entry: FileStat, since: int) -> Node:
        """Counts a lookup by the kernel. `entry` is from a call that began at the tick `since`."""
        with self.lock:
            node = self.nodes.get(entry.inode)
            if node is None:
                node = self.nodes[entry.inode] = Node(entry.inode, entry)
            node.references += 1
            if node.handles and entry.etag != node.entry.etag:
                # The size of an open file must be that of the version which is being read.
                node.is_fresh &= since < node.as_of
            else:
                self.record(node, entry, since)
            return node

    def release(self, node: Node, references: int) -> None:
        """Forgets a node with its last reference."""
        with self.lock:
            node.references -= references
            if node.references <= 0 and node is not self.root:
                del self.nodes[node.number]
                for name in node.names:
                    name.node = None
                node.names = []

    def count_handle(self, node: Node, change: int) -> None:
        """Counts a handle that was opened (1) or closed (-1)."""
        with self.lock:
            node.handles += change
            self.release(node, -change)

    def record(self, node: Node, entry: FileStat, since: int, *, is_written: bool = False) -> None:
        """Stores the attributes that a call returned, unless later ones are known."""
        with self.lock:
            if since > node.as_of:
                node.entry, node.as_of = entry, self.tick() if is_written else since
                node.is_fresh = self.disturbed_at < since
            elif is_written:  # it is unknown which of two overlapping calls came first
                node.entry = entry._replace(links=0) if node.is_deleted else entry
                node.as_of, node.is_fresh = self.tick(), False

    def edited(self, directory: Node, subdirectories: int = 0, at_ns: int = 0) -> None:
        """Updates a directory whose entries this mount has changed, to save a call."""
        with self.lock:
            entry, at_ns = directory.entry, at_ns or time_ns() // 10**6 * 10**6
            links = max(2, entry.links + subdirectories)
            directory.entry = entry._replace(mtime_ns=at_ns, ctime_ns=at_ns, links=links)
            directory.as_of = directory.edited_at = self.tick()

    # ------------------------------------------------------------------------ names

    def is_current(self, directory: Node, since: int) -> bool:
        """Returns whether no change of a directory's entries is known after the tick `since`."""
        return max(directory.edited_at, self.disturbed_at) < since

    def child(self, directory: Node, text: str) -> Node | None:
        """Returns the inode that was last seen under a name."""
        with self.lock:
            name = directory.names[0].child(text) if directory.names else None
            return name.node if name else None

    def bind(self, directory: Node, text: str, node: Node) -> None:
        """Notes that a node has a name."""
        with self.lock:
            if directory.names:
                self.attach(directory.names[0], text, node)

    def attach(self, parent: Name, text: str, node: Node) -> Name:
        """Makes a name the node's first candidate. A directory takes its subtree along."""
        holder = parent.child(text)
        if node.entry.is_dir:
            name = next(iter(node.names), None)
        else:
            name = next((n for n in node.names if n.parent is parent and n.text == text), None)
        if name is not None:
            node.names.remove(name)
        if holder is not None and holder.node is None and node.entry.is_dir:
            name = name or holder
            for child in list((holder.children or {}).values()):
                child.move(name, child.text)
        name = name or Name(None, text)
        name.node = node
        name.move(parent, text)
        node.names.insert(0, name)
        return name

    def unbind(self, directory: Node, text: str, node: Node) -> None:
        """Notes that a node no longer has a name."""
        with self.lock:
            for name in list(node.names):
                if name.text == text and name.parent in directory.names:
                    self.detach(name)

    def detach(self, name: Name) -> None:
        """Takes a name from its node."""
        name.vacate()
        if name.node is not None:
            name.node.names.remove(name)
            name.node = None

    def unlinked(self, directory: Node, text: str, node: Node, links: int) -> None:
        """Notes that this mount has removed one of a node's names, and that `links` remain."""
        with self.lock:
            self.unbind(directory, text, node)
            node.entry = node.entry._replace(links=0 if node.entry.is_dir else links)
            node.as_of, node.is_fresh = self.tick(), False

    def walk(self, path: str, *, create: bool = False) -> list[Name]:
        """Returns the known names along a path in the volume, starting with the root."""
        names = [self.top]
        for text in components(path, self.prefix):
            name = names[-1].child(text)
            if create and (name is None or (name.node and not name.node.entry.is_dir)):
                name = Name(None, text)
                name.move(names[-1], text)
            if name is None:
                break
            names.append(name)
        return names

    def mark_moved(self, name: Name) -> None:
        """Notes that another client has renamed it."""
        self.moved_at_s = name.moved_at_s = monotonic()


def components(path: str, prefix: str) -> list[str]:
    """Returns the names that lead from the directory `prefix` to a path within it."""
    relative = path[len(prefix) :]
    return relative.removesuffix("/").split("/") if relative else []
