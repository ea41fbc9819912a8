"""The process-wide caches. Each entry belongs to one `Mount` (one access key's view of an index),
so access keys never share entries."""

from __future__ import annotations

import os
from collections.abc import Callable, Hashable
from typing import Any, TypeVar, cast

import lance

from holdfast.errors import ConfigInvalid
from holdfast_kvstore.runtime.lru import LruCache

_VARIABLE = "HOLDFAST_VECTOR_CACHE_MIB"
_ENTRY_BYTES = 512
Value = TypeVar("Value")


def _capacity_bytes() -> int:
    text = os.environ.get(_VARIABLE, "2048")
    if not (text.isascii() and text.isdigit() and 16 <= int(text) < 2**30):
        raise ConfigInvalid(f"{_VARIABLE} is {text!r}, it must be a number of at least 16")
    return int(text) << 20


class Cache(LruCache[Hashable, Any]):
    """An LRU cache of bytes and arrays."""

    def load(self, key: Hashable, load: Callable[[], Value]) -> Value:
        """Returns the value of `key`, and calls `load` if it is not cached."""
        if (found := self.get(key)) is not None:
            return cast(Value, found)
        value = load()
        size = len(value) if isinstance(value, bytes) else getattr(value, "nbytes", 0)
        self.put(key, value, size + _ENTRY_BYTES)
        return value


_SHARE_BYTES = _capacity_bytes() // 16
CACHE = Cache(9 * _SHARE_BYTES)
"""Blocks of files and of vectors, and the columns of keys and metadata."""
SESSION = lance.Session(
    index_cache_size_bytes=6 * _SHARE_BYTES, metadata_cache_size_bytes=_SHARE_BYTES
)
"""Lance's caches, whose keys start with the URI of the dataset."""
