"""The caches of a process. Every entry belongs to one mount, and thus to one key."""

from __future__ import annotations

import os
from collections import OrderedDict
from collections.abc import Callable, Hashable
from threading import Lock
from typing import Any, TypeVar, cast

import lance

from holdfast.errors import ConfigInvalid

_VARIABLE = "HOLDFAST_VECTOR_CACHE_MIB"
_ENTRY_BYTES = 512
Value = TypeVar("Value")


def _capacity_bytes() -> int:
    text = os.environ.get(_VARIABLE, "2048")
    if not (text.isascii() and text.isdigit() and 16 <= int(text) < 2**30):
        raise ConfigInvalid(f"{_VARIABLE} is {text!r}, it must be a number of at least 16")
    return int(text) << 20


class Cache:
    """The most recently used bytes and arrays. Thread-safe."""

    def __init__(self, capacity_bytes: int) -> None:
        self._free_bytes = capacity_bytes
        self._entries: OrderedDict[Hashable, tuple[Any, int]] = OrderedDict()
        self._lock = Lock()

    def find(self, key: Hashable) -> Any:
        """Returns the value of `key`, or None."""
        with self._lock:
            if key not in self._entries:
                return None
            self._entries.move_to_end(key)
            return self._entries[key][0]

    def get(self, key: Hashable, load: Callable[[], Value]) -> Value:
        """Returns the value of `key`, and calls `load` if it is not cached."""
        if (found := self.find(key)) is not None:
            return cast(Value, found)
        value = load()
        size = len(value) if isinstance(value, bytes) else getattr(value, "nbytes", 0)
        with self._lock:
            if key not in self._entries:
                self._entries[key] = (value, size + _ENTRY_BYTES)
                self._free_bytes -= size + _ENTRY_BYTES
            while self._free_bytes < 0:
                self._free_bytes += self._entries.popitem(last=False)[1][1]
        return value


_SHARE_BYTES = _capacity_bytes() // 16
CACHE = Cache(9 * _SHARE_BYTES)
"""Blocks of files and of vectors, and the columns of keys and metadata."""
SESSION = lance.Session(
    index_cache_size_bytes=6 * _SHARE_BYTES, metadata_cache_size_bytes=_SHARE_BYTES
)
"""Lance's caches, whose keys start with the URI of the dataset."""
