"""Handles rollbacks and restores (resets), so that open files never see the restored content."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from threading import Lock

import structlog

from holdfast import EntryRef, Posix, Volume
from holdfast.errors import Expired, NotFound, PermissionDenied
from holdfast_gateways.fuse.history import History, Place
from holdfast_gateways.fuse.tree import Node, Tree

_LOG = structlog.get_logger("mount")
_CHANGES_MAX = 100_000


class Resets:
    """Updates the mount after a reset. Thread-safe.

    The cluster refuses the mount's calls until `catch_up` has run. An inode keeps its number
    through a reset, so an old node could reach the restored content. The mount therefore retires a
    node (makes it stale) if its inode had been removed, or if it is open and its content differs.
    """

    def __init__(self, volume: Volume, posix: Posix, tree: Tree) -> None:
        self._volume = volume
        self._posix = posix
        self._tree = tree
        self._lock = Lock()
        self.on_retired: Callable[[Node], None] = lambda node: None

    def catch_up(self, position: int) -> None:
        tree = self._tree
        with self._lock:
            if position <= tree.position:
                return
            history = self._read(position)
            with tree.lock:
                nodes = [it for it in tree.nodes.values() if not it.is_retired]
                places: dict[Node, Place] = {}
                retired = {
                    it for it in nodes if it.is_deleted or _place(it, history, places).is_gone()
                }
                retired.discard(tree.root)
            kept = [it for it in nodes if it not in retired and (it.handles or it.entry.is_dir)]
            for node in sorted(kept, key=lambda it: it.entry.path.count("/")):
                if node is not tree.root and node.entry.inode in history.sources:
                    self._move_back(node, history.sources[node.entry.inode], position)
            for node in kept:
                is_file = not node.entry.is_dir
                if is_file and not (history.is_complete and self._is_unchanged(node, position)):
                    retired.add(node)
            for node in retired:
                tree.retire(node)
                self.on_retired(node)
            tree.position = position
        ended = [it.entry.path for it in retired if it.handles and not it.is_deleted]
        _LOG.info("the volume was rolled back or restored", stale_open_files=ended[:100])

    def _read(self, until: int) -> History:
        history, known = History(), self._tree.position
        position = max(known, until - _CHANGES_MAX)
        # An access key does not see changes to the directories above its prefixes. So the log is
        # complete only if the key may list the top-level directory of the mounted path.
        top = "".join(self._tree.prefix.partition("/")[:2])
        is_complete = position == known and top.startswith(self._volume.permitted_prefixes("list"))
        try:
            while position < until:
                page = self._volume.changes_page(position)
                is_complete &= page.restored_position <= known
                for change in page.changes:
                    if change.position <= until:
                        history.add(change)
                    # An earlier rollback may have moved files without logging each move.
                    is_complete &= change.kind != "rollback" or change.position >= until
                position = page.position if page.more else until
        except (Expired, PermissionDenied):
            is_complete = False
        history.is_complete = is_complete
        return history

    def _move_back(self, node: Node, sources: Iterable[str], position: int) -> None:
        """Looks for an inode at its earlier paths, as the reset may have undone its renames."""
        with suppress(OSError, NotFound, PermissionDenied):
            self._posix.stat(self._tree.ref(node)._replace(position=position))
            return
        for path in sources:
            if path.startswith(self._tree.prefix):
                with suppress(NotFound, PermissionDenied):
                    self._posix.stat(EntryRef(path, (), position, node.entry.inode))
                    self._tree.relocate(node, path)
                    return

    def _is_unchanged(self, node: Node, position: int) -> bool:
        try:
            file = self._tree.ref(node)._replace(position=position)
            return self._posix.stat(file).etag == node.etag
        except (OSError, NotFound):
            return False


def _place(node: Node, history: History, known: dict[Node, Place]) -> Place:
    """Returns a node's place in the replayed log. `known` caches the results."""
    top, below = node, []
    while top not in known and top.last_name is not None:
        below.append((top, *top.last_name))
        top = top.last_name[0]
    if top not in known:
        known[top] = history.find(top.entry.inode, None, top.entry.path)
    for each, directory, text in reversed(below):
        name = f"{text}/" if each.entry.is_dir else text
        known[each] = history.find(each.entry.inode, known[directory], name)
    return known[node]
