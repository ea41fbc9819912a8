"""The keys of a prefix that ends inside of a block, and the state of a search for them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from holdfast.engines._core.pending_call import PendingCall
from holdfast.engines.vllm.scheduler.block_lookup import Lookup
from holdfast.engines.vllm.scheduler.groups import KvGroup
from holdfast.engines.vllm.step import Blocks


@dataclass(frozen=True, slots=True)
class Tail:
    """The blocks of a prefix of `tokens` tokens after `start`, the last multiple of `align`."""

    start: int
    tokens: int
    digest: bytes
    """Covers everything that the KV of the prefix depends on."""

    def key(self, place: int) -> bytes:
        return self.digest[:28] + place.to_bytes(4, "big")

    def places(self, group: KvGroup) -> range:
        """Returns the positions of the group's blocks that the next token attends to."""
        first = max(self.start // group.block_tokens, group.first_needed(self.tokens))
        return range(first, -(-self.tokens // group.block_tokens))

    def blocks(self, group: KvGroup, ids: Sequence[int]) -> Blocks:
        """Returns those blocks. `ids` are the engine's blocks at `places`."""
        places = self.places(group)
        keys = tuple(map(self.key, places))
        return Blocks(group.number, keys, tuple(ids), places.start, is_tail=True)


@dataclass(slots=True)
class TailSearch:
    """A request's search for a tail. A decoder knows its length. A next turn does not, and first
    probes one space for a tail of each possible length."""

    candidates: Sequence[Tail] = ()
    probe: PendingCall | None = None
    tail: Tail | None = None
    lookup: Lookup | None = None
    """The lookup of all blocks of `tail`."""
