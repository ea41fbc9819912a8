"""Finds the positions of objects in their prefixes, which LMCache's stores do not state."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from holdfast.engines.lmcache.object_name import ObjectName
from holdfast_kvstore.runtime.lru import LruCache

_OBJECTS_MAX = 131_072


class Positions:
    """Learns positions from lookups, which precede stores and list a prompt's chunks in order."""

    def __init__(self) -> None:
        self._known: LruCache[bytes, int] = LruCache(_OBJECTS_MAX)

    def learn(self, names: Sequence[ObjectName | None]) -> None:
        following: Counter[str] = Counter()
        for name in filter(None, names):
            self._known.put(name.key, following[name.family])
            following[name.family] += 1

    def of(self, names: Sequence[ObjectName | None]) -> list[int]:
        """Returns the positions of the objects of a store. An object that was not looked up gets
        the position after that of the previous object of the same KV shard."""
        following: Counter[str] = Counter()
        positions = [0] * len(names)
        for index, name in enumerate(names):
            if name is not None:
                known = self._known.peek(name.key)
                positions[index] = following[name.family] if known is None else known
                following[name.family] = positions[index] + 1
        return positions
