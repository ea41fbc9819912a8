"""Checks whether engines can share chunks, by the shapes of their KV shards and their hash seed."""

from __future__ import annotations

import hashlib
import os
import sys
from threading import Lock

from holdfast.engines.lmcache.object_name import ObjectName, UnfitNameError
from holdfast.engines.lmcache.spaces import FAMILIES_MAX
from holdfast_kvstore.runtime.lru import LruCache

_WORLD_SIZE_SHIFT = 24
"""LMCache packs the number of KV shards into the top byte of a name's rank."""
_TAG_BYTES = 8
_VLLM_HASHES = "vllm.v1.core.kv_cache_utils"


class ShardShapes:
    """Adds a digest of an object's tensor shapes to its key, if its engine has several shards.

    LMCache names a shard by its number and the number of shards. Half of the heads (tensor
    parallelism) and half of the layers (pipeline parallelism) therefore have the same name and the
    same size, and differ only in shape.
    """

    def __init__(self) -> None:
        self._lock = Lock()
        self._tags: LruCache[str, bytes] = LruCache(FAMILIES_MAX)
        """The key suffix with the digest of the shapes, by family."""

    def learn(self, model: str, rank: int, group: int, shapes: str, *, overwrite: bool) -> None:
        """Records the shapes of a family's objects. Known shapes change only with `overwrite`."""
        if rank >> _WORLD_SIZE_SHIFT <= 1:
            return
        family = f"{model}@{rank:08x}@{group:x}"
        tag = b"/" + hashlib.sha256(shapes.encode()).digest()[:_TAG_BYTES]
        with self._lock:
            if overwrite or self._tags.get(family) is None:
                self._tags.put(family, tag)

    def tagged(self, name: ObjectName) -> ObjectName:
        """Returns the name with its family's digest.

        Raises UnfitNameError if that is too long, or if the name needs a digest that is unknown.
        """
        if name.rank >> _WORLD_SIZE_SHIFT <= 1:
            return name
        if (tag := self._tags.peek(name.family)) is None:
            raise UnfitNameError("unknown_shapes")
        return name.with_suffix(tag)


def starts_at_random() -> bool:
    """Returns whether LMCache seeds its chunk hashes with a value that is random in each process.

    If vLLM is installed beside LMCache's server, the seed is vLLM's `NONE_HASH`. Older versions of
    vLLM make it random unless PYTHONHASHSEED is set, whatever the algorithm. This function imports
    nothing, and inspects only the modules that LMCache has loaded.
    """
    hashes = sys.modules.get(_VLLM_HASHES)
    taken = getattr(hashes, "NONE_HASH", None) is not None
    fixed = hasattr(hashes, "DEFAULT_NONE_HASH_SEED") or "PYTHONHASHSEED" in os.environ
    return taken and not fixed
