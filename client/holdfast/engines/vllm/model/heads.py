"""Decides which tensor-parallel ranks hold the same KV, and how a rank's heads are stored."""

from __future__ import annotations

import hashlib
import json
import math
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from holdfast.engines._identity.fingerprint import Fields


@dataclass(frozen=True, slots=True)
class Heads:
    """One of the equal slices into which a rank's KV heads of some layers are divided."""

    ranks: int
    """The number of ranks that hold different heads. Consecutive ranks beyond it are replicas."""
    slices: int = 1
    index: int = 0


def distinct_ranks(spec: Any, size: int, replicas: int = 1) -> int:
    """Returns how many of `size` ranks hold different KV of a layer with `spec`.

    replicas: the ranks that the layer's projection is known to give the same head. The model's
    configuration cannot tell, because its layers may differ in their number of heads.
    """
    if getattr(spec, "tp_replicated", False):
        return 1
    most = getattr(spec, "max_tp_shards", None)
    if most is not None and size % most == 0:
        return int(most)
    return size // replicas if getattr(spec, "num_kv_heads", None) == 1 else size


def slices_of(spec: Any, ranks: int, store_size: int) -> int:
    """Returns the number of slices that make a rank's shards those of `store_size` ranks."""
    if not hasattr(spec, "num_kv_heads") or spec.max_tp_shards is not None:
        return 1
    return math.gcd(spec.num_kv_heads * ranks, store_size) // ranks


def replicas_by_layer(
    models: Iterable[Any], layers: Mapping[str, Any], size: int
) -> dict[str, int]:
    """Returns the number of ranks with the same KV head, for the layers whose module proves it.

    models: torch modules. layers: the engine's attention layers by name. The proof is a single
    `QKVParallelLinear` beside the layer that was built for all `size` ranks.
    """
    names = {id(layer): name for name, layer in layers.items()}
    found = {}
    for parent in (module for model in models for module in model.modules()):
        children = list(parent.children())
        attention = [names[id(child)] for child in children if id(child) in names]
        projections = [child for child in children if hasattr(child, "num_kv_head_replicas")]
        if len(attention) == len(projections) == 1:
            replicas = projections[0].num_kv_head_replicas
            if projections[0].total_num_kv_heads * replicas == size:
                found[attention[0]] = replicas
    return found


@dataclass(frozen=True, slots=True)
class KvShard:
    """The part of each block of a KV group that one worker holds.

    It is named by what it holds, so that whoever holds the same shares it.
    """

    group: int
    label: str
    """For people: "l0-31.h0-7"."""
    fields: Fields
    """Layers, heads, layout and canary: what its bytes depend on."""
    block_bytes: int
    """Of one stored block."""
    writes: bool
    """Whether this worker stores it; of workers that hold the same, one does."""
    pages: int | None = None
    """The number of its pages in the worker's memory; None if it is that of the group."""
    parts: int = 1
    """The stored blocks that it has of each of the engine's blocks."""
    cut: tuple[KvShard, ...] = ()
    """Shards that together hold the same in smaller parts, if its blocks are large."""

    @property
    def identity(self) -> str:
        """Equal for workers that hold the same."""
        content = json.dumps(self.fields, sort_keys=True, separators=(",", ":"))
        return hashlib.sha256(content.encode()).hexdigest()
