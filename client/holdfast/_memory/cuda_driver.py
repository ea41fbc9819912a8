"""The calls of CUDA's driver API that CuPy lacks. The constants are those of `cuda.h`."""

from __future__ import annotations

import contextlib
import ctypes
import mmap
import os
from collections.abc import Iterator
from ctypes import byref, c_char_p, c_int, c_size_t, c_uint, c_uint64, c_void_p
from functools import cache
from typing import Any

from holdfast.errors import Unsupported

_POINTER_DEVICE_ORDINAL = 9
_DMA_BUF_SUPPORTED = 124
_HANDLE_DMA_BUF_FD = 1
_FLUSH_CURRENT_CONTEXT = 0
_CAPTURE_MODE_RELAXED = 2
_NAME = "libcuda.so.1"
FLUSH_TO_OWNER = 100


@cache
def library() -> Any:
    """Returns the driver's library. Raises Unsupported if it is not installed."""
    try:
        return ctypes.CDLL(_NAME)
    except OSError as error:
        raise Unsupported(f"NVIDIA's driver cannot be loaded ({error})") from error


def gpu_count() -> int:
    """Starts CUDA, without a context, and returns the number of GPUs. Raises Unsupported."""
    count = c_int()
    _call("cuInit", 0)
    _call("cuDeviceGetCount", byref(count))
    return count.value


def gpus_in_use() -> list[int]:
    """Returns the GPUs on which this process has a context. It neither loads nor starts CUDA."""
    count, flags, is_active = c_int(), c_uint(), c_int()
    found = []
    with contextlib.suppress(OSError, Unsupported):
        ctypes.CDLL(_NAME, os.RTLD_NOLOAD)
        _call("cuDeviceGetCount", byref(count))
        for index in range(count.value):
            _call("cuDevicePrimaryCtxGetState", _device(index), byref(flags), byref(is_active))
            found += [index] if is_active.value else []
    return found


def pci_address(index: int) -> str:
    """Returns a GPU's address as sysfs writes it, such as "0000:1a:00.0". Raises Unsupported."""
    text = ctypes.create_string_buffer(32)
    _call("cuDeviceGetPCIBusId", text, len(text), _device(index))
    return text.value.decode().lower()


def gpu_of(address: int) -> int:
    """Returns the GPU that an address belongs to. Raises Unsupported if CUDA does not know it."""
    ordinal = c_int()
    _call("cuPointerGetAttribute", byref(ordinal), _POINTER_DEVICE_ORDINAL, c_uint64(address))
    return ordinal.value


def flush_remote_writes(index: int) -> None:
    """Makes what NICs have written visible to a GPU's kernels. Raises Unsupported."""
    with primary_context(index):
        _call("cuFlushGPUDirectRDMAWrites", _FLUSH_CURRENT_CONTEXT, FLUSH_TO_OWNER)


@contextlib.contextmanager
def relaxed_capture_mode() -> Iterator[None]:
    """Lets this thread allocate and synchronize while the program captures a CUDA graph. In the
    default mode, those calls would fail and invalidate the capture."""
    # If the driver lacks this function, use the CUDA runtime's equivalent.
    exchange = getattr(library(), "cuThreadExchangeStreamCaptureMode", None)
    exchange = exchange or ctypes.CDLL(None).cudaThreadExchangeStreamCaptureMode
    mode = c_int(_CAPTURE_MODE_RELAXED)
    exchange(byref(mode))
    try:
        yield
    finally:
        exchange(byref(mode))


@contextlib.contextmanager
def exported_dma_buf(address: int, nbytes: int) -> Iterator[tuple[int, int]]:
    """Yields a dma-buf of the whole pages around GPU memory, and the offset of `address` in it.

    Raises Unsupported with the cause.
    """
    offset = address % mmap.PAGESIZE
    length = -(-(offset + nbytes) // mmap.PAGESIZE) * mmap.PAGESIZE
    index, is_supported, descriptor = gpu_of(address), c_int(), c_int()
    _call("cuDeviceGetAttribute", byref(is_supported), _DMA_BUF_SUPPORTED, _device(index))
    if not is_supported.value:
        raise Unsupported(
            f"the driver of GPU {index} does not export dma-bufs, which requires NVIDIA's "
            "open kernel modules and a GPU with GPUDirect RDMA"
        )
    with relaxed_capture_mode(), primary_context(index):
        memory = c_uint64(address - offset), c_size_t(length)
        _call(
            "cuMemGetHandleForAddressRange",
            *(byref(descriptor), *memory, _HANDLE_DMA_BUF_FD, c_uint64(0)),
        )
    try:
        yield descriptor.value, offset
    finally:
        os.close(descriptor.value)


@contextlib.contextmanager
def primary_context(index: int) -> Iterator[None]:
    """Makes a GPU's context current for this thread, and restores the previous state on exit.

    It does not switch back with `cudaSetDevice`. On a new thread, which has no context, that call
    would create one on GPU 0, and a context takes some hundred megabytes.
    """
    context, device = c_void_p(), _device(index)
    with contextlib.ExitStack() as stack:
        _call("cuDevicePrimaryCtxRetain", byref(context), device)
        stack.callback(_call, "cuDevicePrimaryCtxRelease_v2", device)
        _call("cuCtxPushCurrent_v2", context)
        stack.callback(_call, "cuCtxPopCurrent_v2", byref(context))
        yield


def _device(index: int) -> c_int:
    device = c_int()
    _call("cuDeviceGet", byref(device), c_int(index))
    return device


def _call(name: str, *arguments: object) -> None:
    function = getattr(library(), name, None)
    if function is None:
        raise Unsupported(f"NVIDIA's driver is too old to have {name}")
    if status := function(*arguments):
        text = c_char_p()
        library().cuGetErrorName(status, byref(text))
        raise Unsupported(f"{name} failed with {(text.value or b'error %d' % status).decode()}")
