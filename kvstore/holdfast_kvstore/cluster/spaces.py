"""The specification of a space, which is one KV namespace of one tenant."""

from __future__ import annotations

import re
from dataclasses import asdict, dataclass, fields
from functools import partial
from typing import Any

import msgpack

from holdfast_kvstore.cluster.redundancy import SINGLE, Redundancy
from holdfast_kvstore.errors import Corrupt, InvalidArgument, SpaceMismatch, VersionSkew
from holdfast_kvstore.existing import check_same
from holdfast_kvstore.policies import LIMITS

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._/-]*\Z")
_UINT32_MAX = 2**32 - 1
_CACHE_FORM, _DURABLE_FORM = 1, 2
"""The versions of the stored format. Only durable spaces need version 2, which adds `write_quorum`.
Cache spaces stay at version 1, so that older releases can still read them."""
CACHE, DURABLE = "cache", "durable"
STORAGE_CLASSES = (CACHE, DURABLE)
"""Blocks of `cache` spaces may be evicted. Blocks of `durable` spaces are acknowledged once enough
owners have them on stable storage, and stay until they are deleted."""


def check_name(what: str, name: str) -> None:
    """Raises InvalidArgument unless `name` may name a tenant, space or node (`what`)."""
    if len(name) > LIMITS.name_bytes_max or not _NAME.match(name):
        raise InvalidArgument(
            f"{what} name {name[: LIMITS.name_bytes_max + 1]!r} is not valid: use 1 to "
            f"{LIMITS.name_bytes_max} letters, digits, '.', '_', '-' or '/', the first one a "
            "letter or digit"
        )


def check_name_length(what: str, name: str) -> None:
    """Raises InvalidArgument if `name` is too long to be the name of anything."""
    if len(name) > LIMITS.name_bytes_max:
        raise InvalidArgument(
            f"{what} {name[:32]!r}... has {len(name)} characters, the limit is "
            f"{LIMITS.name_bytes_max}"
        )


def _check_range(what: str, value: int, least: int, most: int, unit: str) -> None:
    if not least <= value <= most:
        raise InvalidArgument(f"{what} is {value} {unit}, it must be {least} to {most} {unit}")


