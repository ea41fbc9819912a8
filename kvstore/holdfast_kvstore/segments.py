"""Segment lists: where the bytes of each block of a batch lie in registered memory.

In a paged KV layout, a block spans all layers, and each layer is a `Plane`. Block i consists of the
runs of each plane in turn. Run r has `run_bytes` bytes, and starts in the plane's region at base +
indices[i] * block_stride + r * run_stride.
"""

from __future__ import annotations

import operator
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

import numpy as np
import numpy.typing as npt

from holdfast_kvstore.errors import InvalidArgument

_INT64_MIN, _INT64_MAX = -(2**63), 2**63 - 1
Indices = npt.NDArray[np.integer] | Sequence[int]
PLANES_MAX = 4_096
"""The maximum number of planes in one `Segments`."""


class HasBytes(Protocol):
    """What a segment list needs to know of a region."""

    @property
    def nbytes(self) -> int:
        """Bytes of the region."""


@dataclass(frozen=True, slots=True)
class Plane:
    """The part of every block that is stored in one region, such as one layer's K cache."""

    region: HasBytes
    base: int
    """The offset of block 0 in the region, in bytes."""
    block_stride: int
    """The bytes from one block to the next. It may be negative or 0."""
    run_bytes: int
    """The length of one contiguous run in bytes."""
    runs: int = 1
    """The number of runs in each block."""
    run_stride: int = 0
    """The bytes from one run of a block to the next. It is ignored with a single run."""

    def __post_init__(self) -> None:
        for name in ("base", "block_stride", "run_bytes", "runs", "run_stride"):
            value = getattr(self, name)
            try:
                number = operator.index(value)
            except TypeError:
                raise InvalidArgument(
                    f"{name} of a plane is {value!r}, it must be an integer"
                ) from None
            if not _INT64_MIN <= number <= _INT64_MAX:
                raise InvalidArgument(
                    f"{name} of a plane is {number}, it must fit in a signed 64-bit integer"
                )
            object.__setattr__(self, name, number)
        if self.runs < 1 or self.run_bytes < 1:
            raise InvalidArgument(
                f"plane has {self.runs} runs of {self.run_bytes} bytes, both must be at least 1"
            )
        if self.runs > 1 and abs(self.run_stride) < self.run_bytes:
            raise InvalidArgument(
                f"runs of {self.run_bytes} bytes every {self.run_stride} bytes overlap"
            )

    @property
    def bytes_per_block(self) -> int:
        """The number of bytes of each block that are in this plane."""
        return self.runs * self.run_bytes

    def reach(self) -> tuple[int, int]:
        """Returns the start and end offsets of block 0 in the region."""
        last = self.base + (self.runs - 1) * self.run_stride
        return min(self.base, last), max(self.base, last) + self.run_bytes


