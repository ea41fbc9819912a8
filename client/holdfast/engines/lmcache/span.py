"""LMCache's host memory: its pool, the blocks of one object, and the views of one call."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
import numpy.typing as npt

from holdfast import Region, Segments
from holdfast.engines._core.parts import PARTS_MAX, equal_parts
from holdfast.engines._core.space_handle import CLOSE_S
from holdfast_kvstore.policies import LIMITS
from holdfast_kvstore.segments import Plane
from holdfast_native import Region as NativeRegion


class Pool:
    """LMCache's L1 memory pool as one region. LMCache keeps it mapped until its adapters close."""

    def __init__(self, address: int, nbytes: int) -> None:
        self.address = address
        native = NativeRegion.from_address(address, nbytes, None, readonly=False)
        self.region = Region(native, None, 1, CLOSE_S)

    def holds(self, address: int, nbytes: int) -> bool:
        return 0 <= address - self.address <= self.region.nbytes - nbytes


@dataclass(frozen=True, slots=True)
class ObjectSize:
    """An object's size, and the fewest equal blocks into which it must be split to be stored."""

    object_bytes: int
    parts: int

    @classmethod
    def of(cls, object_bytes: int, block_bytes_max: int = LIMITS.block_bytes_max) -> ObjectSize:
        """Raises ValueError for a size that cannot be cut into equal blocks."""
        parts = equal_parts(object_bytes, block_bytes_max)
        if parts is not None:
            return cls(object_bytes, parts)
        raise ValueError(
            f"an object of {object_bytes} bytes cannot be split into at most {PARTS_MAX} equal "
            "blocks"
        )

    @property
    def part_bytes(self) -> int:
        return self.object_bytes // self.parts


class UnfitMemoryError(Exception):
    """Memory that a transfer cannot use."""


class Span:
    """The address range from the first byte to the last byte of a call's views.

    A range outside the known pool becomes a temporary region, which keeps the views alive while the
    call may access them. The bytes between views are never accessed, and need not be mapped.
    """

    def __init__(self, views: Sequence[memoryview], writable: bool) -> None:
        """Raises UnfitMemoryError if a view is not contiguous, or is read-only but `writable`."""
        for view in views:
            if not view.c_contiguous:
                raise UnfitMemoryError("a buffer is not contiguous")
            if writable and view.readonly:
                raise UnfitMemoryError("a buffer to load into is read-only")
        arrays = [np.frombuffer(view, dtype=np.uint8) for view in views]
        addresses = np.array([array.ctypes.data for array in arrays], dtype=np.int64)
        self._views = arrays
        self._first = int(addresses.min())
        end = max(int(at) + array.nbytes for at, array in zip(addresses, arrays, strict=True))
        self._nbytes = end - self._first
        self._readonly = not writable
        self._offsets: npt.NDArray[np.int64] = addresses - self._first

    @property
    def __array_interface__(self) -> dict[str, Any]:
        return {
            "data": (self._first, self._readonly),
            "shape": (self._nbytes,),
            "typestr": "|u1",
            "version": 3,
        }

    def locate(self, pool: Pool | None, size: ObjectSize) -> tuple[Region | None, Segments]:
        """Returns a temporary region (None inside `pool`) and the segments of all blocks, ordered
        by object. Raises HoldfastError."""
        if pool is not None and pool.holds(self._first, self._nbytes):
            own, region, base = None, pool.region, self._first - pool.address
        else:
            own = Region.transient(self, size.part_bytes, CLOSE_S)
            region, base = own, 0
        parts = np.arange(size.parts, dtype=np.int64) * size.part_bytes
        offsets = (self._offsets[:, None] + parts).reshape(-1)
        plane = Plane(region, base=base, block_stride=1, run_bytes=size.part_bytes)
        return own, Segments.paged([plane], offsets)
