"""Decides which tensor-parallel ranks hold the same KV, and how a rank's heads are stored."""

from __future__ import annotations

import hashlib
import json
import math
from dataclasses import dataclass
from typing import Any

from holdfast.engines._identity.fingerprint import Fields


@dataclass(frozen=True, slots=True)
class Heads:
    """One of the equal slices into which a rank's KV heads of some layers are divided."""

    ranks: int
    """The number of ranks that hold different heads. Any further ranks are replicas of those."""
    slices: int = 1
    index: int = 0


def distinct_ranks(spec: Any, size: int, replicas: int = 1) -> int:
    """Returns how many of `size` ranks hold different KV of a layer with `spec`.

    `replicas` is the number of ranks to which the layer's projection gives the same head. The
    model's configuration does not reveal it, because layers may differ in their number of heads.
    """
    if getattr(spec, "tp_replicated", False):
        return 1
    most = getattr(spec, "max_tp_shards", None)
    if most is not None and size % most == 0:
        return int(most)
    return size // replicas if getattr(spec, "num_kv_heads", None) == 1 else size


def slices_of(spec: Any, ranks: int, store_size: int) -> int:
    """Returns into how many slices a rank's heads are cut to match `store_size` ranks' shards."""
    if not hasattr(spec, "num_kv_heads") or spec.max_tp_shards is not None:
        return 1
    return math.gcd(spec.num_kv_heads * ranks, store_size) // ranks


@dataclass(frozen=True, slots=True)
class KvShard:
    """The part of each block of a KV group that one worker holds.

    Its identity depends only on its content, so all workers with the same content share a space.
    """

    group: int
    label: str
    """The readable part of the space's name, such as "l0-31.h0-7"."""
    fields: Fields
    """The shard's fingerprint fields: its layers, heads, layout and canary."""
    block_bytes: int
    writes: bool
    """Whether this worker stores the shard. Only one of the workers with the same shard does."""
    pages: int | None = None
    """The key of the shard's pages in the worker's memory, or None if that is `group`."""
    parts: int = 1
    """The number of stored blocks into which each of the engine's blocks is split."""
    cut: tuple[KvShard, ...] = ()
    """Alternative shards that store the same data in smaller parts, if its blocks are large."""
    readers: int = 1
    """The number of this host's workers that hold the shard, and so fetch it together."""

    @property
    def identity(self) -> str:
        """A digest of `fields`, which is equal for workers that hold the same KV shard."""
        content = json.dumps(self.fields, sort_keys=True, separators=(",", ":"))
        return hashlib.sha256(content.encode()).hexdigest()
