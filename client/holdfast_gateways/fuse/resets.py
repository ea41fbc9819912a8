"""Keeps the programs that have a file open from reaching what a rollback or restore brings back."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from threading import Lock

import structlog

from holdfast import Change, Posix, Volume
from holdfast.errors import Expired, NotFound, PermissionDenied
from holdfast_gateways.fuse.tree import Node, Tree

_LOG = structlog.get_logger("mount")
_CHANGES_MAX = 100_000


@dataclass(slots=True)
class _History:
    """What the changes before a reset have removed."""

    is_complete: bool = False
    deleted: set[int] = field(default_factory=set)
    names: Counter[int] = field(default_factory=Counter)
    """By inode: how often it was created or linked."""
    holders: dict[str, int] = field(default_factory=dict)
    """By path: the last inode that was put or moved there."""

    def add(self, change: Change) -> None:
        if change.kind == "delete":
            self.deleted.add(change.inode)
        elif change.kind in ("put", "rename"):
            self.holders[change.path] = change.inode
            self.names[change.inode] += change.kind == "put"

    def has_removed(self, node: Node, path: str) -> bool:
        """The delete of a hard link does not count, since the file may have kept another."""
        entry = node.entry
        is_linked = not entry.is_dir and max(entry.links, self.names[entry.inode]) > 1
        is_replaced = not entry.is_dir and self.holders.get(path, entry.inode) != entry.inode
        return is_replaced or (entry.inode in self.deleted and not is_linked)


class Resets:
    """The cluster refuses every call that does not know of the last reset, until `catch_up`.

    An inode keeps its number through a reset. So the mount retires the node of each one that had
    been removed, and of each open file whose content differs now. Thread-safe.
    """

    def __init__(self, volume: Volume, posix: Posix, tree: Tree) -> None:
        self._volume = volume
        self._posix = posix
        self._tree = tree
        self._lock = Lock()
        self.on_retired: Callable[[Node], None] = lambda node: None

    def catch_up(self, position: int) -> None:
        """Takes account of the reset at a position of the change log."""
        tree = self._tree
        with self._lock:
            if position <= tree.position:
                return
            history = self._read(position)
            with tree.lock:
                nodes = [it for it in tree.nodes.values() if not it.is_retired]
                known: dict[Node, bool] = {tree.root: False}
                retired = [it for it in nodes if self._was_removed(it, history, known)]
            for node in nodes:
                is_open = node.handles and not (node.entry.is_dir or known[node])
                if is_open and not (history.is_complete and self._is_unchanged(node, position)):
                    retired.append(node)
            for node in retired:
                tree.retire(node)
                self.on_retired(node)
            tree.position = position
        ended = [it.entry.path for it in retired if it.handles and not it.is_deleted]
        _LOG.info("the volume was rolled back or restored", stale_open_files=ended[:100])

    def _read(self, until: int) -> _History:
        history, known = _History(), self._tree.position
        position = max(known, until - _CHANGES_MAX)
        is_complete = position == known
        try:
            while position < until:
                page = self._volume.changes_page(position)
                is_complete &= page.restored_position <= known
                for change in page.changes:
                    if change.position <= until:
                        history.add(change)
                position = page.position if page.more else until
        except (Expired, PermissionDenied):
            is_complete = False
        history.is_complete = is_complete
        return history

    def _was_removed(self, node: Node, history: _History, known: dict[Node, bool]) -> bool:
        """A tree is deleted by one change of its top. `known` keeps the answers."""
        below = []
        while node not in known and node.last_name is not None:
            below.append(node)
            node = node.last_name[0]
        is_removed = known.setdefault(node, False)
        for each in reversed(below):
            is_gone = each.is_deleted or each.is_retired
            is_removed = (
                is_removed or is_gone or history.has_removed(each, self._tree.ref(each).path)
            )
            known[each] = is_removed
        return is_removed

    def _is_unchanged(self, node: Node, position: int) -> bool:
        try:
            file = self._tree.ref(node)._replace(position=position)
            return self._posix.stat(file).etag == node.etag
        except (OSError, NotFound):
            return False
