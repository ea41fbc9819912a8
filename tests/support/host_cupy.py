"""As much of CuPy as Holdfast uses, with the host in place of a GPU.

Streams defer their work: nothing runs until somebody waits for it or polls an event behind it. So
code that omits a wait reads or writes the wrong bytes, as it would on a GPU.
"""

from __future__ import annotations

import contextlib
import ctypes
import itertools
import sys
import threading
import weakref
from collections import deque
from collections.abc import Callable, Iterator
from functools import partial
from types import ModuleType, SimpleNamespace
from typing import Any

import numpy as np

from tests.support.host_kernel import launch, launch_sum

WAIT_S = 30.0
"""The longest that work is held back: a test that forgets to release it fails."""
_LEGACY_STREAM = 1
_GARBAGE = 0xA5
_TYPE_CODE_OFFSET = 52
"""Of `dl_tensor.dtype.code` in a `DLManagedTensorVersioned`."""


class CUDARuntimeError(RuntimeError):
    """As CuPy's."""


class HostCupy(ModuleType):
    """The module. Its other attributes let a test observe and disturb the GPU."""

    def __init__(self) -> None:
        super().__init__("cupy")
        self.refuses_to_pin = False
        self.build_error: Exception | None = None
        self.is_broken = False
        """Whether launches of the copy kernel raise."""
        self.before_checksums: Callable[[], object] = lambda: None
        self.writes_ordering = 100
        """0 means that what NICs have written must be flushed."""
        self.copied: list[list[int]] = []
        """The blocks of each copy kernel that has ended."""
        self.pinned: dict[int, int] = {}
        self.contexts: set[int] = set()
        """The GPUs on which the process has a context, which takes much of a GPU's memory."""
        self._handles = itertools.count(_LEGACY_STREAM)
        self._by_handle: weakref.WeakValueDictionary[int, Any] = weakref.WeakValueDictionary()
        self._arrays: weakref.WeakSet[DeviceArray] = weakref.WeakSet()
        self._thread = threading.local()
        self._halfway = threading.Condition()
        self._holds_copies, self._held_copies = False, 0
        self._default = Stream(self)
        self.cuda = SimpleNamespace(
            alloc=self._reuse,
            Device=partial(Device, self),
            Stream=lambda *, non_blocking: Stream(self),
            Event=lambda *, block, disable_timing: Event(self, block),
            get_current_stream=self._current_stream,
            runtime=SimpleNamespace(
                CUDARuntimeError=CUDARuntimeError,
                deviceGetAttribute=lambda _attribute, _index: self.writes_ordering,
                eventRecord=lambda event, stream: self.find(event).record(self.find(stream)),
                getDeviceCount=lambda: 1,
                hostRegister=self._pin,
                hostUnregister=self.pinned.pop,
                memcpy=lambda to, origin, nbytes, _kind: ctypes.memmove(to, origin, nbytes),
                memcpyAsync=lambda to, origin, nbytes, _kind, stream: self.find(stream).defer(
                    partial(ctypes.memmove, to, origin, nbytes)
                ),
                pointerGetAttributes=self._attributes,
            ),
        )

    # ------------------------------------------------------------------------ for tests

    @contextlib.contextmanager
    def installed(self) -> Iterator[HostCupy]:
        """Makes `import cupy` find it."""
        before = sys.modules.get("cupy")
        sys.modules["cupy"] = self
        try:
            yield self
        finally:
            del sys.modules["cupy"]
            if before is not None:
                sys.modules["cupy"] = before

    def adopt(self, host: np.ndarray, type_code: int | None = None) -> DeviceArray:
        """Returns a device array whose memory is that of `host`. type_code: as DLPack has it."""
        array = DeviceArray(self, host, self.get_device(), type_code)
        self._arrays.add(array)
        return array

    def hold_copies(self) -> None:
        """Copy kernels stop halfway, until `let_copies_go`."""
        with self._halfway:
            self._holds_copies = True

    def let_copies_go(self) -> None:
        with self._halfway:
            self._holds_copies = False
            self._halfway.notify_all()

    def wait_until_halfway(self) -> None:
        with self._halfway:
            assert self._halfway.wait_for(lambda: self._held_copies, WAIT_S)

    def add(self, thing: Stream | Event) -> int:
        """Returns a new handle for a stream or event."""
        handle = next(self._handles)
        self._by_handle[handle] = thing
        return handle

    def find(self, handle: int) -> Any:
        if (found := self._by_handle.get(handle or _LEGACY_STREAM)) is None:
            raise CUDARuntimeError("cudaErrorInvalidResourceHandle")
        return found

    def get_device(self) -> int:
        return getattr(self._thread, "device", 0)

    def set_device(self, index: int) -> None:
        """As since CUDA 12, it creates the GPU's context and makes it the thread's."""
        self._thread.device = index
        self.contexts.add(index)

    def thread_has_context(self) -> bool:
        return hasattr(self._thread, "device")

    def entered_streams(self) -> list[Stream]:
        return self._thread.__dict__.setdefault("streams", [self._default])

    # ------------------------------------------------------------------------ CuPy's functions

    def empty(self, shape: Any, dtype: Any) -> DeviceArray:
        host = np.empty(shape, dtype)
        host.view(np.uint8)[...] = _GARBAGE
        return self.adopt(host)

    def asarray(self, values: np.ndarray) -> DeviceArray:
        array = self.empty(values.shape, values.dtype)
        self._current_stream().defer(partial(np.copyto, array.host, values.copy()))
        return array

    def asnumpy(self, array: DeviceArray) -> np.ndarray:
        self._current_stream().synchronize()
        return array.host.copy()

    def copyto(self, target: DeviceArray, source: DeviceArray) -> None:
        self._current_stream().defer(partial(np.copyto, target.host, source.host))

    def RawModule(self, *, code: str, options: tuple[str, ...]) -> Any:
        if self.build_error is not None:
            raise self.build_error
        assert "paged_copy" in code and options
        return SimpleNamespace(get_function=lambda name: partial(self._launch, name))

    def _launch(self, name: str, grid: tuple[int], block: tuple[int], arguments: Any) -> None:
        if self.is_broken and name == "paged_copy":
            raise CUDARuntimeError("the device is broken")
        # Arrays of NumPy are passed by value.
        plain = [it.host if isinstance(it, DeviceArray) else it.copy() for it in arguments]
        kernel = {"paged_copy": self._copy, "paged_sum": self._sum}[name]
        self._current_stream().defer(partial(kernel, grid[0], block[0], plain))

    def _copy(self, grid: int, block: int, arguments: list[Any]) -> None:
        table, tiles, moves, count, staging, *rest = arguments
        assert self._attributes(int(staging)).type == 1, "kernels reach only pinned host memory"
        half = np.int32(count // 2)
        launch(grid, block, (table, tiles, moves, half, staging, *rest))
        with self._halfway:
            self._held_copies += 1
            self._halfway.notify_all()
            assert self._halfway.wait_for(lambda: not self._holds_copies, WAIT_S)
            self._held_copies -= 1
        later = moves.copy()
        for field in ("block", "slot"):
            later[field] = np.roll(moves[field], -half)
        launch(grid, block, (table, tiles, later, np.int32(count - half), staging, *rest))
        self.copied.append(moves["block"][0, :count].tolist())

    def _sum(self, grid: int, block: int, arguments: list[Any]) -> None:
        self.before_checksums()
        launch_sum(grid, block, tuple(arguments))

    def _current_stream(self) -> Stream:
        return self.entered_streams()[-1]

    def _reuse(self, nbytes: int) -> DeviceArray:
        """As CuPy's pool, it returns memory that the current stream's earlier work still uses."""
        array = self.empty(nbytes, np.uint8)
        array.fill(_GARBAGE)
        return array

    def _pin(self, address: int, nbytes: int, flags: int) -> None:
        if self.refuses_to_pin:
            raise CUDARuntimeError("out of memory")
        assert flags == 3, "portable and mapped"
        self.pinned[address] = nbytes

    def _attributes(self, address: int) -> Any:
        found = partial(SimpleNamespace, devicePointer=address)
        if any(0 <= address - start < nbytes for start, nbytes in self.pinned.copy().items()):
            return found(type=1, device=0)
        for array in self._arrays.copy():
            if 0 <= address - array.ptr < array.host.nbytes:
                return found(type=2, device=array.index)
        return found(type=0, device=-2)


class Device:
    """As CuPy's: entering sets the device only if it differs, and leaving always does."""

    def __init__(self, cupy: HostCupy, index: int) -> None:
        self._cupy = cupy
        self._index = index

    def use(self) -> None:
        self._cupy.set_device(self._index)

    def __enter__(self) -> Device:
        self._before = self._cupy.get_device()
        if self._before != self._index:
            self.use()
        return self

    def __exit__(self, *_: object) -> None:
        self._cupy.set_device(self._before)


class Stream:
    """Work that runs in order, on the thread that waits for it."""

    def __init__(self, cupy: HostCupy) -> None:
        self.ptr = cupy.add(self)
        self._cupy = cupy
        self._work: deque[Callable[[float], bool]] = deque()
        """Each takes the seconds that it may block, and returns whether it is done."""
        self._running = threading.Lock()
        self._adding = threading.Lock()
        self.given = 0
        self._done = 0

    def defer(self, work: Callable[[], object]) -> None:
        def run(_wait_s: float) -> bool:
            work()
            return True

        self._add(run)

    def hold(self) -> threading.Event:
        """Adds work that lasts until the returned event is set."""
        gate = threading.Event()
        self._add(gate.wait)
        return gate

    def wait_event(self, event: Event) -> None:
        self._add(event.reached)

    def synchronize(self) -> None:
        assert self.run_until(self.given, WAIT_S)

    def run_until(self, position: int, wait_s: float) -> bool:
        """Runs the work before `position`, and returns whether all of it is done."""
        if self._done < position and self._running.acquire(timeout=wait_s):
            try:
                while self._done < position and self._work[0](wait_s):
                    self._work.popleft()
                    self._done += 1
            finally:
                self._running.release()
        return self._done >= position

    def _add(self, work: Callable[[float], bool]) -> None:
        with self._adding:
            self._work.append(work)
            self.given += 1

    def __enter__(self) -> Stream:
        self._cupy.entered_streams().append(self)
        return self

    def __exit__(self, *_: object) -> None:
        self._cupy.entered_streams().pop()


class Event:
    """A position in a stream."""

    def __init__(self, cupy: HostCupy, block: bool) -> None:
        assert block, "a thread that waits for any other event spins"
        self.ptr = cupy.add(self)
        self._cupy = cupy
        self.reached: Callable[[float], bool] = lambda _wait_s: True

    def record(self, stream: Stream) -> None:
        self.reached = partial(stream.run_until, stream.given)

    @property
    def done(self) -> bool:
        self._cupy.set_device(self._cupy.get_device())
        return self.reached(0)

    def synchronize(self) -> None:
        assert self.reached(WAIT_S)


class DeviceArray:
    """As `cupy.ndarray`. `host` shows its memory at this moment, without waiting for a stream."""

    def __init__(self, cupy: HostCupy, host: np.ndarray, index: int, type_code: int | None) -> None:
        self.host = host
        self.index = index
        self.ptr = host.ctypes.data
        self._cupy = cupy
        self._type_code = type_code

    def fill(self, value: Any) -> None:
        self._cupy.cuda.get_current_stream().defer(partial(self.host.fill, value))

    @property
    def __cuda_array_interface__(self) -> dict[str, Any]:
        return {**self.host.__array_interface__, "stream": self._cupy.cuda.get_current_stream().ptr}

    def __dlpack_device__(self) -> tuple[int, int]:
        return (2, self.index)

    def __dlpack__(self, *, stream: int, max_version: tuple[int, int]) -> Any:
        if stream != -1:
            event = Event(self._cupy, block=True)
            event.record(self._cupy.cuda.get_current_stream())
            self._cupy.find(stream).wait_event(event)
        capsule = self.host.__dlpack__(max_version=max_version)
        if self._type_code is not None:
            signature = ctypes.PYFUNCTYPE(ctypes.c_void_p, ctypes.py_object, ctypes.c_char_p)
            pointer = signature(("PyCapsule_GetPointer", ctypes.pythonapi))
            code = pointer(capsule, b"dltensor_versioned") + _TYPE_CODE_OFFSET
            ctypes.c_uint8.from_address(code).value = self._type_code
        return capsule


class OnlyCudaArrayInterface:
    """An array of a library without DLPack. `fields` replace those of the interface."""

    def __init__(self, array: DeviceArray, **fields: Any) -> None:
        self._array = array
        self._fields = fields

    @property
    def __cuda_array_interface__(self) -> dict[str, Any]:
        return self._array.__cuda_array_interface__ | self._fields
