"""Registered memory that puts read from and gets write to."""

from __future__ import annotations

import contextlib
import math
import os
import time
from collections.abc import Collection
from threading import Lock
from typing import Any, Protocol
from weakref import WeakSet

import numpy as np

from holdfast._closing import Closing
from holdfast._memory.device_arrays import is_device_array
from holdfast._memory.dlpack import export
from holdfast._memory.sealed_memory import SealedMemory
from holdfast._memory.segments import Indices, Segments
from holdfast._native_errors import translated
from holdfast.errors import (
    Closed,
    DeadlineExceeded,
    ForkedError,
    HoldfastError,
    InvalidArgument,
    Unsupported,
)
from holdfast_kvstore.checks import check_deadline, check_integer
from holdfast_kvstore.segments import Plane
from holdfast_native import NativeError
from holdfast_native import Region as NativeRegion
from holdfast_native import Segments as NativeSegments

_INT64_MAX = 2**63 - 1
PIN_S = 600.0
"""How long `close` waits for an RDMA device to finish pinning. A terabyte takes minutes."""
_LOOK_MS = 100
_OBJECTS = (
    "an array of Python objects cannot be registered, because it holds only pointers: register "
    "an array of numbers or bytes"
)


class _Closable(Protocol):
    def close(self) -> None: ...


class _Get(Protocol):
    def result(self, timeout: float | None = None) -> object: ...


class PendingGets:
    """The outstanding gets into a region of `Region.on_device`. Reading a get's result verifies the
    checksums of the memory, so the region must read all results before it closes."""

    def __init__(self) -> None:
        self._lock = Lock()
        self._gets: WeakSet[_Get] = WeakSet()

    def add(self, get: _Get) -> None:
        with self._lock:
            self._gets.add(get)

    def read(self, seconds: float) -> float:
        """Waits up to `seconds` for all results, and returns the seconds that remain."""
        until = time.monotonic() + seconds
        with self._lock:
            gets = list(self._gets)
        for get in gets:
            # The get's own caller receives this error too.
            with contextlib.suppress(HoldfastError):
                get.result(max(0.0, until - time.monotonic()))
        return max(0.0, until - time.monotonic())


