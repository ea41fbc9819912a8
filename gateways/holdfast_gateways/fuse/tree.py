"""The inodes that the kernel knows, and the names under which it knows them."""

from __future__ import annotations

import errno
from collections import OrderedDict
from dataclasses import dataclass, field
from itertools import count
from math import inf
from threading import RLock
from time import monotonic, time_ns

from holdfast import EntryRef, FileStat
from holdfast_gateways.fuse.protocol import ROOT, failure

_ALIAS_SHIFT = 52
"""A volume's inode numbers fit into this many bits. `Tree.aliases` uses the higher bits."""


@dataclass(slots=True, eq=False, repr=False)
class Node:
    """An inode that the kernel knows. Times are from `time.monotonic`."""

    number: int
    """The kernel's inode number. It equals the volume's inode number, except for the root and for
    the inodes in `Tree.aliases`."""
    entry: FileStat
    as_of_s: float = -inf
    """When `entry` was current. It orders the responses of concurrent calls."""
    read_at_s: float = -inf
    """`entry` includes all changes that other clients made before this time."""
    edited_at_s: float = -inf
    """When this mount last changed the directory's entries."""
    names: list[Name] = field(default_factory=list)
    """The names under which the kernel may know this inode."""
    last_name: Name | None = None
    """The name under which the inode was last seen. Calls to the cluster use this name."""
    children: dict[str, Node] | None = None
    """A directory's known entries. Each child lists the same name in its `names`."""
    lineage: tuple[int, str, tuple[int, ...]] | None = None
    """For a directory: the value of `Tree._moves`, its path, and the inode numbers along that path.
    The last two are a cache, which is valid while `Tree._moves` is unchanged."""
    references: int = 0
    """The number of the kernel's lookups plus the number of handles."""
    handles: int = 0
    etag: str = ""
    """The ETag of the content when the file was last open."""
    generation: int = 0
    """Counts the changes of the content that did not pass through the kernel's page cache."""
    cached_generation: int = -1
    """No page in the kernel's cache is from an older `generation` than this one."""
    kernel_size: int = 0
    """The file size that the kernel assumes, from the last reply it accepted and later writes."""
    resized: tuple[int, float] = (0, -inf)
    """The thread and time of the last getattr that returned a size set by another client."""
    asked_at_s: float = -inf
    """When the kernel last asked for the attributes, or was told to. Infinite while it asks."""
    is_lasting: bool = False
    """Whether the kernel may keep the attributes for as long as it keeps the name."""
    is_retired: bool = False
    """Whether calls on the node fail with ESTALE, because a rollback or restore may have changed
    the content of its inode."""
    link: FileStat | None = None
    """A symbolic link's attributes from its last lookup. They are kept separately, because the
    replies to other calls lack `link_limits`, which restricts where the link may lead."""

    @property
    def is_deleted(self) -> bool:
        """Whether this mount has removed its last name."""
        return not self.entry.links

    @property
    def has_outdated_pages(self) -> bool:
        """Whether this is an open file of which the kernel may have cached older content."""
        is_open = self.handles > 0 and not self.entry.is_dir
        return is_open and self.cached_generation != self.generation

    def check_version(self) -> None:
        """Marks an open file's attributes as stale if their ETag is not that of the open
        content."""
        if self.handles and self.entry.etag != self.etag:
            self.read_at_s = -inf


Name = tuple[Node, str]
"""A directory, and a name in it. The name ends with "/" only in a call that removes a directory."""


