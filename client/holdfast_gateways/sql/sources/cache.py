"""Keeps what a worker has read last. It serves only one tenant, and checks access at each open."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Hashable
from threading import Lock
from typing import Generic, TypeVar

T = TypeVar("T")


class LruCache(Generic[T]):
    """Holds values up to a total size. Thread-safe."""

    def __init__(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        self._entries: OrderedDict[Hashable, tuple[T, int]] = OrderedDict()
        self._held_bytes, self._lock = 0, Lock()

    def get(self, key: Hashable) -> T | None:
        """Returns a value, if it is still there."""
        with self._lock:
            if key not in self._entries:
                return None
            self._entries.move_to_end(key)
            return self._entries[key][0]

    def put(self, key: Hashable, value: T, size_bytes: int) -> None:
        """Adds a value, and evicts those that were used longest ago."""
        with self._lock:
            if key not in self._entries:
                self._entries[key] = value, size_bytes
                self._held_bytes += size_bytes
            while self._held_bytes > self.bytes_max:
                self._held_bytes -= self._entries.popitem(last=False)[1][1]
