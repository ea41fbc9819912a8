"""Divides a block into tiles, the unit that a GPU's threads copy."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

import numpy as np
import numpy.typing as npt

TILE_BYTES_MAX = 2_048
"""The size limit of a tile. It is small enough to spread a block over all GPU threads, and large
enough to keep each thread busy."""
TILE = np.dtype(
    [("address", np.int64), ("stride", np.int64), ("place", np.int64), ("nbytes", np.int64)]
)
"""The struct `Tile` of paged_copy.cu. The tile's `nbytes` bytes of block i are at `address` + i *
`stride` in the GPU's pages, and at offset `place` in the block's staging slot."""

Tiles = npt.NDArray[Any]
"""An array of TILE records that covers one block, in the order of its bytes."""


class Runs(NamedTuple):
    """One part of each block, as strided runs of bytes. `address` is its start in block 0."""

    address: int
    block_stride: int
    run_bytes: int
    runs: int = 1
    run_stride: int = 0


Layout = tuple[Runs, ...]
"""The parts of a block, in order."""


def tiles_of(layout: Sequence[Runs]) -> Tiles:
    """Returns the tiles of the blocks of `layout`."""
    parts = []
    for plane in layout:
        offsets = np.arange(0, plane.run_bytes, TILE_BYTES_MAX)
        part = np.empty((plane.runs, len(offsets)), TILE)
        starts = plane.address + np.arange(plane.runs) * plane.run_stride
        part["address"] = starts[:, np.newaxis] + offsets
        part["stride"] = plane.block_stride
        part["nbytes"] = np.minimum(TILE_BYTES_MAX, plane.run_bytes - offsets)
        parts.append(part.ravel())
    tiles = np.concatenate(parts)
    tiles["place"] = np.cumsum(tiles["nbytes"]) - tiles["nbytes"]
    return tiles


def tiled_bytes(tiles: Tiles) -> int:
    """Returns the size of one block."""
    return int(tiles["nbytes"].sum())
