"""The checksum algorithms of S3."""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Protocol

import anycrc

from holdfast_gateways.s3.protocol.errors import not_implemented


class Hash(Protocol):
    """The part of `hashlib`'s interface that CRCs share."""

    def update(self, data: bytes | memoryview, /) -> None:
        """Adds data."""

    def digest(self) -> bytes:
        """Returns the checksum of all data so far."""


class _Crc:
    def __init__(self, model: Any, nbytes: int) -> None:
        self._model = model
        self._nbytes = nbytes
        self._value = 0

    def update(self, data: bytes | memoryview, /) -> None:
        if data:
            self._value = self._model.calc(data, self._value)

    def append(self, digest: bytes, length: int) -> None:
        """Adds data of which only the CRC and the length are known."""
        self._value = self._model.combine(self._value, int.from_bytes(digest), length)

    def digest(self) -> bytes:
        return self._value.to_bytes(self._nbytes)


@dataclass(frozen=True, slots=True)
class Algorithm:
    """One algorithm, and the kinds of checksum that it can give a multipart object."""

    name: str
    new: Callable[[], Hash]
    types: tuple[str, ...]
    """The supported values of `x-amz-checksum-type`. The first is the default."""

    @property
    def header(self) -> str:
        return f"x-amz-checksum-{self.name.lower()}"

    @property
    def element(self) -> str:
        return f"Checksum{self.name}"

    def of_parts(self, kind: str, parts: Sequence[tuple[bytes, int]]) -> str:
        """Returns an object's checksum, given the digest and the size of each part."""
        total = self.new()
        if kind == COMPOSITE:
            total.update(b"".join(digest for digest, _ in parts))
            return f"{encoded(total.digest())}-{len(parts)}"
        assert isinstance(total, _Crc), "only CRCs can be combined"
        for digest, size in parts:
            total.append(digest, size)
        return encoded(total.digest())


COMPOSITE, FULL_OBJECT = "COMPOSITE", "FULL_OBJECT"
new_md5 = partial(hashlib.md5, usedforsecurity=False)
ALGORITHMS = {
    each.name: each
    for each in (
        Algorithm("CRC32", partial(_Crc, anycrc.Model("CRC32"), 4), (COMPOSITE, FULL_OBJECT)),
        Algorithm("CRC32C", partial(_Crc, anycrc.Model("CRC32C"), 4), (COMPOSITE, FULL_OBJECT)),
        Algorithm("CRC64NVME", partial(_Crc, anycrc.Model("CRC64-NVME"), 8), (FULL_OBJECT,)),
        Algorithm("MD5", new_md5, (COMPOSITE,)),
        Algorithm("SHA1", hashlib.sha1, (COMPOSITE,)),
        Algorithm("SHA256", hashlib.sha256, (COMPOSITE,)),
        Algorithm("SHA512", hashlib.sha512, (COMPOSITE,)),
    )
}
BY_HEADER = {each.header: each for each in ALGORITHMS.values()}


def algorithm_named(name: str) -> Algorithm:
    """Returns the algorithm with this name. Raises S3's NotImplemented for an unknown one."""
    if (found := ALGORITHMS.get(name.upper())) is None:
        raise not_implemented(f"the checksum algorithm {name}: use {', '.join(ALGORITHMS)}")
    return found


def encoded(digest: bytes) -> str:
    """Returns a checksum as S3 writes it."""
    return base64.b64encode(digest).decode()


def is_of_empty_body(header: str, value: str) -> bool:
    """Returns whether a header is a checksum of no data."""
    return header in BY_HEADER and value == encoded(BY_HEADER[header].new().digest())
