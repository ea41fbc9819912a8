"""Finds the memory and the stream of an array on a GPU.

The protocols are DLPack and https://numba.readthedocs.io/en/stable/cuda/cuda_array_interface.html

The arrays of PyTorch and CuPy are read without DLPack, for three reasons. PyTorch exports a tensor
only while its GPU is current. CuPy's export calls CUDA on the current GPU. And during the capture
of a CUDA graph, both libraries make the importer's stream part of the capture.
"""

from __future__ import annotations

import math
import sys
from typing import Any

from holdfast._memory.dlpack import CUDA_DEVICES, Tensor, device_name, export, is_on_device
from holdfast.errors import InvalidArgument, Unsupported

LEGACY_STREAM = 1
"""CUDA's default stream, as both protocols name it."""


def is_device_array(source: Any) -> bool:
    """Returns whether `source` says that its memory is on a GPU."""
    if isinstance(source, (bytes, bytearray, memoryview, str)):
        return False
    if _is_of_torch(source) or _is_of_cupy(source):
        return True
    try:
        if hasattr(source, "__dlpack_device__"):
            return is_on_device(source)
        return getattr(source, "__cuda_array_interface__", None) is not None
    except Exception:  # Libraries raise errors of their own for memory that has no address.
        return False


def cuda_index(source: Any) -> int | None:
    """Returns the CUDA device that `source` names, if it does."""
    if _is_of_torch(source):
        return int(source.device.index)
    if _is_of_cupy(source):
        return int(source.device.id)
    if not (is_device_array(source) and hasattr(source, "__dlpack_device__")):
        return None
    kind, index = map(int, source.__dlpack_device__())
    return index if kind in CUDA_DEVICES else None


def device_tensor(source: Any, stream: int) -> Tensor:
    """Returns the memory of a device array. Raises InvalidArgument or Unsupported.

    The array's library might make `stream` wait for pending work on the array. `stream` must be a
    real stream, because JAX mistakes DLPack's -1 (no stream) for a stream handle.
    """
    if not is_device_array(source):
        raise InvalidArgument(
            f"{type(source).__name__} is not an array in GPU memory that supports DLPack or "
            "__cuda_array_interface__"
        )
    if hasattr(source, "__dlpack_device__") and cuda_index(source) is None:
        raise Unsupported(
            f"the array is on {device_name(source)}, but only CUDA devices are supported: copy it "
            "to host memory"
        )
    if _is_of_torch(source):
        return _from_torch(source)
    exported = None if _is_of_cupy(source) else _exported(source, stream)
    return exported or _from_interface(source)


def order_behind(source: Any, stream: int) -> int | None:
    """Asks the library that owns `source` to make `stream` wait for pending work on the array.

    Only a DLPack export does that. For an array that is read without DLPack, this returns the
    array's own stream (if any), and the caller must wait for that stream. The array's GPU must be
    the current one.
    """
    if _is_of_torch(source):
        return stream_handle(sys.modules["torch"].cuda.current_stream(source.device))
    if _is_of_cupy(source):
        return stream_handle(sys.modules["cupy"].cuda.get_current_stream())
    if _exported(source, stream) is not None:
        return None
    interface = source.__cuda_array_interface__
    if interface.get("version", 0) < 3:  # Earlier versions do not name a stream.
        return LEGACY_STREAM
    named = interface.get("stream")
    return None if named is None else stream_handle(named)


def stream_handle(stream: Any) -> int:
    """Returns the `cudaStream_t` of a stream of any library. Raises InvalidArgument."""
    if hasattr(stream, "__cuda_stream__"):
        handle = stream.__cuda_stream__()[1]
    else:
        handle = getattr(stream, "cuda_stream", getattr(stream, "ptr", stream))
    if type(handle) is not int or not 0 <= handle < 2**63:
        raise InvalidArgument(
            f"the stream is {stream!r}, it must be a stream of CuPy or PyTorch, an object with "
            "__cuda_stream__, or a cudaStream_t as an integer"
        )
    return handle or LEGACY_STREAM


def _is_of_torch(source: Any) -> bool:
    """Whether `source` is a plain CUDA tensor. A subclass such as DTensor may own no memory."""
    torch = sys.modules.get("torch")
    if torch is None or type(source).__module__.partition(".")[0] != "torch":
        return False
    is_plain = type(source) in (torch.Tensor, torch.nn.Parameter)
    return is_plain and bool(source.is_cuda) and torch.version.hip is None


def _is_of_cupy(source: Any) -> bool:
    cupy: Any = sys.modules.get("cupy")
    return isinstance(source, getattr(cupy, "ndarray", ())) and not cupy.cuda.runtime.is_hip


def _from_torch(source: Any) -> Tensor:
    if source.requires_grad:
        raise InvalidArgument("the tensor requires gradients: pass tensor.detach()")
    if source.layout != sys.modules["torch"].strided or source.is_conj() or source.is_neg():
        raise InvalidArgument(
            "the tensor is sparse, or a conjugate or negative view: pass a dense copy"
        )
    if not source.is_contiguous():
        raise _not_contiguous(tuple(source.shape), source.stride())
    return Tensor(source.data_ptr(), source.nbytes, False, (source, source.untyped_storage()))


def _not_contiguous(shape: tuple[int, ...], strides: Any) -> InvalidArgument:
    return InvalidArgument(
        f"the array of shape {shape} and strides {strides} is not C-contiguous: register the whole "
        "array that it is a view of, or a contiguous copy"
    )


def _exported(source: Any, stream: int) -> Tensor | None:
    """Exports `source` through DLPack, or returns None if only its array interface works."""
    if not hasattr(source, "__dlpack_device__"):
        return None
    try:
        return export(source, stream=stream)
    except (BufferError, RuntimeError, TypeError, ValueError) as error:
        # CuPy refuses the element types that DLPack lacks, such as structures.
        if isinstance(error, BufferError) and _interface_suffices(source):
            return None
        raise InvalidArgument(
            f"{type(source).__name__} failed to export its memory through DLPack: {error}"
        ) from error


def _interface_suffices(source: Any) -> bool:
    try:
        interface = source.__cuda_array_interface__
        return interface["stream"] is not None and interface["typestr"][1] != "O"
    except Exception:  # Libraries raise errors of their own.
        return False


def _from_interface(source: Any) -> Tensor:
    interface = source.__cuda_array_interface__
    try:
        address, readonly = interface["data"]
        shape, strides = tuple(interface["shape"]), interface.get("strides")
        # The size is parsed by hand, because NumPy knows neither bfloat16 nor float8.
        item_bytes = int(interface["typestr"][2:].partition("[")[0])
    except (KeyError, TypeError, ValueError) as error:
        raise InvalidArgument(
            f"__cuda_array_interface__ of {type(source).__name__} has no valid data, shape and "
            f"typestr: {error!r}"
        ) from error
    if interface.get("mask") is not None:
        raise InvalidArgument("a masked array cannot be registered: register its data")
    for axis, (length, stride) in enumerate(zip(shape, strides or (), strict=False)):
        if length > 1 and 0 not in shape and stride != item_bytes * math.prod(shape[axis + 1 :]):
            raise _not_contiguous(shape, strides)
    return Tensor(address, item_bytes * math.prod(shape), bool(readonly), source)
