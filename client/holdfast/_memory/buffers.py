"""Finds the memory behind a buffer, an array or a tensor."""

from __future__ import annotations

import math
from typing import Any

import numpy as np

from holdfast._memory.device_arrays import is_device_array
from holdfast._memory.dlpack import export
from holdfast.errors import InvalidArgument, Unsupported
from holdfast_native import Region as NativeRegion

_OBJECTS = (
    "an array of Python objects cannot be registered, because it holds only pointers: register "
    "an array of numbers or bytes"
)


def native_region(source: Any) -> NativeRegion:
    """Registers `source`: buffer protocol, `__array_interface__` or DLPack in host memory.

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
        # Its buffer has no shape, which the native side needs; its bytes have one, whatever their
        # format, and hold it.
        return NativeRegion(np.frombuffer(view, dtype=np.uint8).data)
    return NativeRegion(source)


def _without_buffer_protocol(source: Any) -> NativeRegion:
    interface = getattr(source, "__array_interface__", None)
    if interface is not None:
        return _from_array_interface(source, interface)
    if hasattr(source, "__dlpack__") and hasattr(source, "__dlpack_device__"):
        try:
            tensor = export(source)
        except BufferError as error:  # DLPack's word for a tensor that cannot be handed out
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
    """https://numpy.org/doc/stable/reference/arrays.interface.html, version 3."""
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
