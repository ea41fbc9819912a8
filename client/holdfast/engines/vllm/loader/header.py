"""Reads and validates the header of a safetensors file.

A file holds the length of its header (8 bytes, little-endian), the header as JSON, and then the
bytes of its tensors, without gaps.
"""

from __future__ import annotations

import json
import math
from dataclasses import dataclass
from typing import Any, NamedTuple

from holdfast import Entry, PinnedFile
from holdfast.errors import Corrupt, Unsupported

CHUNK_BYTES = 1 << 20
"""A volume fetches a large file in chunks of this size, and whole chunks without a copy."""
_LENGTH_BYTES = 8
_HEADER_BYTES_MAX = 100_000_000
"""The largest header that the safetensors library accepts."""
_DIMENSIONS_MAX = 64
_ELEMENTS_MAX = (1 << 63) - 1
"""PyTorch's limit on elements. It also applies to the nonzero dimensions of an empty tensor."""


class Dtype(NamedTuple):
    """An element type."""

    torch_name: str
    bits: int


DTYPES = {
    "BOOL": Dtype("bool", 8),
    **{f"U{bits}": Dtype(f"uint{bits}", bits) for bits in (8, 16, 32, 64)},
    **{f"I{bits}": Dtype(f"int{bits}", bits) for bits in (8, 16, 32, 64)},
    **{f"F{bits}": Dtype(f"float{bits}", bits) for bits in (16, 32, 64)},
    "BF16": Dtype("bfloat16", 16),
    "C64": Dtype("complex64", 64),
    "F4": Dtype("float4_e2m1fn_x2", 4),
    "F8_E4M3": Dtype("float8_e4m3fn", 8),
    "F8_E4M3FNUZ": Dtype("float8_e4m3fnuz", 8),
    "F8_E5M2": Dtype("float8_e5m2", 8),
    "F8_E5M2FNUZ": Dtype("float8_e5m2fnuz", 8),
    "F8_E8M0": Dtype("float8_e8m0fnu", 8),
}


@dataclass(frozen=True, slots=True)
class TensorInfo:
    """One tensor, which lies in its file from the offset `start` to `end`."""

    name: str
    dtype: Dtype
    shape: tuple[int, ...]
    start: int
    end: int

    @property
    def nbytes(self) -> int:
        return self.end - self.start


@dataclass(frozen=True, slots=True)
class Header:
    """The start of a safetensors file."""

    raw: bytes
    """All bytes before the first tensor."""
    tensors: list[TensorInfo]
    """The file's tensors, sorted by offset."""


def read_header(file: PinnedFile[Entry], url: str, start: bytes = b"") -> Header:
    """Returns the header of the file that `url` names in errors. `start` has its first bytes.

    Raises:
        Corrupt: The header is invalid, or does not account for exactly the bytes of the file.
        Unsupported: A tensor has an unknown element type.
    """
    size = file.info.size

    def first(nbytes: int) -> bytes:
        return start[:nbytes] + file.read(len(start), max(0, nbytes - len(start)))

    length = int.from_bytes(first(_LENGTH_BYTES), "little")
    try:
        if length > min(size - _LENGTH_BYTES, _HEADER_BYTES_MAX):
            raise ValueError(f"its {size} bytes do not begin with a complete header")
        raw = first(_LENGTH_BYTES + length)
        fields = json.loads(raw[_LENGTH_BYTES:].decode())
        if not isinstance(fields, dict):
            raise ValueError("its header is not a JSON object")
        fields.pop("__metadata__", None)
        tensors = [_tensor(name, field, len(raw), url) for name, field in fields.items()]
        tensors.sort(key=lambda tensor: (tensor.start, tensor.end))
        _check_coverage(tensors, len(raw), size)
    except (ValueError, RecursionError) as error:
        raise Corrupt(f"{url} is not a valid safetensors file: {error}; copy it again") from None
    return Header(raw, tensors)


def _tensor(name: str, field: Any, data_start: int, url: str) -> TensorInfo:
    match field:
        case {"dtype": str(dtype), "shape": list(shape), "data_offsets": [start, end]} if all(
            type(number) is int and number >= 0 for number in (*shape, start, end)
        ):
            if dtype not in DTYPES:
                raise Unsupported(f"tensor {name!r} of {url} has the unknown dtype {dtype!r}")
            if not _fits_torch(shape, DTYPES[dtype]):
                raise ValueError(f"tensor {name!r} has a shape that PyTorch cannot represent")
            if math.prod(shape) * DTYPES[dtype].bits != (end - start) * 8:
                raise ValueError(f"tensor {name!r} has {end - start} bytes for {dtype} {shape}")
            return TensorInfo(
                name, DTYPES[dtype], tuple(shape), data_start + start, data_start + end
            )
    raise ValueError(f"tensor {name!r} lacks a valid dtype, shape or data_offsets")


def _fits_torch(shape: list[int], dtype: Dtype) -> bool:
    if len(shape) > _DIMENSIONS_MAX or math.prod(filter(None, shape)) > _ELEMENTS_MAX:
        return False
    return (shape[-1] if shape else 1) * dtype.bits % 8 == 0


def _check_coverage(tensors: list[TensorInfo], offset: int, size: int) -> None:
    for tensor in tensors:
        if tensor.start != offset:
            raise ValueError(f"tensor {tensor.name!r} does not begin where the one before it ends")
        offset = tensor.end
    if offset != size:
        raise ValueError(f"it has {size} bytes, but its header describes {offset}")
