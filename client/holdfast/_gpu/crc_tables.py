"""The CRC-32C tables that `paged_sum` in paged_copy.cu uses."""

from __future__ import annotations

import numpy as np
import numpy.typing as npt

from holdfast._gpu.tiles import Tiles
from holdfast_native import crc32c

_ONE = 1 << 31
"""The lowest bit comes first."""


def steps() -> npt.NDArray[np.uint32]:
    """uint32[4, 256]: the remainder of each byte with 0 to 3 zeros behind it."""
    rows = [[_shifted(byte, 1 + zeros) for byte in range(256)] for zeros in range(4)]
    return np.array(rows, np.uint32)


def factors(tiles: Tiles) -> npt.NDArray[np.uint32]:
    """uint32[tiles]: x to the number of bits that a block has behind each of them."""
    found = [_ONE]
    for nbytes in tiles["nbytes"][:0:-1].tolist():
        found.append(_shifted(found[-1], nbytes))
    return np.array(found[::-1], np.uint32)


def _shifted(register: int, nbytes: int) -> int:
    """What a CRC's register holds after so many zeros: the remainder of its own bytes in their
    place, and those of them that were not shifted out."""
    data = register.to_bytes(4, "little").ljust(nbytes, b"\0")[:nbytes]
    return crc32c(data) ^ crc32c(bytes(nbytes)) ^ (register >> 8 * nbytes)
