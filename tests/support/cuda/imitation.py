"""As much of CuPy as the quick tests need, on the simulated CUDA. It saves them the download."""

from __future__ import annotations

import ctypes
import sys
import threading
from ctypes import byref, c_int, c_size_t, c_void_p
from functools import partial
from types import SimpleNamespace

import numpy as np

from tests.support.cuda.library import adopt_memory, load

_TYPE_CODE_OFFSET = 52
"""Of `dl_tensor.dtype.code` in a `DLManagedTensorVersioned`."""
_ERRORS = {400: "cudaErrorInvalidResourceHandle", 719: "cudaErrorLaunchFailure"}
_thread = threading.local()
"""The current stream of each GPU."""


class CUDARuntimeError(RuntimeError):
    def __init__(self, status):
        super().__init__(f"{_ERRORS.get(status, status)}: the device is broken")
        self.status = status


def _call(name, *arguments):
    plain = [c_size_t(it) if isinstance(it, int) else it for it in arguments]
    if status := getattr(load(), name)(*plain):
        raise CUDARuntimeError(status)


def _get(name, *arguments, kind=c_size_t):
    """For a function whose first argument receives the result."""
    result = kind()
    _call(name, byref(result), *arguments)
    return result.value


def _attributes(address):
    found = (c_int * 6)()
    _call("cudaPointerGetAttributes", found, address)
    return SimpleNamespace(type=found[0], device=found[1], devicePointer=address)


def _is_capturing(stream):
    status = c_int()
    _call("cudaStreamIsCapturing", stream, byref(status))
    return bool(status.value)


_PLAIN = """eventRecord eventSynchronize hostRegister hostUnregister memcpy memcpyAsync setDevice
    streamDestroy streamSynchronize streamWaitEvent"""
runtime = SimpleNamespace(
    **{it: partial(_call, f"cuda{it[0].upper()}{it[1:]}") for it in _PLAIN.split()},
    CUDARuntimeError=CUDARuntimeError,
    deviceGetAttribute=partial(_get, "cudaDeviceGetAttribute", kind=c_int),
    eventCreateWithFlags=partial(_get, "cudaEventCreateWithFlags"),
    eventQuery=lambda event: load().cudaEventQuery(c_void_p(event)),
    getDevice=partial(_get, "cudaGetDevice", kind=c_int),
    getDeviceCount=partial(_get, "cudaGetDeviceCount", kind=c_int),
    pointerGetAttributes=_attributes,
    streamCreateWithFlags=partial(_get, "cudaStreamCreateWithFlags"),
    streamIsCapturing=_is_capturing,
)


class Device:
    def __init__(self, index):
        self.use = partial(runtime.setDevice, index)

    def __enter__(self):
        self._before = runtime.getDevice()
        self.use()

    def __exit__(self, *_):
        runtime.setDevice(self._before)


class Stream:
    def __init__(self, *, non_blocking):
        self.ptr = runtime.streamCreateWithFlags(1) if non_blocking else 1
        self.synchronize = partial(runtime.streamSynchronize, self.ptr)

    def use(self):
        vars(_thread)[runtime.getDevice()] = self

    def __enter__(self):
        self._before = _current_stream()
        self.use()
        return self

    def __exit__(self, *_):
        self._before.use()


def _current_stream():
    return vars(_thread).get(runtime.getDevice()) or Stream(non_blocking=False)


def _allocate(nbytes):
    return Array(np.full(nbytes, 0xA5, np.uint8))


cuda = SimpleNamespace(
    alloc=_allocate,
    Device=Device,
    get_current_stream=_current_stream,
    MemoryPool=lambda: SimpleNamespace(malloc=_allocate),
    runtime=runtime,
    Stream=Stream,
)


class Array:
    """An array of a library that Holdfast knows only through DLPack. `host` shows its memory at
    this moment, without waiting for a stream. type_code: as DLPack has it."""

    def __init__(self, host, type_code=None):
        self.host, self.ptr, self._type_code = host, host.ctypes.data, type_code
        self._index = runtime.getDevice()
        self.unmap = adopt_memory(self, host)

    def fill(self, value):
        _call("cudaMemsetAsync", self.ptr, value, self.host.nbytes, _current_stream().ptr)

    @property
    def __cuda_array_interface__(self):
        return {**self.host.__array_interface__, "stream": _current_stream().ptr}

    def __dlpack_device__(self):
        return (2, self._index)

    def __dlpack__(self, *, stream, max_version):
        event = runtime.eventCreateWithFlags(0)
        shared = getattr(sys.modules.get("cupy"), "cuda", cuda)  # It may be the real one.
        runtime.eventRecord(event, shared.get_current_stream().ptr)
        runtime.streamWaitEvent(stream, event)
        capsule = self.host.__dlpack__(max_version=max_version)
        if self._type_code is not None:
            signature = ctypes.PYFUNCTYPE(c_void_p, ctypes.py_object, ctypes.c_char_p)
            pointer = signature(("PyCapsule_GetPointer", ctypes.pythonapi))
            code = pointer(capsule, b"dltensor_versioned") + _TYPE_CODE_OFFSET
            ctypes.c_uint8.from_address(code).value = self._type_code
        return capsule


def empty(shape, dtype):
    return Array(np.empty(shape, dtype))


def asarray(values):
    array, values = empty(values.shape, values.dtype), np.ascontiguousarray(values)
    runtime.memcpyAsync(array.ptr, values.ctypes.data, values.nbytes, 4, _current_stream().ptr)
    return array


def asnumpy(array):
    _current_stream().synchronize()
    return array.host.copy()


def copyto(target, source):
    target.source = source  # As in a pool, its memory outlasts the deferred copy.
    runtime.memcpyAsync(target.ptr, source.ptr, source.host.nbytes, 4, _current_stream().ptr)


def RawModule(*, code, options):
    runtime.setDevice(runtime.getDevice())  # As CuPy does, to bind the thread to a context.
    module = _get("cuModuleLoadData", code.encode())
    function = partial(_get, "cuModuleGetFunction", module)
    return SimpleNamespace(get_function=lambda name: partial(_launch, function(name.encode())))


def _launch(function, grid, block, arguments, *, stream):
    values = [np.asarray(it) for it in arguments]
    pointers = (c_void_p * len(values))(*(it.ctypes.data for it in values))
    _call("cuLaunchKernel", function, *grid, 1, 1, *block, 1, 1, 0, stream.ptr, pointers, 0)
