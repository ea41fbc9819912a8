"""The forms in which callers pass keys."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
import numpy.typing as npt

from holdfast.errors import InvalidArgument
from holdfast_kvstore.checks import check_integer
from holdfast_kvstore.policies import LIMITS


@dataclass(frozen=True, slots=True)
class PackedKeys:
    """Keys of equal length in one contiguous buffer, which is the fastest way to pass them.

    Args:
        data: The keys, back to back.
        key_bytes: The length of each key.

    Raises:
        InvalidArgument: `data` is not contiguous, or does not hold a whole number of keys.
    """

    data: bytes | bytearray | memoryview
    key_bytes: int

    def __post_init__(self) -> None:
        try:
            view = memoryview(self.data)
        except (TypeError, ValueError, BufferError):  # A released view raises ValueError.
            raise InvalidArgument(
                f"the data of PackedKeys is a {type(self.data).__name__}, which is not a buffer: "
                "pass bytes, or pass keys of different lengths as a list"
            ) from None
        if not view.c_contiguous:
            raise InvalidArgument(
                "the data of PackedKeys is not C-contiguous: pass a contiguous copy"
            )
        check_integer("key_bytes", self.key_bytes, 1, LIMITS.key_bytes_max)
        nbytes = view.nbytes
        if nbytes % self.key_bytes:
            raise InvalidArgument(
                f"{nbytes} bytes are not a whole number of keys of {self.key_bytes} bytes each"
            )

    def __len__(self) -> int:
        return memoryview(self.data).nbytes // self.key_bytes

    def as_array(self) -> npt.NDArray[np.uint8]:
        """Returns the keys as uint8[keys, key_bytes] without copying."""
        return np.frombuffer(self.data, dtype=np.uint8).reshape(-1, self.key_bytes)


Keys = PackedKeys | npt.NDArray[np.uint8] | Sequence[bytes]
"""Opaque keys of up to 4,096 bytes each: `PackedKeys` or an array uint8[keys, key_bytes], which are
both fast, or a sequence of bytes of any lengths.
"""


_BYTE = np.dtype(np.uint8)

NativeKeys = memoryview | Sequence[bytes]
"""Keys for the native client: a contiguous uint8[keys, key_bytes], or a sequence of bytes."""


def native_keys(keys: Keys) -> NativeKeys:
    """Validates `keys`, and returns them in a form that the native client accepts.

    Raises InvalidArgument if they have the wrong type or length, or if there are too many.
    """
    checked: NativeKeys
    if isinstance(keys, np.ndarray):
        checked = _packed(keys)
    elif isinstance(keys, PackedKeys):
        checked = _packed(keys.as_array())
    elif isinstance(keys, (bytes, bytearray, memoryview, str)):
        raise InvalidArgument(
            "keys must be a sequence of bytes: put a single key in a list, or wrap many keys of "
            "equal length in PackedKeys"
        )
    else:
        checked = keys if isinstance(keys, (list, tuple)) else _listed(keys)
        for key in checked:
            if not isinstance(key, bytes):
                raise InvalidArgument(f"a key must be bytes, not {type(key).__name__}")
            _check_key_bytes(len(key))
    if len(checked) > LIMITS.keys_per_batch_max:
        raise InvalidArgument(
            f"the call has {len(checked)} keys, but the limit is {LIMITS.keys_per_batch_max}: "
            "split the batch"
        )
    return checked


def _listed(keys: Sequence[bytes]) -> Sequence[bytes]:
    try:
        return list(keys)
    except TypeError:
        raise InvalidArgument(
            f"keys are a {type(keys).__name__}: pass PackedKeys, an array uint8[keys, key_bytes] "
            "or a sequence of bytes"
        ) from None


def _packed(keys: npt.NDArray[np.uint8]) -> memoryview:
    if keys.dtype != _BYTE or keys.ndim != 2:
        raise InvalidArgument(
            "an array of keys must be uint8[keys, key_bytes], not "
            f"{keys.dtype}{list(keys.shape)}: use `.view(numpy.uint8)` and `.reshape`"
        )
    _check_key_bytes(keys.shape[1])
    view = keys.data
    return view if view.c_contiguous else np.ascontiguousarray(keys).data


def _check_key_bytes(key_bytes: int) -> None:
    if not 1 <= key_bytes <= LIMITS.key_bytes_max:
        raise InvalidArgument(
            f"a key has {key_bytes} bytes, it must have 1 to {LIMITS.key_bytes_max}"
        )
