"""The part of each block of a KV group that one worker holds."""

from __future__ import annotations

import hashlib
import json
from dataclasses import dataclass

from holdfast.engines._identity.fingerprint import Fields


@dataclass(frozen=True, slots=True)
class Shard:
    """Named by what it holds, so that whoever holds the same shares it."""

    group: int
    label: str
    """For people: "l0-31.h0-7"."""
    fields: Fields
    """Layers, heads, layout and canary: what its bytes depend on."""
    block_bytes: int
    writes: bool
    """Whether this worker stores it; of workers that hold the same, one does."""
    pages: int | None = None
    """The number of its pages in the worker's memory; None if it is that of the group."""

    @property
    def identity(self) -> str:
        """Equal for workers that hold the same."""
        content = json.dumps(self.fields, sort_keys=True, separators=(",", ":"))
        return hashlib.sha256(content.encode()).hexdigest()
