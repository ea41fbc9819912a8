"""Splits an engine's block into parts when it exceeds the largest stored block."""

from __future__ import annotations

from collections.abc import Sequence

from holdfast_kvstore.policies import LIMITS

PARTS_MAX = 1_024
"""The most parts into which one engine block is split."""


def equal_parts(nbytes: int, block_bytes_max: int = LIMITS.block_bytes_max) -> int | None:
    """Returns the fewest equal parts of `nbytes` that each fit in a block, or None if none do."""
    least = max(1, -(-nbytes // block_bytes_max))
    fits = (parts for parts in range(least, PARTS_MAX + 1) if nbytes and nbytes % parts == 0)
    return next(fits, None)


def part_suffixes(parts: int) -> list[bytes]:
    """Returns the key suffix of each part. A block with only one part has no suffix."""
    return [b""] if parts == 1 else [part.to_bytes(2, "big") for part in range(parts)]


def part_keys(keys: Sequence[bytes], parts: int) -> list[list[bytes]]:
    """Returns the keys of the stored blocks, part by part."""
    return [[key + suffix for key in keys] for suffix in part_suffixes(parts)]
