"""Reads the location of a DLPack tensor of any element type, including bfloat16 and float8.

The capsule is kept, not consumed, so it keeps the tensor alive until its own destructor runs. The
structures are defined at https://dmlc.github.io/dlpack/latest/c_api.html
"""

from __future__ import annotations

import ctypes
from dataclasses import dataclass
from typing import Any

from holdfast.errors import InvalidArgument, Unsupported

_HOST_DEVICES = (1, 3, 11)
"""The DLPack device types that the CPU accesses directly: kDLCPU, kDLCUDAHost and kDLROCMHost."""
CUDA_DEVICES = (2, 13)
"""The DLPack device types of CUDA memory: kDLCUDA and kDLCUDAManaged."""
_DEVICE_NAMES = {2: "CUDA", 7: "Vulkan", 8: "Metal", 10: "ROCm", 13: "CUDA managed", 14: "oneAPI"}
_READ_ONLY = 1
_VERSION_MAX = (1, 0)


class _Tensor(ctypes.Structure):
    _fields_ = (
        ("data", ctypes.c_void_p),
        ("device_type", ctypes.c_int32),
        ("device_id", ctypes.c_int32),
        ("ndim", ctypes.c_int32),
        ("type_code", ctypes.c_uint8),
        ("type_bits", ctypes.c_uint8),
        ("type_lanes", ctypes.c_uint16),
        ("shape", ctypes.POINTER(ctypes.c_int64)),
        ("strides", ctypes.POINTER(ctypes.c_int64)),
        ("byte_offset", ctypes.c_uint64),
    )


class _VersionedHead(ctypes.Structure):
    _fields_ = (
        ("major", ctypes.c_uint32),
        ("minor", ctypes.c_uint32),
        ("manager", ctypes.c_void_p),
        ("deleter", ctypes.c_void_p),
        ("flags", ctypes.c_uint64),
        ("tensor", _Tensor),
    )


@dataclass(frozen=True, slots=True)
class Tensor:
    """Contiguous memory of a tensor, valid while `owner` lives."""

    address: int
    nbytes: int
    readonly: bool
    owner: object


def is_on_device(source: Any) -> bool:
    """Returns whether `source`, an object with `__dlpack_device__`, is outside host memory."""
    return int(source.__dlpack_device__()[0]) not in _HOST_DEVICES


def device_name(source: Any) -> str:
    """Returns the device of `source`, such as "ROCm 0"."""
    kind, number = map(int, source.__dlpack_device__())
    return f"{_DEVICE_NAMES.get(kind, f'DLPack type {kind}')} {number}"


def export(source: Any, **options: int) -> Tensor:
    """Returns the memory of `source`. `options` are for its `__dlpack__`.

    Raises InvalidArgument for a tensor that is not C-contiguous.
    """
    try:
        capsule = source.__dlpack__(max_version=_VERSION_MAX, **options)
    except TypeError:
        capsule = source.__dlpack__(**options)
    tensor, readonly = _open(capsule)
    elements = _contiguous_elements(tensor)
    bits = elements * tensor.type_bits * tensor.type_lanes
    address = (tensor.data or 0) + tensor.byte_offset
    return Tensor(address, (bits + 7) // 8, readonly, (capsule, source))


def _open(capsule: object) -> tuple[_Tensor, bool]:
    get_pointer = ctypes.pythonapi.PyCapsule_GetPointer
    get_pointer.restype, get_pointer.argtypes = ctypes.c_void_p, [ctypes.py_object, ctypes.c_char_p]
    is_valid = ctypes.pythonapi.PyCapsule_IsValid
    is_valid.restype, is_valid.argtypes = ctypes.c_int, [ctypes.py_object, ctypes.c_char_p]
    if is_valid(capsule, b"dltensor_versioned"):
        head = _VersionedHead.from_address(get_pointer(capsule, b"dltensor_versioned"))
        if head.major != _VERSION_MAX[0]:
            raise Unsupported(
                f"the tensor uses DLPack {head.major}.{head.minor}, but only 1.x is supported"
            )
        return head.tensor, bool(head.flags & _READ_ONLY)
    if is_valid(capsule, b"dltensor"):
        # An unversioned capsule has no read-only flag, and is writable by convention.
        return _Tensor.from_address(get_pointer(capsule, b"dltensor")), False
    raise InvalidArgument(f"__dlpack__ returned {capsule!r}, which is not a DLPack capsule")


def _contiguous_elements(tensor: _Tensor) -> int:
    shape = [tensor.shape[axis] for axis in range(tensor.ndim)]
    if 0 in shape:
        return 0
    elements = 1
    for axis in reversed(range(tensor.ndim)):
        if tensor.strides and shape[axis] > 1 and tensor.strides[axis] != elements:
            strides = [tensor.strides[a] for a in range(tensor.ndim)]
            raise InvalidArgument(
                f"the tensor of shape {shape} and strides {strides} is not C-contiguous: "
                "register the whole tensor that it is a view of, or a contiguous copy"
            )
        elements *= shape[axis]
    return elements