class Tree:
    """A mount's nodes. Thread-safe. `since_s` is the time just before a call was sent."""

    def __init__(self, root: FileStat, position: int) -> None:
        self.lock = RLock()
        self.prefix = root.path
        self.root = Node(ROOT, root, references=1)
        self.nodes = OrderedDict({ROOT: self.root})
        """The nodes by the kernel's inode number, oldest first."""
        self.position = position
        """The change log position up to which the nodes reflect every rollback and restore."""
        self.doubted_at_s = -inf
        """Cached information from before this time counts as stale."""
        self.aliases: dict[int, int] = {}
        """Maps each restored inode to a new kernel inode number, if its old node was in use."""
        self._moves = 0

    def number_of(self, inode: int) -> int:
        return ROOT if inode == self.root.entry.inode else self.aliases.get(inode, inode)

    def find(self, inode: int) -> Node | None:
        node = self.nodes.get(self.number_of(inode))
        return None if node is None or node.is_retired else node

    # ------------------------------------------------------------------------ addressing

    def ref(self, target: Node | Name) -> EntryRef:
        """Returns the reference by which calls address a node or a name. Raises ESTALE."""
        with self.lock:
            node = target if isinstance(target, Node) else target[0]
            if node.is_retired or node.is_deleted:
                raise failure(errno.ESTALE)
            if not isinstance(target, Node):
                path, inodes = self._lineage(node)
                return EntryRef(path + target[1], inodes, self.position)
            if node.last_name is None:
                return EntryRef(node.entry.path, (), self.position, node.entry.inode)
            directory, text = node.last_name
            path, inodes = self._lineage(directory)
            path += text + "/" if node.entry.is_dir else text
            return EntryRef(path, inodes, self.position, node.entry.inode)

    def _lineage(self, directory: Node) -> tuple[str, tuple[int, ...]]:
        known = directory.lineage
        if known is None or known[0] != self._moves:
            texts, inodes, node = [], [directory.entry.inode], directory
            while node.last_name is not None:
                node, text = node.last_name
                texts.append(text + "/")
                inodes.append(node.entry.inode)
            path = node.entry.path + "".join(reversed(texts))
            known = directory.lineage = self._moves, path, tuple(reversed(inodes))
        return known[1:]

    def replace_root(self, entry: FileStat, since_s: float) -> None:
        """Updates the root to `entry`, the directory that is now at the mounted path."""
        with self.lock:
            self._moves += entry.inode != self.root.entry.inode
            self.record(self.root, entry, since_s)

    # ------------------------------------------------------------------------ attributes

    def reference(self, entry: FileStat, since_s: float, name: Name) -> Node:
        with self.lock:
            number = self.aliases.get(entry.inode, entry.inode)
            node = self.nodes.get(number)
            if node is not None and (node.is_retired or node.is_deleted) and since_s > node.as_of_s:
                aliases = (entry.inode | each << _ALIAS_SHIFT for each in count(1))
                number = self.aliases[entry.inode] = next(
                    each for each in aliases if each not in self.nodes
                )
                node.is_retired, node = True, None
            if node is None:
                node = self.nodes[number] = Node(number, entry)
            node.references += 1
            if not node.handles or entry.etag == node.entry.etag:
                self.record(node, entry, since_s)
            elif since_s > node.as_of_s:
                # Ignore the new version's attributes, because an open file keeps the size of the
                # version that is being read.
                node.read_at_s = -inf
            self.bind(name, node, is_sure=since_s > name[0].edited_at_s)
            return node

    def release(self, node: Node, references: int) -> None:
        with self.lock:
            node.references -= references
            if node.references <= 0 and node is not self.root:
                del self.nodes[node.number]
                for name in [*node.names, *((node, text) for text in node.children or ())]:
                    self.unbind(name)

    def count_handle(self, node: Node, change: int) -> None:
        """Counts a handle that was opened (1) or closed (-1)."""
        with self.lock:
            node.handles += change
            self.release(node, -change)

    def record(
        self, node: Node, entry: FileStat, since_s: float, *, is_written: bool = False
    ) -> None:
        """Stores the attributes that a call returned, unless later ones are known."""
        with self.lock:
            if since_s > node.as_of_s:
                node.entry, node.read_at_s = entry, since_s
                node.as_of_s = monotonic() if is_written else since_s
            elif is_written:  # This write overlapped another call, and their order is unknown.
                node.entry = entry._replace(links=0) if node.is_deleted else entry
                node.as_of_s, node.read_at_s = monotonic(), -inf

    def edited(self, directory: Node, subdirectories: int = 0, at_ns: int = 0) -> None:
        """Updates a directory's times and link count locally, after this mount has changed it."""
        with self.lock:
            entry, at_ns = directory.entry, at_ns or time_ns() // 10**6 * 10**6
            links = entry.links and max(2, entry.links + subdirectories)
            directory.entry = entry._replace(mtime_ns=at_ns, ctime_ns=at_ns, links=links)
            directory.as_of_s = directory.edited_at_s = monotonic()

    def retire(self, node: Node) -> None:
        """Makes a node stale, so that calls on it fail with ESTALE."""
        with self.lock:
            node.is_retired, node.as_of_s = True, -inf

    def relocate(self, node: Node, path: str) -> None:
        """Records a node's new path, which the kernel has not looked up yet."""
        with self.lock:
            node.last_name, node.entry = None, node.entry._replace(path=path)
            node.read_at_s, node.as_of_s = -inf, monotonic()
            self._moves += 1

    # ------------------------------------------------------------------------ names

    def child(self, name: Name) -> Node | None:
        children = name[0].children
        return None if children is None else children.get(name[1])

    def bind(self, name: Name, node: Node, *, is_sure: bool = True) -> None:
        """Records that the kernel has a name for a node. If `is_sure` is False, the name may be
        outdated, so it does not replace the node's `last_name`."""
        with self.lock:
            directory, text = name
            if self.child(name) is not node:
                self.unbind(name)
                if directory.children is None:
                    directory.children = {}
                directory.children[text] = node
                node.names.append(name)
            if node.last_name is not None and not is_sure:
                return
            if node.last_name is not None and node.last_name != name and node.entry.is_dir:
                if node.entry.inode in self._lineage(directory)[1]:
                    # The directory cannot be inside itself, so one of the ancestors in the tree has
                    # moved.
                    return
                self._moves += 1
            node.last_name = name

    def unbind(self, name: Name) -> None:
        with self.lock:
            directory, text = name
            if directory.children and (node := directory.children.pop(text, None)):
                node.names.remove(name)
                if node.names and not node.entry.is_dir:
                    node.last_name = node.names[-1]

    def try_other_name(self, node: Node) -> None:
        """Makes the next call use another of a file's hard links, if there is one."""
        with self.lock:
            if len(node.names) > 1 and not node.entry.is_dir:
                node.names.insert(0, node.names.pop())
                node.last_name = node.names[-1]

    def unlinked(self, node: Node, links: int) -> None:
        """Notes that this mount has removed one of a node's names, and that `links` remain."""
        with self.lock:
            node.entry = node.entry._replace(links=0 if node.entry.is_dir else links)
            node.as_of_s, node.read_at_s = monotonic(), -inf