@dataclass(frozen=True, slots=True, eq=False)
class Segments:
    """The locations of a batch of blocks in memory regions.

    The constructor raises InvalidArgument that names a block and plane outside its region.
    """

    planes: tuple[Plane, ...]
    indices: npt.NDArray[np.int64]
    """int64[blocks]: for each key of the batch, the index of its block in the planes."""

    def __post_init__(self) -> None:
        planes = as_planes(self.planes)
        if not 1 <= len(planes) <= PLANES_MAX:
            raise InvalidArgument(f"{len(planes)} planes, it must be 1 to {PLANES_MAX}")
        for number, plane in enumerate(planes):
            if not isinstance(plane, Plane):
                raise InvalidArgument(
                    f"plane {number} is a {type(plane).__name__}, it must be a Plane"
                )
        indices = as_array(self.indices)
        if indices.ndim != 1 or (indices.size and indices.dtype.kind not in "iu"):
            raise InvalidArgument(
                f"indices are {indices.dtype}{list(indices.shape)}, they must be integers[blocks]"
            )
        if indices.dtype.kind == "u" and indices.size and int(indices.max()) > _INT64_MAX:
            raise InvalidArgument(
                f"index {int(indices.max())} does not fit in a signed 64-bit integer"
            )
        # Keep a read-only copy, so that the caller cannot invalidate the bounds check below.
        kept = np.array(indices, dtype=np.int64, order="C")
        kept.flags.writeable = False
        object.__setattr__(self, "planes", planes)
        object.__setattr__(self, "indices", kept)
        if kept.size:
            self._check_bounds()

    def _check_bounds(self) -> None:
        least, most = int(self.indices.min()), int(self.indices.max())
        for number, plane in enumerate(self.planes):
            first, end = plane.reach()
            ends = (least * plane.block_stride, most * plane.block_stride)
            try:
                nbytes = plane.region.nbytes
                inside = first + min(ends) >= 0 and end + max(ends) <= nbytes
            except (AttributeError, TypeError):  # The region has no numeric `nbytes`.
                raise InvalidArgument(
                    f"the region of plane {number} is a {type(plane.region).__name__}, it must be "
                    "a Region: register the memory first"
                ) from None
            if inside:
                continue
            outermost = least if _outside(plane, least) else most
            block = int(np.argmax(self.indices == outermost))
            offset = outermost * plane.block_stride
            raise InvalidArgument(
                f"block {block} (index {outermost}) needs bytes {first + offset} to "
                f"{end + offset} of plane {number}, but its region has {nbytes} bytes"
            )

    @property
    def blocks(self) -> int:
        """The number of blocks in the batch."""
        return int(self.indices.size)

    @property
    def block_bytes(self) -> int:
        """The size of each block, summed over all planes."""
        return sum(plane.bytes_per_block for plane in self.planes)

    def pieces(self, block: int) -> list[tuple[HasBytes, int, int]]:
        """Returns (region, offset, bytes) for every run of one block, in order."""
        index = int(self.indices[block])
        return [
            (
                plane.region,
                plane.base + index * plane.block_stride + run * plane.run_stride,
                plane.run_bytes,
            )
            for plane in self.planes
            for run in range(plane.runs)
        ]


def as_planes(planes: Iterable[Plane]) -> tuple[Plane, ...]:
    """Returns `planes` as a tuple. Raises InvalidArgument if it is not iterable."""
    if isinstance(planes, tuple):
        return planes
    if isinstance(planes, Plane):
        raise InvalidArgument("planes are a single Plane: put it in a list")
    try:
        return tuple(planes)
    except TypeError:
        raise InvalidArgument(
            f"planes are a {type(planes).__name__}, they must be a sequence of Plane"
        ) from None


def as_array(indices: Indices) -> npt.NDArray[Any]:
    """Returns `indices` as an array. An empty list becomes int64, instead of numpy's float64.

    Raises InvalidArgument if the conversion fails. The caller checks the type and the shape.
    """
    if isinstance(indices, np.ndarray) and indices.size:
        return indices
    try:
        array = np.asarray(indices)
    except (TypeError, ValueError) as error:  # A ragged list, or a tensor in GPU memory.
        raise InvalidArgument(
            f"indices are a {type(indices).__name__} that cannot be converted to integers[blocks]: "
            f"{error}"
        ) from error
    return np.zeros(0, dtype=np.int64) if array.shape == (0,) else array


def _outside(plane: Plane, index: int) -> bool:
    first, end = plane.reach()
    offset = index * plane.block_stride
    return first + offset < 0 or end + offset > plane.region.nbytes


def contiguous(
    region: HasBytes,
    block_bytes: int,
    *,
    indices: Indices | None = None,
    offsets: Indices | None = None,
    base: int = 0,
) -> Segments:
    """Returns the `Segments` of blocks that are each contiguous in `region`.

    Block i starts at `base + indices[i] * block_bytes`, or at `base + offsets[i]`. With neither
    argument, consecutive blocks fill the region from `base` on. Raises InvalidArgument if both are
    given, or if a block lies outside the region.
    """
    if indices is not None and offsets is not None:
        raise InvalidArgument("give indices or offsets, not both")
    if block_bytes < 1:
        raise InvalidArgument(f"block_bytes is {block_bytes}, it must be at least 1")
    if offsets is not None:
        return Segments((Plane(region, base, 1, block_bytes),), as_array(offsets))
    if indices is None:
        indices = np.arange(max(0, region.nbytes - base) // block_bytes, dtype=np.int64)
    plane = Plane(region, base, block_bytes, block_bytes)
    return Segments((plane,), as_array(indices))
