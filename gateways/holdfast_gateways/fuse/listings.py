"""The operations that list directories."""

from __future__ import annotations

import errno
import itertools
import stat
from bisect import bisect_right
from dataclasses import dataclass, field
from math import inf
from time import monotonic

from holdfast import EntryRef, FileRef, FileStat
from holdfast.errors import NotFound
from holdfast_gateways.fuse import protocol
from holdfast_gateways.fuse.attributes import Attributes
from holdfast_gateways.fuse.mounted import MountedVolume
from holdfast_gateways.fuse.protocol import DIRECTORY_ENTRY_BYTES, EntryReply, failure, is_showable
from holdfast_gateways.fuse.tree import Node
from holdfast_kvstore.runtime.lru import LruCache
from holdfast_native import FuseRequest
from holdfast_proto import handover_pb2 as pb

_DOTS = 2
"""The offset in a listing that comes after the entries "." and ".."."""
_EMPTY_NAMES = 3
"""An empty `_Offsets` takes as much memory as the offsets of this many names."""
_UNREACHABLE = FileStat("", 2**52 - 1, stat.S_IFREG, 1, 0, 0, 0, 0, 0, 0, 0, "", "", {})
"""Is listed for an entry that cannot be shown. Its lookup fails, so a program that copies or
deletes the tree reports the entry, and still handles all others."""
_CONTENT = "\x01"
"""Stands for the content that S3 has put into the key of a directory. It sorts first."""


@dataclass(slots=True)
class _Offsets:
    """Maps the offsets in a directory's listing to the names after which the listing continues.

    Because an offset stands for a name, concurrent changes never make a listing skip or repeat an
    entry, and any handle can continue a listing that it began in the kernel's cache.
    """

    cached_at_s: float
    """When the kernel began to cache the listing, or -inf if it must not keep that cache."""
    count_max: int
    """At least this many of the latest offsets are kept."""
    names: list[str] = field(default_factory=list)
    """The names of the offsets from `first` on. A directory's name ends with "/"."""
    first: int = _DOTS + 1
    by_name: dict[str, int] = field(default_factory=dict)

    def of(self, name: str) -> int:
        if (offset := self.by_name.get(name)) is None:
            if len(self.names) >= 2 * self.count_max:
                for old in self.names[: self.count_max]:
                    del self.by_name[old]
                del self.names[: self.count_max]
                self.first, self.cached_at_s = self.first + self.count_max, -inf
            offset = self.by_name[name] = self.first + len(self.names)
            self.names.append(name)
        return offset

    def name_at(self, offset: int) -> str | None:
        if offset <= _DOTS:
            return ""
        if offset < self.first:
            raise failure(errno.EINVAL)
        return self.names[offset - self.first] if offset < self.first + len(self.names) else None


@dataclass(slots=True)
class _Page:
    """The entries after the name `after`, up to and including `until` unless that is None."""

    after: str
    until: str | None
    entries: list[tuple[str, FileStat]]
    since_s: float


@dataclass(slots=True)
class _Handle:
    directory: Node
    offsets: _Offsets
    is_cached: bool
    """Whether this handle reads and fills the kernel's cache of the listing."""
    page: _Page | None = None


