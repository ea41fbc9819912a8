"""Gives every kind of caller's memory one form: a region, and a flat view of its bytes."""

from __future__ import annotations

import ctypes
from typing import Any

from holdfast._closing import Closing
from holdfast._gpu.gpu import ArrayRegion
from holdfast._memory.region import Region
from holdfast._volumes.data.device_view import DeviceView, is_on_gpu
from holdfast.errors import InvalidArgument, Unsupported

_CLOSE_S = 5.0


class Memory(Closing):
    """A `Region`, a buffer, an array or a tensor, for the duration of one call."""

    def __init__(self, source: Any) -> None:
        if isinstance(source, str):
            raise InvalidArgument("the data is a str: encode it to bytes")
        self.view: memoryview | DeviceView
        if isinstance(source, DeviceView) or is_on_gpu(source):
            self.view = source if isinstance(source, DeviceView) else DeviceView(source)
            self.view.wait_for_stream()
            source = self.view.region
        self._source = source
        self._region = source if isinstance(source, Region) else None
        if self._region is not None and self._region.memory is None:
            raise Unsupported(
                "files cannot be moved to or from GPU memory of Region.on_device: pass the array"
            )
        if not isinstance(source, ArrayRegion):
            self.view = self._flat_view(source if self._region is None else self._region.memory)

    @property
    def region(self) -> Region:
        """The memory as a region. A temporary region skips RDMA, because pinning is too slow."""
        if self._region is None:
            self._region = Region.transient(self._source, 1, _CLOSE_S)
        return self._region

    def _flat_view(self, buffer: Any) -> memoryview:
        try:
            view = memoryview(buffer)
            return view.cast("B") if view.nbytes else memoryview(bytearray())
        except (TypeError, ValueError, BufferError):
            # The source lacks the buffer protocol, so get its address by registering it.
            native = self.region._native
            view = memoryview((ctypes.c_char * native.nbytes).from_address(native.address))
            return view.cast("B").toreadonly() if native.readonly else view.cast("B")

    def close(self) -> None:
        if self._region is not None and self._region is not self._source:
            self._region.close()
        self.view.release()
