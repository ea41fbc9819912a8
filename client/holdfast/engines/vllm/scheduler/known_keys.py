"""A bounded set of keys that expire."""

from __future__ import annotations

from collections.abc import Callable

from holdfast_kvstore.runtime.lru import LruCache

Key = tuple[int, bytes]
"""A block: its KV group and its key."""


class KnownKeys:
    """A bounded set whose members are forgotten after a time; the oldest make room."""

    def __init__(self, keys_max: int, seconds: float, clock: Callable[[], float]) -> None:
        self._seconds = seconds
        self._clock = clock
        self._until: LruCache[Key, float] = LruCache(keys_max)

    def add(self, key: Key) -> None:
        """Remembers `key` from now on."""
        self._until.put(key, self._clock() + self._seconds)

    def discard(self, key: Key) -> None:
        """Forgets `key`."""
        self._until.pop(key)

    def clear(self) -> None:
        """Forgets all."""
        self._until.clear()

    def __contains__(self, key: Key) -> bool:
        until = self._until.peek(key)
        if until is None:
            return False
        if until > self._clock():
            return True
        self._until.pop(key)
        return False

    def __len__(self) -> int:
        return len(self._until)
