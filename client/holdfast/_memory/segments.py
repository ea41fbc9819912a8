"""Segment lists: the location of each block's bytes in registered memory."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final, Protocol

import numpy as np
import numpy.typing as npt

from holdfast._memory.device_arrays import stream_handle
from holdfast._native_errors import translated
from holdfast.errors import Closed, InvalidArgument
from holdfast_kvstore import segments as layout
from holdfast_kvstore.segments import Plane
from holdfast_native import NativeError
from holdfast_native import Region as NativeRegion
from holdfast_native import Segments as NativeSegments

Indices = layout.Indices
_Part = tuple[NativeRegion, int, int, int, int, int]
"""A plane as native code takes it: region, base, block_stride, runs, run_stride, run_bytes."""


@dataclass(frozen=True, slots=True)
class GpuReport:
    """How a get or put on device arrays moved its successful blocks."""

    direct_blocks: int
    """The number of blocks that went by GPUDirect RDMA."""
    staged_blocks: int
    """The number of blocks that went through pinned host memory."""
    stream_wait_s: float
    """How long the call waited for earlier work in the caller's stream."""


class Segments:
    """The location of each block of a batch in registered memory.

    `Region.blocks` and `Segments.paged` create segments and check their bounds. They can be reused
    for any number of calls.
    """

    __slots__ = ("_native", "block_bytes", "blocks")

    def __init__(self, native: NativeSegments) -> None:
        self._native = native
        self.blocks: Final = native.blocks
        """The number of blocks."""
        self.block_bytes: Final = native.block_bytes
        """The size of one block in bytes, summed over all planes."""

    @classmethod
    def paged(cls, planes: Sequence[Plane], block_indices: Indices) -> Segments:
        """Returns segments for blocks that are spread over several planes, as in a paged KV cache.

            planes = [Plane(layer, base=0, block_stride=page, run_bytes=page) for layer in layers]
            space.put([b"a", b"b"], Segments.paged(planes, [7, 3]))

        Args:
            planes: The parts of a block in order, such as the K and V of each layer.
            block_indices: The page of each key, in the order of the keys.

        Raises:
            InvalidArgument: A plane or index is invalid, or outside its region.
            Closed: A region is closed.
        """
        indices = layout.as_array(block_indices)
        if indices.size == 0:
            indices = np.zeros(0, dtype=np.int64)
        checked = layout.Segments(layout.as_planes(planes), indices)
        parts = [
            (
                _native_region(plane),
                plane.base,
                plane.block_stride,
                plane.runs,
                plane.run_stride,
                plane.run_bytes,
            )
            for plane in checked.planes
        ]
        try:
            native = NativeSegments(parts, checked.indices.data)
        except NativeError as error:
            raise translated(error) from error
        regions: list[Any] = [plane.region for plane in checked.planes]
        if any(region._is_on_device for region in regions):
            return DeviceSegments(native, parts, checked.indices, list(dict.fromkeys(regions)))
        return cls(native)

    def on_stream(self, stream: Any) -> Segments:
        """Returns a copy of these segments whose gets and puts wait for the work queued in
        `stream`, not in the arrays' current stream. The segments must be in device arrays.

        Args:
            stream: A stream of CuPy or PyTorch, an object with `__cuda_stream__`, or a
                `cudaStream_t` as an integer.
        """
        raise InvalidArgument("only the segments of registered device arrays can have a stream")

    def gpu_report(self) -> GpuReport | None:
        """Returns how the last finished call moved these blocks, if they are in device arrays."""
        return None

    def set_device_checksums(self, checksums: Sequence[int]) -> None:
        """Sets each block's CRC-32C before a put from memory of `Region.on_device`."""
        try:
            self._native.set_device_checksums(checksums)
        except NativeError as error:
            raise translated(error) from error

    def device_checksums(self) -> list[int]:
        """Returns each block's stored CRC-32C after a get into memory of `Region.on_device`."""
        return self._native.device_checksums()

    def __len__(self) -> int:
        return self.blocks

    def __repr__(self) -> str:
        return f"<Segments: {self.blocks} blocks of {self.block_bytes} bytes>"


class DeviceSegments(Segments):
    """Segments with planes in GPU memory. They keep their layout for the copy kernels."""

    __slots__ = ("_stream_owner", "indices", "parts", "regions", "report", "stream")

    def __init__(
        self,
        native: NativeSegments,
        parts: Sequence[_Part],
        indices: npt.NDArray[np.int64],
        regions: Sequence[Any],
    ) -> None:
        super().__init__(native)
        self.parts = parts
        self.indices = indices
        self.regions = regions
        """The `Region` of each plane, without repetitions."""
        self.stream: int | None = None
        self._stream_owner: object = None
        """Keeps the stream object alive, because its library destroys an unreferenced stream."""
        self.report: GpuReport | None = None

    def on_stream(self, stream: Any) -> Segments:
        if any(region.memory is None for region in self.regions):
            return super().on_stream(stream)
        ordered = DeviceSegments(self._native, self.parts, self.indices, self.regions)
        ordered.stream, ordered._stream_owner = stream_handle(stream), stream
        return ordered

    def gpu_report(self) -> GpuReport | None:
        return self.report


class _Dlpack(Protocol):
    def __dlpack_device__(self) -> Any: ...


class _CudaArray(Protocol):
    @property
    def __cuda_array_interface__(self) -> Any: ...


BlockMemory = Segments | _Dlpack | _CudaArray
"""The memory of a get or put: segments, or a device array that holds the blocks back to back."""


def _native_region(plane: Plane) -> NativeRegion:
    region = plane.region
    native = getattr(region, "_native", None)
    if not isinstance(native, NativeRegion):
        raise InvalidArgument(
            f"the region of a plane is a {type(region).__name__}, it must be a Region: register "
            "the memory first"
        )
    if native.closed:
        raise Closed("the region of a plane was closed")
    return native
