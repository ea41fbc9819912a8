"""The calls of CUDA's driver API that CuPy lacks. The constants are those of `cuda.h`."""

from __future__ import annotations

import contextlib
import ctypes
import mmap
import os
from collections.abc import Iterator
from ctypes import byref, c_char_p, c_int, c_size_t, c_uint64, c_void_p
from functools import cache
from typing import Any

from holdfast.errors import Unsupported

_POINTER_DEVICE_ORDINAL = 9
_DMA_BUF_SUPPORTED = 124
_HANDLE_DMA_BUF_FD = 1
_FLUSH_CURRENT_CONTEXT = 0
FLUSH_TO_OWNER = 100


@cache
def library() -> Any:
    """Returns the driver's library. Raises Unsupported if it is not installed."""
    try:
        return ctypes.CDLL("libcuda.so.1")
    except OSError as error:
        raise Unsupported(f"NVIDIA's driver cannot be loaded ({error})") from error


def flush_remote_writes() -> None:
    """Makes what NICs have written visible to the current GPU's kernels. Raises Unsupported."""
    _call("cuFlushGPUDirectRDMAWrites", _FLUSH_CURRENT_CONTEXT, FLUSH_TO_OWNER)


@contextlib.contextmanager
def exported_dma_buf(address: int, nbytes: int) -> Iterator[tuple[int, int]]:
    """Yields a dma-buf of the whole pages around GPU memory, and the offset of `address` in it.

    Raises Unsupported with the cause.
    """
    offset = address % mmap.PAGESIZE
    length = -(-(offset + nbytes) // mmap.PAGESIZE) * mmap.PAGESIZE
    ordinal, device, is_supported, descriptor = c_int(), c_int(), c_int(), c_int()
    _call("cuPointerGetAttribute", byref(ordinal), _POINTER_DEVICE_ORDINAL, c_uint64(address))
    _call("cuDeviceGet", byref(device), ordinal)
    _call("cuDeviceGetAttribute", byref(is_supported), _DMA_BUF_SUPPORTED, device)
    if not is_supported.value:
        raise Unsupported(
            f"the driver of GPU {ordinal.value} does not export dma-bufs, which requires NVIDIA's "
            "open kernel modules and a GPU with GPUDirect RDMA"
        )
    with _primary_context(device):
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
def _primary_context(device: c_int) -> Iterator[None]:
    """Memory is registered on threads that have never used CUDA, and so have no context."""
    context = c_void_p()
    with contextlib.ExitStack() as stack:
        _call("cuDevicePrimaryCtxRetain", byref(context), device)
        stack.callback(_call, "cuDevicePrimaryCtxRelease_v2", device)
        _call("cuCtxPushCurrent_v2", context)
        stack.callback(_call, "cuCtxPopCurrent_v2", byref(context))
        yield


def _call(name: str, *arguments: object) -> None:
    function = getattr(library(), name, None)
    if function is None:
        raise Unsupported(f"NVIDIA's driver is too old to have {name}")
    if status := function(*arguments):
        text = c_char_p()
        library().cuGetErrorName(status, byref(text))
        raise Unsupported(f"{name} failed with {(text.value or b'error %d' % status).decode()}")