@dataclass(frozen=True, slots=True)
class SpaceSpec:
    """The settings of a space, which all nodes share. A change makes a new `generation`.

    Raises InvalidArgument for a field outside its range.
    """

    name: str
    """The space's name, which is unique within its tenant."""
    tenant: str
    tenant_number: int
    """The tenant's number, which is assigned through Raft and never reused. 1 to 2**32 - 1."""
    number: int
    """The space's number, which is assigned through Raft and never reused. 1 to 2**32 - 1."""
    block_bytes: int
    """The size of each block: up to 16 MiB, or 256 MiB if its erasure-coded chunks fit 16 MiB."""
    redundancy: Redundancy = SINGLE
    ttl_s: int = 0
    """The seconds after its write at which a block expires, up to 2**32 - 1. 0 means never."""
    priority: int = 0
    """Blocks of higher priority stay longer in a full arena. 0 to 255."""
    storage_class: str = CACHE
    fingerprint: str = ""
    """Opaque text that identifies the model, layout and data type. Up to 1,024 bytes of UTF-8."""
    generation: int = 1
    """Starts at 1, and increases with every change of the space's settings."""
    write_quorum: int = 0
    """The number of owners that must have a block on stable storage before its put succeeds. It
    ranges from the number needed to read a block to all owners, and is 0 for cache spaces."""

    def __post_init__(self) -> None:
        check_name("space", self.name)
        check_name("tenant", self.tenant)
        _check_range("tenant_number", self.tenant_number, 1, _UINT32_MAX, "(a number)")
        _check_range("space number", self.number, 1, _UINT32_MAX, "(a number)")
        self._check_block_bytes()
        _check_range("ttl_s", self.ttl_s, 0, _UINT32_MAX, "seconds")
        _check_range("priority", self.priority, 0, 255, "(a level)")
        _check_range("generation", self.generation, 1, _UINT32_MAX, "(a count)")
        found = len(self.fingerprint.encode("utf-8", "surrogatepass"))
        _check_range("fingerprint", found, 0, LIMITS.fingerprint_bytes_max, "bytes of UTF-8")
        if self.storage_class not in STORAGE_CLASSES:
            raise InvalidArgument(
                f"storage_class {self.storage_class!r} is not valid: use one of {STORAGE_CLASSES}"
            )
        self._check_durable()

    def _check_durable(self) -> None:
        if not self.is_durable:
            if self.write_quorum:
                raise InvalidArgument(
                    f"write_quorum is {self.write_quorum}: only durable spaces have one"
                )
            return
        least, most = self.redundancy.data, self.redundancy.owners
        _check_range("write_quorum", self.write_quorum, least, most, f"owners of {self.redundancy}")
        if self.ttl_s:
            raise InvalidArgument(
                f"ttl_s is {self.ttl_s}: blocks of a durable space stay until they are deleted, "
                "create it without a time to live"
            )

    def _check_block_bytes(self) -> None:
        if not self.redundancy.is_erasure_coded:
            _check_range("block_bytes", self.block_bytes, 1, LIMITS.block_bytes_max, "bytes")
            return
        _check_range("block_bytes", self.block_bytes, 1, LIMITS.cut_block_bytes_max, "bytes")
        if self.chunk_bytes > LIMITS.block_bytes_max:
            raise InvalidArgument(
                f"a block of {self.block_bytes} bytes is split into chunks of {self.chunk_bytes} "
                f"bytes by {self.redundancy}, but the limit is {LIMITS.block_bytes_max}: use more "
                "data shards or smaller blocks"
            )

    @property
    def is_durable(self) -> bool:
        """Whether blocks are acknowledged from stable storage only, and never evicted."""
        return self.storage_class == DURABLE

    @property
    def chunk_bytes(self) -> int:
        """The number of bytes that one owner stores of a block."""
        return self.redundancy.chunk_bytes(self.block_bytes)

    def check_matches(
        self,
        *,
        block_bytes: int | None = None,
        fingerprint: str | None = None,
        redundancy: Redundancy | None = None,
        storage_class: str | None = None,
        write_quorum: int | None = None,
    ) -> None:
        """Raises SpaceMismatch if an argument that is not None differs from the space's value."""
        asked = {
            "block_bytes": block_bytes,
            "fingerprint": fingerprint,
            "redundancy": redundancy,
            "storage_class": storage_class,
            "write_quorum": write_quorum,
        }
        stored = {name: getattr(self, name) for name in asked}
        check_same(stored, asked, partial(SpaceMismatch, f"{self.tenant}/{self.name}"))

    def encode(self) -> bytes:
        """Returns the stored form: MessagePack of [version, {field: value}]."""
        values = asdict(self) | {"redundancy": str(self.redundancy)}
        if not self.is_durable:
            del values["write_quorum"]
        form = _DURABLE_FORM if self.is_durable else _CACHE_FORM
        packed: bytes = msgpack.packb([form, values])
        return packed

    @classmethod
    def decode(cls, data: bytes) -> SpaceSpec:
        """Parses the result of `encode`. Raises Corrupt, or VersionSkew for a newer format."""
        try:
            form = msgpack.unpackb(data)
        except (ValueError, msgpack.UnpackException) as error:
            raise Corrupt(f"stored space is not MessagePack: {error}") from error
        match form:
            case [int(version), dict(values)] if version == _CACHE_FORM:
                return cls._from_values(values | {"write_quorum": 0})
            case [int(version), dict(values)] if version == _DURABLE_FORM:
                return cls._from_values(values)
            case [int(version), *_] if version > _DURABLE_FORM:
                raise VersionSkew("stored space", str(_DURABLE_FORM), str(version))
        raise Corrupt("stored space does not have the form [version, fields]")

    @classmethod
    def _from_values(cls, values: dict[Any, Any]) -> SpaceSpec:
        texts = ("name", "tenant", "redundancy", "storage_class", "fingerprint")
        for field in fields(cls):
            expected = str if field.name in texts else int
            if type(values.get(field.name)) is not expected:
                raise Corrupt(f"stored space has no valid field {field.name!r}")
        known = {field.name: values[field.name] for field in fields(cls)}
        try:
            known["redundancy"] = Redundancy.parse(known["redundancy"])
            return cls(**known)
        except InvalidArgument as error:
            raise Corrupt(f"stored space is invalid: {error}") from error
