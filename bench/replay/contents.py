"""What the bytes of each block are, so that every byte read can be checked without a copy."""

from __future__ import annotations

import functools

import numpy as np
from numpy.typing import NDArray

KEY_BYTES = 16
_ODD_FACTOR = 0x9E37_79B9_7F4A_7C15
"""Multiplying by it spreads a number over 64 bits, and keeps different numbers apart."""


def keys_of(blocks: tuple[int, ...]) -> NDArray[np.uint8]:
    """Keys of blocks, uint8[blocks, 16]: the number, little endian, and its complement."""
    numbers = np.array(blocks, dtype="<u8")
    return np.stack([numbers, ~numbers], axis=1).view(np.uint8).reshape(len(blocks), KEY_BYTES)


def write_contents(block: int, memory: NDArray[np.uint8]) -> None:
    """Fills `memory`, uint8[block_bytes], with bytes of which every word differs by block."""
    words = memory.view(np.uint64)
    np.bitwise_xor(_noise(len(words)), np.uint64(block * _ODD_FACTOR % 2**64), out=words)


def is_right(block: int, memory: NDArray[np.uint8], scratch: NDArray[np.uint8]) -> bool:
    """Whether `memory` holds exactly the bytes of `block`; `scratch` is as large, overwritten."""
    write_contents(block, scratch)
    return bool(np.array_equal(memory, scratch))


@functools.cache
def _noise(words: int) -> NDArray[np.uint64]:
    return np.random.default_rng(0).integers(2**64, size=words, dtype=np.uint64)