class Region(Closing):
    """Registered memory, which stays allocated for as long as a call may access it.

    `Space.register` and `Space.allocate` create regions. Use one as a context manager to close it.
    """

    _is_on_device = False
    _gets: PendingGets | None = None
    _reader: _Closable | None = None
    """Reads back the memory of `on_device` to verify gets. It is closed with the region."""

    def __init__(
        self,
        native: NativeRegion,
        memory: Any,
        block_bytes: int,
        close_s: float,
        sealed: SealedMemory | None = None,
    ) -> None:
        self._native = native
        self._process = os.getpid()
        self._memory = memory
        self._block_bytes = block_bytes
        self._close_s = close_s
        self._sealed = sealed

    @classmethod
    def of_buffer(cls, buffer: Any, block_bytes: int, close_s: float) -> Region:
        """Registers existing host memory without a space. See `Space.register`."""
        try:
            return cls(native_region(buffer), buffer, block_bytes, close_s)
        except NativeError as error:
            raise translated(error) from error

    @classmethod
    def transient(cls, buffer: Any, block_bytes: int, close_s: float) -> Region:
        """Like `of_buffer`, for a single call. The memory is not pinned, so RDMA is not used."""
        region = cls.of_buffer(buffer, block_bytes, close_s)
        region._native.mark_transient()
        return region

    @classmethod
    def allocated(
        cls,
        nbytes: int,
        block_bytes: int,
        close_s: float,
        numa_node: int | None = None,
        *,
        prefault: bool = True,
    ) -> Region:
        """Allocates shared memory without a space. See `Space.allocate`."""
        check_integer("nbytes", nbytes, 1, _INT64_MAX)
        sealed = SealedMemory(nbytes, numa_node, prefault=prefault)
        try:
            native = NativeRegion(sealed.map, descriptor=sealed.descriptor, descriptor_offset=0)
        except NativeError as error:
            sealed.close()
            raise translated(error) from error
        return cls(native, sealed.map, block_bytes, close_s, sealed)

    @classmethod
    def on_device(cls, address: int, nbytes: int, owner: object, close_s: float) -> Region:
        """Registers GPU memory by its address, for GPUDirect RDMA only. Prefer `Space.register`.

        The caller synchronizes its streams, and calls `Segments.set_device_checksums` before a put.
        A get is verified when its result is first read or the region is closed, so the memory must
        not change before that.

        Args:
            address: The device address of the memory.
            nbytes: Its size in bytes.
            owner: An object that keeps the memory allocated. The region holds a reference to it.
            close_s: The default deadline of `close`, in seconds.
        """
        try:
            region = cls(NativeRegion.on_device(address, nbytes, owner), None, 1, close_s)
        except NativeError as error:
            raise translated(error) from error
        region._is_on_device = True
        region._gets = PendingGets()
        return region

    @property
    def memory(self) -> Any:
        """The registered object, or a writable buffer for allocated memory. Raises Closed."""
        if self._native.closed:
            raise Closed("this region was closed")
        return self._memory

    @property
    def nbytes(self) -> int:
        """The size in bytes."""
        return self._native.nbytes

    @property
    def readonly(self) -> bool:
        """Whether the memory is read-only, so that only puts can use it."""
        return self._native.readonly

    @property
    def shareable(self) -> bool:
        """Whether data nodes on this host can map the memory. That is so for allocated memory."""
        return self._sealed is not None

    @property
    def closed(self) -> bool:
        """Whether the region is closed."""
        return self._native.closed

    def blocks(
        self,
        block_bytes: int | None = None,
        indices: Indices | None = None,
        *,
        offset_bytes: int = 0,
    ) -> Segments:
        """Returns segments for blocks that are stored back to back in this region.

            space.get([b"a", b"b"], region.blocks(indices=[7, 3]))

        Args:
            block_bytes: The size of a block. The default is that of the region's space.
            indices: The block for each key, in the order of the keys. The default is all blocks.
            offset_bytes: The offset of block 0 in the region.

        Raises:
            InvalidArgument: A block is outside the region.
            Closed: The region is closed.
        """
        size = self._block_bytes if block_bytes is None else block_bytes
        # Try the native fast path, as the checks below would dominate a small get's Python time.
        plain = NativeSegments.plain(self._native, size, indices, offset_bytes)
        if plain is not None and not self._is_on_device:
            return Segments(plain)
        check_integer("block_bytes", size, 1, _INT64_MAX)
        check_integer("offset_bytes", offset_bytes, 0, _INT64_MAX)
        if offset_bytes > self.nbytes:
            raise InvalidArgument(
                f"blocks of {size} bytes at offset {offset_bytes} are outside the region of "
                f"{self.nbytes} bytes"
            )
        if indices is None:
            indices = range((self.nbytes - offset_bytes) // size)
        plane = Plane(self, base=offset_bytes, block_stride=size, run_bytes=size)
        return Segments.paged([plane], indices)

    def close(self, deadline: float | None = None) -> None:
        """Waits until no call uses the memory, then releases it. Closing twice has no effect.

        Args:
            deadline: Seconds to wait. The default is `Timeouts.close_s`, plus up to ten minutes
                while an RDMA device is pinning the memory.

        Raises:
            DeadlineExceeded: Calls still use the memory. It stays allocated for them, new calls
                raise Closed, and `close` can be called again.
            ForkedError: This is a forked child, and the parent's calls used the memory at the fork.
        """
        seconds = self._close_s if deadline is None else deadline
        check_deadline("deadline", seconds)
        forked = os.getpid() != self._process
        left = seconds if forked or self._gets is None else self._gets.read(seconds)
        # A forked child does not wait, because the parent's calls never complete in it.
        closed = self._native.close(0 if forked else int(left * 1000))
        if not closed and not forked and deadline is None:
            closed = self._close_once_pinned()
        if not closed:
            if forked:
                raise ForkedError(
                    f"a region of {self.nbytes} bytes is used by calls of process "
                    f"{self._process}, so its child {os.getpid()} cannot close it"
                )
            raise DeadlineExceeded(
                f"a region of {self.nbytes} bytes is still used by calls after {seconds} s, or an "
                "RDMA device is pinning it: cancel them or wait, then close it again"
            )
        self._memory = None
        if self._reader is not None and not forked:
            self._reader.close()
        if self._sealed is not None:
            self._sealed.close()

    @staticmethod
    def close_all(regions: Collection[Region]) -> None:
        """Closes several regions, without waiting for an RDMA device to pin each in turn."""
        # Devices pin the oldest region first. Closing the newest first cancels the pinning that has
        # not started yet.
        for region in reversed(list(regions)):
            region._native.close(0)
        for region in regions:
            region.close()

    def _close_once_pinned(self) -> bool:
        until = time.monotonic() + PIN_S
        while self._native.pinning and time.monotonic() < until:
            self._native.close(_LOOK_MS)
        return self._native.close(0)

    def __repr__(self) -> str:
        state = "closed" if self.closed else f"{self.nbytes} bytes"
        return f"<Region: {state}{', shareable' if self.shareable else ''}>"


def native_region(source: Any) -> NativeRegion:
    """Registers the host memory behind `source`: buffer protocol, `__array_interface__` or DLPack.

    Raises Unsupported for device memory, InvalidArgument for memory that is not C-contiguous or
    objects that have none.
    """
    if is_device_array(source):
        raise Unsupported(
            f"{type(source).__name__} is in GPU memory, but this call takes only host memory: "
            "register it with Space.register or Gpu.register"
        )
    try:
        view = memoryview(source)
    except (TypeError, ValueError, BufferError):
        return _without_buffer_protocol(source)
    if not view.c_contiguous:
        raise InvalidArgument(
            f"the buffer of shape {view.shape} and strides {view.strides} is not C-contiguous: "
            "register the whole buffer that it is a view of, or a contiguous copy"
        )
    if "O" in view.format and np.asarray(view).dtype.hasobject:
        raise InvalidArgument(_OBJECTS)
    if view.ndim == 0:
        # Native code needs a buffer with a shape, which a 0-d array lacks. Its byte view has a
        # shape, and keeps the array alive.
        return NativeRegion(np.frombuffer(view, dtype=np.uint8).data)
    return NativeRegion(source)


def _without_buffer_protocol(source: Any) -> NativeRegion:
    interface = getattr(source, "__array_interface__", None)
    if interface is not None:
        return _from_array_interface(source, interface)
    if hasattr(source, "__dlpack__") and hasattr(source, "__dlpack_device__"):
        try:
            tensor = export(source)
        except BufferError as error:  # DLPack raises this if it cannot export the tensor.
            raise InvalidArgument(
                f"{type(source).__name__} failed to export its memory through DLPack: {error}"
            ) from error
        return NativeRegion.from_address(
            tensor.address, tensor.nbytes, tensor.owner, tensor.readonly
        )
    raise InvalidArgument(
        f"{type(source).__name__} cannot be registered: it must support the buffer protocol, "
        "__array_interface__ or DLPack"
    )


def _from_array_interface(source: Any, interface: dict[str, Any]) -> NativeRegion:
    """Follows version 3 of https://numpy.org/doc/stable/reference/arrays.interface.html."""
    data = interface.get("data")
    if not isinstance(data, tuple):
        raise InvalidArgument(f"__array_interface__ of {type(source).__name__} has no data address")
    address, readonly = data
    if np.dtype(interface["typestr"]).hasobject:
        raise InvalidArgument(_OBJECTS)
    item_bytes = int(np.dtype(interface["typestr"]).itemsize)
    shape = tuple(interface["shape"])
    strides = interface.get("strides")
    if strides is not None and strides != _contiguous_strides(shape, item_bytes):
        raise InvalidArgument(
            f"the array of shape {shape} and strides {strides} is not C-contiguous: register "
            "the whole array that it is a view of, or a contiguous copy"
        )
    return NativeRegion.from_address(address, item_bytes * math.prod(shape), source, bool(readonly))


def _contiguous_strides(shape: tuple[int, ...], item_bytes: int) -> tuple[int, ...]:
    return tuple(item_bytes * math.prod(shape[axis + 1 :]) for axis in range(len(shape)))
