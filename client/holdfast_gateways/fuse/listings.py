"""The operations that list directories."""

from __future__ import annotations

import itertools
from bisect import bisect_right
from dataclasses import dataclass, field
from weakref import WeakKeyDictionary

from holdfast import FileRef, FileStat
from holdfast.errors import NotFound
from holdfast_gateways.fuse import protocol
from holdfast_gateways.fuse.attributes import Attributes
from holdfast_gateways.fuse.mounted import MountedVolume
from holdfast_gateways.fuse.protocol import DIRECTORY_ENTRY_BYTES, EntryReply, is_showable
from holdfast_gateways.fuse.tree import Node
from holdfast_native import FuseRequest

_DOTS = 2
"""The offset behind "." and ".."."""


@dataclass(slots=True)
class _Offsets:
    """An offset stands for the name after which a listing continues. So no entry is skipped or
    repeated when others are added or removed, and any handle can go on from the kernel's cache."""

    cached_at: int
    """The tick from which the kernel's cache was filled, or 0 if it must not be kept."""
    names: list[str] = field(default_factory=lambda: [""])
    """From `_DOTS` on. That of a directory ends with "/"."""
    by_name: dict[str, int] = field(default_factory=dict)

    def of(self, name: str) -> int:
        if (offset := self.by_name.get(name)) is None:
            offset = self.by_name[name] = _DOTS + len(self.names)
            self.names.append(name)
        return offset


@dataclass(slots=True)
class _Page:
    """The entries behind the name `after`, up to and with `until` unless that is None."""

    after: str
    until: str | None
    entries: list[tuple[str, FileStat]]
    since: int


@dataclass(slots=True)
class _Handle:
    directory: Node
    offsets: _Offsets
    is_cached: bool
    """Whether it reads and fills the kernel's cache."""
    page: _Page | None = None


class Listings:
    """The open directories of a mount. The kernel serializes the calls on one handle."""

    OPERATIONS = "opendir readdirplus fsyncdir releasedir"

    def __init__(self, mount: MountedVolume, attributes: Attributes) -> None:
        self._mount = mount
        self._attributes = attributes
        self._handles: dict[int, _Handle] = {}
        self._offsets: WeakKeyDictionary[Node, _Offsets] = WeakKeyDictionary()
        self._numbers = itertools.count(1)
        mount.on_lease_end = self._drop_cached

    def opendir(self, request: FuseRequest, node: Node) -> tuple[int, int]:
        """Under a lease, the kernel answers from its cache if the directory is unchanged."""
        mount, tree, number = self._mount, self._mount.tree, next(self._numbers)
        mount.resolver.check_walk(node, request)
        with tree.lock:
            offsets = self._offsets.get(node)
            is_kept = (
                bool(offsets and tree.is_current(node, offsets.cached_at)) and self._is_stable()
            )
        if not (is_kept or node.is_deleted or mount.volume.is_snapshot):
            mount.resolver.call(node, mount.posix.stat, request)  # It may have lost its name.
        with tree.lock:
            is_cached, offsets = is_kept, self._offsets.get(node)
            if offsets is None or not (is_kept or node.handles):
                is_cached = self._is_stable()
                offsets = self._offsets[node] = _Offsets(tree.tick() if is_cached else 0)
            tree.count_handle(node, 1)
            self._handles[number] = _Handle(node, offsets, is_cached)
        return number, protocol.FOPEN_CACHE_DIR * is_cached | protocol.FOPEN_KEEP_CACHE * is_kept

    def _is_stable(self) -> bool:
        return self._mount.volume.is_snapshot or self._mount.posix.lease_left_s() > 0

    def _drop_cached(self) -> None:
        """A directory that stays open may be read again from its start."""
        for handle in list(self._handles.values()):
            if handle.is_cached:
                self._mount.kernel.drop_pages(handle.directory)

    def releasedir(self, _: FuseRequest | None, node: Node, number: int) -> None:
        """Ends a handle."""
        del self._handles[number]
        self._mount.tree.count_handle(node, -1)

    def fsyncdir(self, _: FuseRequest, __: Node) -> None:
        """Commits the deferred changes of the whole mount."""
        self._mount.posix.flush()
        self._mount.losses.report()

    def readdirplus(
        self, _: FuseRequest, directory: Node, number: int, offset: int, capacity: int
    ) -> list[tuple[bytes, int, EntryReply]]:
        """Returns entries with their attributes, each of which counts as a lookup."""
        tree, handle, found = self._mount.tree, self._handles[number], []
        if not offset:
            handle.page = None
        if (index := max(0, offset - _DOTS)) >= len(handle.offsets.names):
            return []
        page, first = self._page_after(handle, handle.offsets.names[index])
        with tree.lock:
            above = directory.names[0].parent if directory.names else None
            dots = [(b".", directory), (b"..", (above and above.node) or directory)]
            for position, (raw, node) in enumerate(dots[offset:], offset + 1):
                found.append((raw, position, self._attributes.reply(node)))
                capacity -= _entry_bytes(raw)
        for name, entry in page.entries[first : first + capacity // DIRECTORY_ENTRY_BYTES]:
            text = name.removesuffix("/")
            capacity -= _entry_bytes(raw := text.encode())
            if capacity < 0:
                break
            with tree.lock:
                node, position = tree.reference(entry, page.since), handle.offsets.of(name)
                if is_current := tree.is_current(directory, page.since):
                    tree.bind(directory, text, node)
            found.append((raw, position, self._attributes.reply(node, is_name_current=is_current)))
        if not found and handle.is_cached and not self._is_stable():
            self._mount.kernel.drop_pages(directory)
        return found

    def _page_after(self, handle: _Handle, name: str) -> tuple[_Page, int]:
        """Returns the first page with entries behind a name, or else the last, and their index."""
        while True:
            page = handle.page
            if page is None or name < page.after or (page.until is not None and name >= page.until):
                page = handle.page = self._fetch(handle.directory, name)
            first = bisect_right(page.entries, name, key=lambda each: each[0])
            if first < len(page.entries) or page.until is None:
                return page, first
            name = page.until

    def _fetch(self, directory: Node, after: str) -> _Page:
        mount, since = self._mount, self._mount.tree.tick()

        def fetch(file: FileRef) -> _Page:
            cursor = (file.path + after).encode() if after else b""
            page, following = mount.posix.list_page(file, cursor)
            files = {entry.path for entry in page if not entry.is_dir}
            named = ((entry.path[len(file.path) :], entry) for entry in page)
            entries = [
                (name, entry)
                for name, entry in named
                if is_showable(name.removesuffix("/"))
                and not self._is_shadowed(entry, files, cursor)
            ]
            until = None if following is None else following.decode()[len(file.path) :]
            return _Page(after, until, entries, since)

        return mount.resolver.call(directory, fetch)

    def _is_shadowed(self, entry: FileStat, files: set[str], cursor: bytes) -> bool:
        """Returns whether this is a directory `a/` beside a file `a`, which sorts before it."""
        if not entry.is_dir:
            return False
        path = entry.path[:-1]
        if path.encode() > cursor:
            return path in files
        try:
            return not self._mount.posix.stat(FileRef(path)).is_dir
        except NotFound:
            return False


def _entry_bytes(name: bytes) -> int:
    return DIRECTORY_ENTRY_BYTES + -(-len(name) // 8) * 8
