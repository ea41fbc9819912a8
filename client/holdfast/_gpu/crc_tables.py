"""The CRC-32C tables that `paged_sum` in paged_copy.cu uses."""

from __future__ import annotations

import numpy as np
import numpy.typing as npt

from holdfast._gpu.tiles import Tiles
from holdfast_native import crc32c

_ONE = 1 << 31
"""The polynomial 1 in the reflected bit order of CRC-32C."""


def steps() -> npt.NDArray[np.uint32]:
    """Returns uint32[4, 256]: the CRC remainder of each byte followed by 0 to 3 zero bytes."""
    rows = [[_shifted(byte, 1 + zeros) for byte in range(256)] for zeros in range(4)]
    return np.array(rows, np.uint32)


def factors(tiles: Tiles) -> npt.NDArray[np.uint32]:
    """Returns x^n mod the CRC polynomial for each tile, where n is the number of bits that follow
    the tile in its block."""
    found = [_ONE]
    for nbytes in tiles["nbytes"][:0:-1].tolist():
        found.append(_shifted(found[-1], nbytes))
    return np.array(found[::-1], np.uint32)


def _shifted(register: int, nbytes: int) -> int:
    """Returns the value of the CRC register after it has processed `nbytes` zero bytes."""
    data = register.to_bytes(4, "little").ljust(nbytes, b"\0")[:nbytes]
    return crc32c(data) ^ crc32c(bytes(nbytes)) ^ (register >> 8 * nbytes)
