"""Finds the longest prefix for which every attention group has the blocks it needs."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal

import numpy as np
import numpy.typing as npt

Kind = Literal["full", "window", "chunk", "state", "uncached"]


@dataclass(frozen=True, slots=True)
class KvGroup:
    """Layers that share one block table."""

    number: int
    block_tokens: int
    kind: Kind = "full"
    """What a token attends to: the whole prefix, a sliding window, its chunk, or the previous
    recurrent state. An "uncached" group is not stored, because after a hit the engine recomputes it
    or does not need it."""
    window_tokens: int = 0
    """The length of the window (including the next token) or of the chunk."""
    context_ranks: int = 1
    """Ranks over which decode context parallelism spreads the tokens of one block."""

    def first_needed(self, tokens: int) -> int:
        """Returns the first block that the token after a prefix of `tokens` attends to."""
        match self.kind:
            case "full":
                return 0
            case "window":
                return max(0, tokens - self.window_tokens + 1) // self.block_tokens
            case "chunk":
                return tokens // self.window_tokens * self.window_tokens // self.block_tokens
            case "state":
                return (tokens - 1) // self.block_tokens
            case "uncached":
                return tokens // self.block_tokens

    def serves_hits(self, place: int, align: int) -> bool:
        """Returns whether any hit needs block `place`, given that hits are multiples of `align`
        tokens. A short window needs only the last blocks before each such boundary."""
        boundary = -(-(place + 1) * self.block_tokens // align) * align
        return self.kind != "window" or self.first_needed(boundary) <= place


def stored_groups(groups: Sequence[KvGroup]) -> tuple[KvGroup, ...]:
    """Returns the groups whose blocks are stored and loaded."""
    return tuple(group for group in groups if group.kind != "uncached")


def is_plain(groups: Sequence[KvGroup]) -> bool:
    """Returns whether there is only one group, and it has full attention. Only then can the engine
    keep the blocks before the first failure of a load. With other kinds of groups, it may not have
    allocated those blocks."""
    return [group.kind for group in groups] == ["full"]


def longest_hit(
    groups: Sequence[KvGroup],
    found: Sequence[npt.NDArray[np.bool_]],
    computed: int,
    limit: int,
    align: int,
) -> int:
    """Returns the length in tokens of the longest loadable prefix, which is at least `computed`.

    `found` has a mask of the stored blocks for each group. The engine already has the first
    `computed` tokens, so their blocks need not be stored. A hit is at most `limit` tokens long, and
    is a multiple of `align`, which every group's block size divides.
    """
    missing = [np.concatenate(([0], np.cumsum(~stored))) for stored in found]
    for group, stored in zip(groups, found, strict=True):
        limit = min(limit, _usable_tokens(group, stored, computed))
    for tokens in range(limit // align * align, computed, -align):
        for group, lacks in zip(groups, missing, strict=True):
            first = max(group.first_needed(tokens), computed // group.block_tokens)
            end = tokens // group.block_tokens
            if first < end and lacks[end] != lacks[first]:
                break
        else:
            return tokens
    return computed


def _usable_tokens(group: KvGroup, stored: npt.NDArray[np.bool_], computed: int) -> int:
    """Returns the upper bound that this group puts on the length of a hit, in tokens."""
    if group.kind == "full":
        first = min(computed // group.block_tokens, len(stored))
        if not stored[first:].all():
            return (first + int(np.argmin(stored[first:]))) * group.block_tokens
    return len(stored) * group.block_tokens
