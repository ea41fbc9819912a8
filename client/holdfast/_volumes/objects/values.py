"""The values that calls on objects take and return."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, fields
from typing import Any, Literal, NamedTuple

from holdfast._volumes.operations import Attributes
from holdfast.errors import InvalidArgument
from holdfast_kvstore.objects.limits import PATH_BYTES_MAX, SETTINGS_BYTES_MAX
from holdfast_kvstore.objects.names import encode_literal, shortened, version_id
from holdfast_kvstore.reasons import Reason
from holdfast_proto import namespace_pb2 as ns

Versioning = Literal["off", "enabled", "suspended"]
_VERSION = re.compile(r"(?!0{16})[0-9a-f]{16}\Z")
_STATES: tuple[Versioning, ...] = ("off", "enabled", "suspended")


class ObjectInfo(NamedTuple):
    """One version of an object."""

    key: str
    size: int
    etag: str
    mtime_ns: int
    """S3's Last-Modified: when the key got this content. It can differ from the file's mtime."""
    version: str
    """The version id, which is "null" unless versioning was enabled at the time of the write."""
    is_latest: bool
    is_delete_marker: bool
    metadata: Mapping[str, str]
    tags: Mapping[str, str]
    xattrs: Mapping[str, bytes]
    resolved_key: str = ""
    """The key that symbolic links led to, if any were followed."""


def object_of(named: ns.NamedInode) -> ObjectInfo:
    """Converts a `NamedInode` of a response to an `ObjectInfo`."""
    inode = named.inode
    return ObjectInfo(
        named.path,
        inode.size,
        inode.etag,
        inode.mtime_ns,
        version_id(inode.version),
        named.is_latest,
        inode.delete_marker,
        dict(inode.metadata) if inode.metadata else {},
        dict(inode.tags) if inode.tags else {},
        dict(inode.xattrs) if inode.xattrs else {},
        named.resolved_path,
    )


def version_number(version: str | None) -> int | None:
    """The inverse of `version_id`. Raises InvalidArgument."""
    if version is None:
        return None
    if version == "null":
        return 0
    if not _VERSION.match(version):
        raise InvalidArgument(
            f"{shortened(version)} is not a version id", reason=Reason.INVALID_VERSION
        )
    return int(version, 16)


def checked_key(key: str) -> str:
    """Returns a valid key. Raises InvalidArgument."""
    if not encode_literal(key, PATH_BYTES_MAX):
        raise InvalidArgument("the key of an object is empty")
    return key


class ObjectPut(NamedTuple):
    """The arguments of `Objects.put`, for `put_many`."""

    key: str
    data: Any
    etag: str = ""
    if_absent: bool = False
    if_match: str | None = None
    attributes: Attributes | None = None


class ObjectDelete(NamedTuple):
    """An item for `Objects.delete_many`. A key without versions meets every condition."""

    key: str
    version: str | None = None
    if_match: str | None = None
    if_size: int | None = None
    if_mtime_s: int | None = None


@dataclass(frozen=True, slots=True)
class ObjectPage:
    """A page of a listing. It is full unless it is the last."""

    objects: list[ObjectInfo]
    prefixes: list[str]
    """The common prefixes: what keys share up to and including the delimiter."""
    more: bool
    last_key: str
    """The last object or prefix. Pass it as `after` to get the next page."""
    last_version: str | None
    """The `after_version` for the next page of versions. None if this page ends in a prefix."""


@dataclass(frozen=True, slots=True)
class UploadInfo:
    """An unfinished multipart upload."""

    key: str
    id: str
    created_at_ms: int
    xattrs: Mapping[str, bytes] = field(hash=False)


class PartInfo(NamedTuple):
    """One uploaded part."""

    number: int
    size: int
    etag: str
    mtime_ns: int
    xattrs: Mapping[str, bytes]


@dataclass(frozen=True, slots=True)
class LifecycleRule:
    """Selects objects, and says when the cluster deletes them. A time of 0 turns its action off."""

    id: str = ""
    disabled: bool = False
    prefix: str = ""
    tags: Mapping[str, str] = field(default_factory=dict, hash=False)
    larger_than: int | None = None
    smaller_than: int | None = None
    expire_after_ms: int = 0
    """The age of the content at which an object expires. Versioning then adds a delete marker."""
    expire_at_ms: int = 0
    """The Unix time at which the selected objects expire."""
    noncurrent_after_ms: int = 0
    """How long after its replacement a noncurrent version is deleted."""
    noncurrent_kept: int = 0
    """How many of the newest noncurrent versions are kept regardless of their age."""
    expire_delete_markers: bool = False
    """Removes a delete marker that is the only version of its key."""
    abort_uploads_after_ms: int = 0


@dataclass(frozen=True, slots=True)
class ObjectSettings:
    """What S3 calls the configuration of a bucket."""

    versioning: Versioning
    properties: Mapping[str, str] = field(hash=False)
    """Text that the cluster only stores, such as CORS rules."""
    lifecycle: Sequence[LifecycleRule]


_RULE_FIELDS = [each.name for each in fields(LifecycleRule)]


def settings_of(record: ns.VolumeRecord) -> ObjectSettings:
    """Extracts the object settings from a volume's record."""
    rules = [
        LifecycleRule(**{f.name: dict(v) if f.name == "tags" else v for f, v in rule.ListFields()})  # type: ignore[arg-type]
        for rule in record.settings.lifecycle
    ]
    return ObjectSettings(_STATES[record.versioning], dict(record.settings.properties), rules)


def request_settings(
    request: ns.VolumeRequest,
    versioning: Versioning | None,
    properties: Mapping[str, str | None] | None,
    lifecycle: Sequence[LifecycleRule] | None,
) -> None:
    """Adds the settings that are given to an update. Raises InvalidArgument."""
    if versioning is not None:
        if versioning not in _STATES[1:]:
            raise InvalidArgument('versioning can only be set to "enabled" or "suspended"')
        request.versioning = ns.Versioning.ValueType(_STATES.index(versioning))
    request.set_lifecycle = lifecycle is not None
    try:
        for name, value in (properties or {}).items():
            request.settings.properties[name] = value or ""
        for rule in lifecycle or ():
            request.settings.lifecycle.add(**{name: getattr(rule, name) for name in _RULE_FIELDS})
    except (AttributeError, TypeError, ValueError) as error:
        raise InvalidArgument(f"a property or lifecycle rule is not valid: {error}") from None
    if request.settings.ByteSize() > SETTINGS_BYTES_MAX:
        raise InvalidArgument(f"the properties and rules exceed {SETTINGS_BYTES_MAX} bytes")
