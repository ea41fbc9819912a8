"""The operations that list directories."""

from __future__ import annotations

import itertools
from bisect import bisect_right
from dataclasses import dataclass, field

from holdfast import FileRef, FileStat
from holdfast.errors import NotFound
from holdfast_gateways.fuse.attributes import Attributes
from holdfast_gateways.fuse.mounted import MountedVolume
from holdfast_gateways.fuse.protocol import DIRECTORY_ENTRY_BYTES, EntryReply, is_showable
from holdfast_gateways.fuse.tree import Node
from holdfast_native import FuseRequest

_DOTS = 2
"""The offset of the first entry after "." and ".."."""


@dataclass(slots=True)
class _Listing:
    """Holds one page. A page continues after the last name of the one before, so no entry is
    skipped or repeated when others are added or removed meanwhile."""

    starts: list[tuple[int, bytes]] = field(default_factory=lambda: [(_DOTS, b"")])
    """The offset and cursor of each page that is known to exist."""
    index: int = -1
    """Of the page that is held."""
    entries: list[tuple[str, FileStat]] = field(default_factory=list)
    since: int = 0


class Listings:
    """The open directories of a mount. The kernel serializes the calls on one handle."""

    OPERATIONS = "opendir readdirplus fsyncdir releasedir"

    def __init__(self, mount: MountedVolume, attributes: Attributes) -> None:
        self._mount = mount
        self._attributes = attributes
        self._listings: dict[int, _Listing] = {}
        self._numbers = itertools.count(1)

    def opendir(self, request: FuseRequest, node: Node) -> tuple[int, int]:
        """Checks that the directory still has its name."""
        mount = self._mount
        if not node.is_deleted and not mount.volume.is_snapshot:
            mount.resolver.call(node, mount.posix.stat, request)
        mount.tree.count_handle(node, 1)
        number = next(self._numbers)
        self._listings[number] = _Listing()
        return number, 0

    def releasedir(self, _: FuseRequest, node: Node, number: int) -> None:
        """Ends a handle."""
        del self._listings[number]
        self._mount.tree.count_handle(node, -1)

    def fsyncdir(self, _: FuseRequest, __: Node) -> None:
        """Every change of a directory is durable when it returns."""

    def readdirplus(
        self, _: FuseRequest, directory: Node, number: int, offset: int, capacity: int
    ) -> list[tuple[bytes, int, EntryReply]]:
        """Returns entries with their attributes, each of which counts as a lookup."""
        tree, found = self._mount.tree, []
        if not offset:
            self._listings[number] = _Listing()
        listing, first = self._listings[number], max(offset, _DOTS)
        entries = self._entries_from(directory, listing, first)
        with tree.lock:
            above = directory.names[0].parent if directory.names else None
            dots = [(b".", directory), (b"..", (above and above.node) or directory)]
        for position, (raw, node) in enumerate(dots[offset:], offset + 1):
            found.append((raw, position, self._attributes.reply(node)))
            capacity -= _entry_bytes(raw)
        for position, (text, entry) in enumerate(entries, first + 1):
            capacity -= _entry_bytes(raw := text.encode())
            if capacity < 0:
                break
            with tree.lock:
                node = tree.reference(entry, listing.since)
                if is_current := tree.is_current(directory, listing.since):
                    tree.bind(directory, text, node)
            found.append((raw, position, self._attributes.reply(node, is_name_current=is_current)))
        return found

    def _entries_from(
        self, directory: Node, listing: _Listing, offset: int
    ) -> list[tuple[str, FileStat]]:
        """Returns the rest of the first page that has entries from `offset` on."""
        index = bisect_right(listing.starts, offset, key=lambda start: start[0]) - 1
        while index < len(listing.starts):
            if index != listing.index:
                self._fetch(directory, listing, index)
            if rest := listing.entries[offset - listing.starts[index][0] :]:
                return rest
            index += 1
        return []

    def _fetch(self, directory: Node, listing: _Listing, index: int) -> None:
        mount, (offset, cursor) = self._mount, listing.starts[index]

        def fetch(path: FileRef) -> bytes | None:
            page, following = mount.posix.list_page(path, cursor)
            files = {entry.path for entry in page if not entry.is_dir}
            named = [(entry.path[len(path.path) :].removesuffix("/"), entry) for entry in page]
            listing.entries = [
                (text, entry)
                for text, entry in named
                if is_showable(text) and not self._is_shadowed(entry, files, cursor)
            ]
            return following

        since = mount.tree.tick()
        following = mount.resolver.call(directory, fetch)
        listing.index, listing.since = index, since
        del listing.starts[index + 1 :]
        if following is not None:
            listing.starts.append((offset + len(listing.entries), following))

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
