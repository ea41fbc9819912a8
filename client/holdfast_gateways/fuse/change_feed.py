"""Invalidates what a mount has cached, by following the volume's change log."""

from __future__ import annotations

from threading import Lock
from time import monotonic

import structlog

from holdfast import CachedPosix, Change, Volume
from holdfast.errors import Expired, PermissionDenied
from holdfast_gateways.fuse.kernel_cache import KernelCache
from holdfast_gateways.fuse.tree import Name, Node, Tree, components

_LOG = structlog.get_logger("mount")
LAG_S_MAX = 0.5
"""How old the last read of the log may be when the mount answers from its cache."""


class ChangeFeed:
    """Reads the log only on request, so that an idle mount costs the cluster nothing.

    A change may be older than what the mount has seen meanwhile. It therefore only casts doubt on
    names and adds candidates. It never removes one.

    Args:
        volume: The volume or snapshot.
        posix: Makes the mount's own changes. The log is not read while it has a lease.
        position: A position in the log from before `tree` was made.
        tree: What the mount has cached.
        kernel: What the kernel has cached.
    """

    def __init__(
        self, volume: Volume, posix: CachedPosix, position: int, tree: Tree, kernel: KernelCache
    ) -> None:
        self._volume = volume
        self._posix = posix
        self._position = position
        self._restored_position = 0
        self._tree = tree
        self._kernel = kernel
        self._lock = Lock()
        self._read_at_s = float("-inf")
        """Everything that was committed before this time has been applied."""
        self.is_readable = volume.is_snapshot or tree.prefix.startswith(
            volume.permitted_prefixes("list")
        )
        """False if the key may not list the root. Nothing may be cached for long then."""
        self.catch_up()

    def catch_up(self, within_s: float = 0.0) -> None:
        """Applies all changes that were committed more than `within_s` seconds ago."""
        wanted_s = monotonic() - within_s
        if self._read_at_s >= wanted_s or self._volume.is_snapshot or not self.is_readable:
            return
        if self._posix.lease_left_s():
            return
        with self._lock:
            if self._read_at_s >= wanted_s:
                return
            began_s = monotonic()
            try:
                self._read()
            except PermissionDenied:
                self.is_readable = False
            except Expired:
                _LOG.info("the change log has moved on, so all cached entries are dropped")
                self._position = self._volume.info().position
                self.doubt_everything()
            self._read_at_s = began_s

    def lag_s(self) -> float:
        """Returns the age of the oldest change by others that may not have been applied."""
        return 0.0 if self._posix.lease_left_s() else monotonic() - self._read_at_s

    def _read(self) -> None:
        self._position = max(self._position, self._posix.quiet_position())
        while True:
            page = self._volume.changes_page(self._position)
            if page.restored_position != self._restored_position:
                self._restored_position = page.restored_position
                self.doubt_everything()
            for change in page.changes:
                with self._tree.lock:
                    self._apply(change)
            self._position = page.position
            if not page.more:
                return

    def _apply(self, change: Change) -> None:
        tree, node = self._tree, self._tree.find(change.inode)
        if change.kind == "rename":
            self._follow_rename(change, node)
        if change.origin == self._posix.origin:
            return
        paths = [path for path in (change.path, change.source) if path]
        is_above_root = any(path.endswith("/") and tree.prefix.startswith(path) for path in paths)
        if change.kind == "rollback" or (is_above_root and change.kind in ("rename", "delete")):
            self.doubt_everything()
            return
        paths = [path for path in paths if path.startswith(tree.prefix)]
        if paths or node is not None:
            tree.disturbed_at = tree.tick()
        self._doubt_attributes(node)
        if change.kind not in ("write", "attributes"):
            for path in paths:
                self._doubt_path(path, is_removed=change.kind == "delete" or path == change.source)

    def _follow_rename(self, change: Change, node: Node | None) -> None:
        """Moves a known name. This mount's own renames were applied when they were made, unless
        an older change has undone that since."""
        tree, is_own = self._tree, change.origin == self._posix.origin
        texts = components(change.path, tree.prefix)
        if node is tree.root or not texts or not change.path.startswith(tree.prefix):
            return
        source = change.source.removesuffix("/")
        candidates = node.names if node else tree.walk(change.source)[1:][-1:]
        name = next((each for each in candidates if tree.prefix + each.path() == source), None)
        if name is None and (is_own or node is None or node.names or node.is_deleted):
            return
        if name is not None and name.node is not node:
            return
        directory = tree.prefix + "".join(f"{text}/" for text in texts[:-1])
        parent = tree.walk(directory, create=True)[-1]
        replaced = parent.child(texts[-1])
        for affected in filter(None, (name, replaced)):
            self._doubt_name(affected)
        if name is None:
            assert node is not None
            name = tree.attach(parent, texts[-1], node)
        name.move(parent, texts[-1])
        name.has_replaced = bool(replaced and replaced.node and replaced.node is not node)
        tree.mark_moved(name)

    def _doubt_path(self, path: str, *, is_removed: bool) -> None:
        names = self._tree.walk(path)
        if len(names) > max(1, len(components(path, self._tree.prefix))):
            self._doubt_name(names.pop())
        self._doubt_attributes(names[-1].node)
        # An implicit directory disappears with its last entry, and the log does not say so.
        while is_removed and len(names) > 1 and _may_vanish(names[-1]):
            self._doubt_name(names.pop())
            self._doubt_attributes(names[-1].node)

    def doubt_everything(self) -> None:
        """Makes the kernel ask again for all names and attributes."""
        with self._tree.lock:
            self._tree.disturbed_at = self._tree.tick()
            for node in self._tree.nodes.values():
                self._doubt_attributes(node)
                for name in node.names:
                    self._expire(name)

    def _expire(self, name: Name) -> None:
        self._kernel.expire(name)
        if name.node is not None and name.node.is_linked:
            name.node.name_doubted_at_s = monotonic()

    def _doubt_name(self, name: Name) -> None:
        self._expire(name)
        self._doubt_attributes(name.node)

    def _doubt_attributes(self, node: Node | None) -> None:
        if node is not None:
            node.is_fresh = False
            self._kernel.drop_attributes(node)


def _may_vanish(directory: Name) -> bool:
    return directory.node is None or directory.node.entry.is_implicit
