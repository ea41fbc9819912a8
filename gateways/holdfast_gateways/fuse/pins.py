"""Lets an open succeed although other clients keep replacing its file.

The kernel first looks a name up, and then opens the inode that it has found. If that inode is gone
by then, the open gets ESTALE, and the kernel retries once. After such a failure, each lookup of the
name also opens (pins) the file, and the open can fall back on that pin.
"""

from __future__ import annotations

from collections import deque
from threading import Lock
from time import monotonic

from holdfast import FileStat, PinnedFile
from holdfast_gateways.fuse.tree import Node
from holdfast_kvstore.runtime.lru import LruCache

_NAMES_MAX = _PINS_MAX = 1024
_KEPT_S = 60.0


class Pins:
    """The files that lookups have pinned. Those that no open takes are closed. Thread-safe."""

    def __init__(self) -> None:
        self._lock = Lock()
        self._contended: LruCache[str, float] = LruCache(_NAMES_MAX)
        """The time until which lookups of each name pin their file. The key is the name without its
        directory, because the directory may be replaced too."""
        self._pins: deque[tuple[float, Node, PinnedFile[FileStat]]] = deque()
        """The pins, oldest first, each with the time of its lookup."""

    def note_replaced(self, node: Node) -> None:
        """Marks a node's name as contended, because an open found the file already replaced."""
        if node.last_name is not None:
            self._contended.put(node.last_name[1], monotonic() + _KEPT_S)

    def is_contended(self, text: str) -> bool:
        """Returns whether a lookup of this name should pin what it finds."""
        return (until_s := self._contended.peek(text)) is not None and monotonic() < until_s

    def add(self, node: Node, pinned: PinnedFile[FileStat], since_s: float) -> None:
        with self._lock:
            self._pins.append((since_s, node, pinned))
        self.expire()

    def take(self, node: Node) -> tuple[PinnedFile[FileStat] | None, float]:
        """Removes and returns a pin of the node's last seen version, and its lookup time."""
        with self._lock:
            for pin in reversed(self._pins):
                if pin[1] is node and pin[2].info.etag == node.entry.etag:
                    self._pins.remove(pin)
                    return pin[2], pin[0]
        return None, 0.0

    def expire(self) -> None:
        with self._lock:
            pins, oldest_s = self._pins, monotonic() - _KEPT_S
            while pins and (len(pins) > _PINS_MAX or pins[0][0] < oldest_s):
                pins.popleft()[2].close()
