"""A bounded cache that evicts the least recently used entries."""

from __future__ import annotations

from collections import OrderedDict
from threading import Lock
from typing import Generic, TypeVar

Key = TypeVar("Key")
Value = TypeVar("Value")


class LruCache(Generic[Key, Value]):
    """Holds entries up to a total size, in the unit that `put` is given. Thread-safe."""

    def __init__(self, capacity: int) -> None:
        self.capacity = capacity
        """The limit on the total size. Lowering it takes effect at the next `put`."""
        self._entries: OrderedDict[Key, tuple[Value, int]] = OrderedDict()
        self._size = 0
        self._lock = Lock()

    def __len__(self) -> int:
        return len(self._entries)

    def __contains__(self, key: Key) -> bool:
        return key in self._entries

    def get(self, key: Key) -> Value | None:
        """Returns the value of `key` or None, and marks the entry as the most recently used."""
        with self._lock:
            if (entry := self._entries.get(key)) is None:
                return None
            self._entries.move_to_end(key)
            return entry[0]

    def peek(self, key: Key) -> Value | None:
        """Returns the value of `key` or None, and does not count that as a use."""
        entry = self._entries.get(key)
        return None if entry is None else entry[0]

    def put(self, key: Key, value: Value, size: int = 1) -> list[tuple[Key, Value]]:
        """Adds or replaces an entry. Returns the entries that were evicted to make room."""
        evicted = []
        with self._lock:
            # Overwrite instead of deleting first, so that the lock-free `peek` never misses it.
            former, self._entries[key] = self._entries.get(key), (value, size)
            self._entries.move_to_end(key)
            self._size += size if former is None else size - former[1]
            while self._size > self.capacity:
                oldest, (dropped, freed) = self._entries.popitem(last=False)
                self._size -= freed
                evicted.append((oldest, dropped))
        return evicted

    def pop(self, key: Key) -> Value | None:
        with self._lock:
            value, size = self._entries.pop(key, (None, 0))
            self._size -= size
        return value

    def keys(self) -> list[Key]:
        """Returns the keys, the least recently used first."""
        with self._lock:
            return list(self._entries)

    def clear(self) -> None:
        with self._lock:
            self._entries.clear()
            self._size = 0