class Listings:
    """The open directories of a mount. The kernel serializes the calls on one handle."""

    OPERATIONS = "opendir readdirplus fsyncdir releasedir"

    def __init__(self, mount: MountedVolume, attributes: Attributes) -> None:
        self._mount = mount
        self._attributes = attributes
        self._handles: dict[int, _Handle] = {}
        self._open: dict[Node, _Offsets] = {}
        self._closed: LruCache[int, _Offsets] = LruCache(mount.budget.names_max)
        """The offsets of closed listings that the kernel may still cache, by inode number."""
        self._numbers = itertools.count(1)
        mount.on_lease_end = self._drop_cached

    def open_nodes(self) -> list[Node]:
        return list(self._open)

    def save(self, state: pb.MountState) -> None:
        saved = {
            node: state.directories.add(node=node.number, first_offset=it.first, names=it.names)
            for node, it in self._open.items()
        }
        for number, handle in self._handles.items():
            saved[handle.directory].handles[number] = handle.is_cached
        state.next_directory_handle = next(self._numbers)

    def restore(self, state: pb.MountState) -> None:
        for saved in state.directories:
            node, first = self._mount.tree.nodes[saved.node], saved.first_offset
            by_name = {name: offset for offset, name in enumerate(saved.names, first)}
            count_max = self._mount.budget.names_max // 2
            self._open[node] = _Offsets(-inf, count_max, list(saved.names), first, by_name)
            for number, is_cached in saved.handles.items():
                self._handles[number] = _Handle(node, self._open[node], is_cached)
        self._numbers = itertools.count(state.next_directory_handle)

    def opendir(self, _: FuseRequest, node: Node) -> tuple[int, int]:
        """Opens a directory. Under a subtree lease, the kernel may reuse an unchanged listing."""
        mount, number = self._mount, next(self._numbers)
        with mount.tree.lock:
            offsets = self._open.get(node) or self._closed.pop(node.number)
            is_stable = self._is_stable()
            is_cached = is_kept = (
                offsets is not None and is_stable and mount.is_current(node, offsets.cached_at_s)
            )
            if offsets is None or not (is_kept or node.handles):
                is_cached = is_stable
                offsets = _Offsets(monotonic() if is_cached else -inf, mount.budget.names_max // 2)
            self._open[node] = offsets
            mount.tree.count_handle(node, 1)
            self._handles[number] = _Handle(node, offsets, is_cached)
        return number, protocol.FOPEN_CACHE_DIR * is_cached | protocol.FOPEN_KEEP_CACHE * is_kept

    def _is_stable(self) -> bool:
        return self._mount.volume.is_snapshot or self._mount.posix.lease_left_s() > 0

    def _drop_cached(self) -> None:
        """Drops the kernel's cached listings of open directories, as a handle could reread them."""
        for handle in list(self._handles.values()):
            if handle.is_cached:
                self._mount.kernel.drop_pages(handle.directory)

    def releasedir(self, _: FuseRequest | None, node: Node, number: int) -> None:
        del self._handles[number]
        with self._mount.tree.lock:
            self._mount.tree.count_handle(node, -1)
            if not node.handles and (offsets := self._open.pop(node)).cached_at_s > -inf:
                self._closed.put(node.number, offsets, _EMPTY_NAMES + len(offsets.names))

    def fsyncdir(self, _: FuseRequest, __: Node) -> None:
        self._mount.posix.flush()
        self._mount.losses.report()

    def readdirplus(
        self, _: FuseRequest, directory: Node, number: int, offset: int, capacity: int
    ) -> list[tuple[bytes, int, EntryReply]]:
        """Returns entries with their attributes, each of which counts as a lookup."""
        tree, handle, found = self._mount.tree, self._handles[number], []
        self._mount.key.verify_if_denied()
        if not offset:
            handle.page = None
        if (after := handle.offsets.name_at(offset)) is None:
            return []
        page, first = self._page_after(handle, after)
        dots = [(b".", directory), (b"..", (directory.last_name or (directory,))[0])]
        for position, (raw, node) in enumerate(dots[offset:], offset + 1):
            found.append((raw, position, self._attributes.reply(node)))
            capacity -= _entry_bytes(raw)
        added = []
        with tree.lock:
            for name, entry in page.entries[first : first + capacity // DIRECTORY_ENTRY_BYTES]:
                text = _unreachable_name(name) if entry is _UNREACHABLE else name.removesuffix("/")
                capacity -= _entry_bytes(raw := text.encode())
                if capacity < 0:
                    break
                node = tree.reference(entry, page.since_s, (directory, text))
                added.append((raw, handle.offsets.of(name), node))
        name_s = self._mount.name_s(directory, page.since_s) if added else 0.0
        for raw, at, node in added:
            is_real = node.entry.inode != _UNREACHABLE.inode
            found.append((raw, at, self._attributes.reply_to_read(node, name_s * is_real)))
        if not found and handle.is_cached and not self._is_stable():
            self._mount.kernel.drop_pages(directory)
        return found

    def _page_after(self, handle: _Handle, name: str) -> tuple[_Page, int]:
        """Returns the first page that has entries after `name`, and the index of the first such
        entry. If there is none, it returns the last page."""
        while True:
            page = handle.page
            if page is None or name < page.after or (page.until is not None and name >= page.until):
                page = handle.page = self._fetch(handle.directory, name)
            first = bisect_right(page.entries, name, key=lambda each: each[0])
            if first < len(page.entries) or page.until is None:
                return page, first
            name = page.until

    def _fetch(self, directory: Node, after: str) -> _Page:
        mount, since_s = self._mount, monotonic()

        def fetch(file: EntryRef) -> _Page:
            page, following = mount.posix.list_page(
                file, (file.path + after).encode() if after else b""
            )
            named = [(_last_component(entry.path), entry) for entry in page]
            files = {name for name, entry in named if not entry.is_dir}

            def shown(name: str, entry: FileStat) -> FileStat:
                is_hidden = not is_showable(name.removesuffix("/")) or (
                    entry.is_dir and self._is_shadowed(entry, name[:-1] > after, name[:-1] in files)
                )
                return _UNREACHABLE if is_hidden else entry

            entries = [(name, shown(name, entry)) for name, entry in named]
            if directory.entry.content_bytes and not after:
                entries.insert(0, (_CONTENT, _UNREACHABLE))
            until = None if following is None else _last_component(following.decode())
            return _Page(after, until, entries, since_s)

        # Errors propagate, so that a directory that has moved away does not look empty.
        return mount.calls.on(fetch, directory)

    def _is_shadowed(self, directory: FileStat, is_in_page: bool, is_listed: bool) -> bool:
        """Returns whether a directory `a/` is hidden by a file `a`, which sorts before it.

        `is_in_page` says whether the name `a` falls within the current page. `is_listed` says
        whether that page contains such a file.
        """
        if is_in_page:
            return is_listed
        try:
            return not self._mount.posix.stat(FileRef(directory.path[:-1])).is_dir
        except NotFound:
            return False


def _unreachable_name(name: str) -> str:
    return ("content" if name == _CONTENT else name[:50].replace("/", "%2F")) + protocol.UNREACHABLE


def _last_component(path: str) -> str:
    return path[path.rfind("/", 0, -1) + 1 :]


def _entry_bytes(name: bytes) -> int:
    return DIRECTORY_ENTRY_BYTES + -(-len(name) // 8) * 8
