"""CuPy on the simulated CUDA, with the means to observe and disturb the GPUs.

It is the real CuPy in an environment that has it, and else the imitation.
"""

from __future__ import annotations

import contextlib
import importlib.util
import sys
from collections.abc import Iterator
from ctypes import byref, c_int, c_size_t, c_void_p
from functools import cache, partial
from types import SimpleNamespace

import numpy as np

from holdfast.local_cluster.waiting import wait_for
from tests.support.cuda import imitation, library

WAIT_S = 30.0
"""The longest that work is held back: a test that forgets to release it fails."""
IS_REAL = "cupy" not in sys.modules and importlib.util.find_spec("cupy") is not None
_PINNED_MAX = 256
_latest = SimpleNamespace(copied=[], before_checksums=lambda: None)
"""What the simulation's callbacks use. They outlive every test, as deferred work may."""
_note_copy = library.CopyHook(lambda blocks, count: _latest.copied.append(blocks[:count]))


@library.Hook
def _before_checksums():
    _latest.before_checksums()


@cache
def _module():
    if not IS_REAL:
        return imitation
    library.load_under_cupy()
    return importlib.import_module("cupy")


class SimulatedCupy:
    """Has the module's attributes, and the numbers of `Controls` in state.h, which it resets."""

    def __init__(self) -> None:
        self.module = _module()
        self.library = library.load()
        self._controls = self.library.simControls().contents
        self._gates = []
        for name in set(library.NUMBERS) - {"contexts", "held_copies"}:
            setattr(self, name, 0)
        self._controls.copied, self._controls.before_checksums = _note_copy, _before_checksums
        self.before_checksums = lambda: None
        _latest.copied = []
        self._pinned_before = {}
        self._pinned_before = self.pinned

    def __getattr__(self, name):
        return getattr(self._controls if name in library.NUMBERS else self.module, name)

    def __setattr__(self, name, value):
        owner = self._controls if name in library.NUMBERS else None
        if owner or name == "before_checksums":
            setattr(owner or _latest, name, value)
        else:
            super().__setattr__(name, value)

    @contextlib.contextmanager
    def installed(self) -> Iterator[SimulatedCupy]:
        """Makes `import cupy` find the module."""
        before = sys.modules.get("cupy")
        sys.modules["cupy"] = self.module
        try:
            yield self
        finally:
            del sys.modules["cupy"]
            if before is not None:
                sys.modules["cupy"] = before

    def adopt(self, host: np.ndarray):
        """Returns an array of the current GPU whose memory is that of `host`. Its attribute `host`
        shows that memory without waiting for a stream, and `unmap` makes CUDA forget it."""
        if not IS_REAL:
            return imitation.Array(host)
        cuda = self.module.cuda
        memory = cuda.UnownedMemory(host.ctypes.data, host.nbytes, host, cuda.runtime.getDevice())
        array = _adopted_type()(host.shape, host.dtype, cuda.MemoryPointer(memory, 0), host.strides)
        array.host, array.unmap = host, library.adopt_memory(array, host)
        return array

    def hold(self, stream) -> SimpleNamespace:
        """Gives a stream, or its handle, work that lasts until `set` of the result is called."""
        flag = self.library.simHold(c_void_p(getattr(stream, "ptr", stream)))
        self._gates.append(SimpleNamespace(set=partial(self.library.simSet, c_void_p(flag), 1)))
        return self._gates[-1]

    def end_work(self) -> None:
        """Ends all work of `hold`."""
        while self._gates:
            self._gates.pop().set()

    def hold_copies(self) -> None:
        """Copy kernels stop halfway, until `let_copies_go`."""
        self.holds_copies = True

    def let_copies_go(self) -> None:
        self.library.simSet(byref(self._controls, library.Controls.holds_copies.offset), 0)

    def wait_until_halfway(self) -> None:
        wait_for("a copy", lambda: self.held_copies, WAIT_S)

    @property
    def copied(self) -> list[list[int]]:
        """The blocks of each copy kernel that has ended."""
        return _latest.copied

    @property
    def pinned(self) -> dict[int, int]:
        """The size of each range that was pinned since this object was made, by its address."""
        found = (c_size_t * (2 * _PINNED_MAX))()
        numbers = found[: 2 * self.library.simPinned(found, _PINNED_MAX)]
        ranges = zip(numbers[::2], numbers[1::2], strict=True)
        return {start: nbytes for start, nbytes in ranges if start not in self._pinned_before}

    def thread_state(self) -> tuple[int, int, int]:
        """The current context, device and capture mode of this thread."""
        context, device = c_size_t(), c_int()
        self.library.cudaGetDevice(byref(device))
        self.library.cuCtxGetCurrent(byref(context))
        return context.value, device.value, self.library.simCaptureMode()

    @contextlib.contextmanager
    def capturing(self, stream) -> Iterator[None]:
        """Captures a stream in global mode, as PyTorch and vLLM do. Fails if that is spoiled."""
        assert self.library.cudaStreamBeginCapture(c_void_p(stream.ptr), 0) == 0
        try:
            yield
        finally:
            status = self.library.cudaStreamEndCapture(c_void_p(stream.ptr), byref(c_void_p()))
        assert (status, self.forbidden_calls) == (0, 0)


@cache
def _adopted_type():
    return type("Adopted", (_module().ndarray,), {})


class OnlyCudaArrayInterface:
    """An array of a library without DLPack. `fields` replace those of the interface."""

    def __init__(self, array, **fields) -> None:
        self._array = array
        self._fields = fields

    @property
    def __cuda_array_interface__(self):
        return self._array.__cuda_array_interface__ | self._fields


class OnlyDlpack:
    """An array of a library that Holdfast does not know. It refuses the stream -1, which JAX takes
    for a handle: https://github.com/NVIDIA/cuda-python/issues/285"""

    def __init__(self, array) -> None:
        self._array = array
        self.__dlpack_device__ = array.__dlpack_device__

    def __dlpack__(self, *, stream, max_version):
        assert stream != -1
        return self._array.__dlpack__(stream=stream, max_version=max_version)
