"""The files that lack changes which the mount had accepted."""

from __future__ import annotations

from holdfast_gateways.fuse.protocol import failure
from holdfast_kvstore.runtime.lru import LruCache

_FILES_MAX = 100_000
_ANY = 0
"""Stands for the whole mount where an inode is expected."""


class Losses:
    """Thread-safe. It outlasts the handles, because many programs ignore a failed `close`."""

    def __init__(self) -> None:
        self._incomplete: LruCache[int, int] = LruCache(_FILES_MAX)
        """The error number, by inode."""
        self._unreported: LruCache[int, int] = LruCache(_FILES_MAX)

    def add(self, inode: int, number: int, *, is_reported: bool) -> None:
        """Notes a loss. Unless a handle reports it, the next `fsync` does, and the file's."""
        self._incomplete.put(inode, number)
        if not is_reported:
            self._unreported.put(inode, number)
            self._unreported.put(_ANY, number)

    def check_complete(self, inode: int) -> None:
        """Raises the error that has cost a file some of its changes."""
        if number := self._incomplete.peek(inode):
            raise failure(number)

    def report(self, inode: int = _ANY) -> None:
        """Raises, once, a loss of this file, or any loss that nobody has been told of."""
        own, other = self._unreported.pop(inode), self._unreported.pop(_ANY)
        if number := own or other:
            raise failure(number)

    def clear(self, inode: int) -> None:
        """Notes that a file is as its writer wants it again."""
        self._incomplete.pop(inode)
        self._unreported.pop(inode)
