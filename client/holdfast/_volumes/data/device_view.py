"""Lets volume calls read from and write to arrays in GPU memory."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, ItemsView, Iterator, Mapping
from contextvars import ContextVar
from threading import Event
from typing import Any, TypeVar

from holdfast._gpu.gpu import ArrayRegion, register_array
from holdfast._gpu.staging import CLOSE_S
from holdfast._gpu.transfer_queue import STREAM_POLL_S
from holdfast._memory.device_arrays import is_device_array
from holdfast._native_errors import translated
from holdfast.errors import DeadlineExceeded, InvalidArgument, Unavailable
from holdfast_native import NativeError

_Result = TypeVar("_Result")
_is_delegated = ContextVar("is_delegated", default=False)


class DeviceView:
    """Acts as a flat `memoryview` of a device array. Indexing it copies bytes from or to the GPU.
    Whole chunks bypass this class, and are transferred as blocks of `region`."""

    def __init__(self, source: Any) -> None:
        """Marks the work queued so far on this thread's GPU stream, for `wait_for_stream`."""
        if _is_delegated.get():
            raise InvalidArgument(
                "an asyncio call cannot order GPU arrays from an iterator behind the caller's "
                "stream: pass them in a list or a dict"
            )
        self.region: ArrayRegion = (
            source
            if isinstance(source, ArrayRegion)
            else register_array(source, 1, CLOSE_S, transient=True)
        )
        self.readonly = self.region.readonly
        self.region.gpu._check_process()
        self._device = self.region.gpu._device
        self._mark = self._device.mark([self.region.memory])

    def wait_for_stream(self) -> None:
        """Waits for the GPU work queued before this view was made. Raises DeadlineExceeded."""
        limit_s = self.region.gpu._stream_wait_s
        until_s = time.monotonic() + limit_s
        while not self._mark.done:
            if time.monotonic() > until_s:
                raise DeadlineExceeded(
                    f"the array's stream has not finished its earlier work after {limit_s:g} s: "
                    "synchronize it before this call"
                )
            Event().wait(STREAM_POLL_S)

    def __len__(self) -> int:
        return self.region.nbytes

    def __getitem__(self, part: slice) -> bytes:
        start, end, _ = part.indices(len(self))
        if start >= end:
            return b""
        with self._in_use() as address:
            return self._device.control.read(address + start, end - start)

    def __setitem__(self, part: slice, data: bytes | memoryview) -> None:
        start, end, _ = part.indices(len(self))
        assert end - start == len(data) and not self.readonly
        with self._in_use() as address:
            self._device.control.write(address + start, data)

    def release(self) -> None:
        """Does nothing: unlike a `memoryview`, it exports no buffer."""

    @contextlib.contextmanager
    def _in_use(self) -> Iterator[int]:
        """Keeps the region from being closed, and yields its address."""
        native = self.region.blocks(1, [0])._native
        try:
            native.acquire()
        except NativeError as error:
            raise translated(error) from error
        try:
            yield self.region._native.address
        except Exception as error:  # CuPy's errors have no common base class.
            raise Unavailable(f"a copy from or to GPU memory failed: {error}") from error
        finally:
            native.release()


def is_on_gpu(source: Any) -> bool:
    """Returns whether `source` is a device array, registered or not."""
    return isinstance(source, ArrayRegion) or is_device_array(source)


def run_delegated(call: Callable[[], _Result]) -> _Result:
    """Runs a call on behalf of another thread, which has applied `with_device_views` to its
    arguments. Run it in a separate `contextvars` context, because it sets a variable."""
    _is_delegated.set(True)
    return call()


def with_device_views(argument: Any) -> Any:
    """Replaces the device arrays in an argument by `DeviceView`s. The calling thread must do this
    before it hands a call to another thread, because the current GPU stream is per thread."""
    if type(argument) in (list, tuple):
        return type(argument)(map(with_device_views, argument))
    if isinstance(argument, ItemsView) and any(is_on_gpu(value) for _, value in argument):
        return with_device_views(list(argument))
    if type(argument) is dict or (
        isinstance(argument, Mapping) and any(map(is_on_gpu, argument.values()))
    ):
        return {key: with_device_views(value) for key, value in argument.items()}
    return DeviceView(argument) if is_on_gpu(argument) else argument
