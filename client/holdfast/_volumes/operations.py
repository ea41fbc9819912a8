"""Turns callers' arguments into operations of the namespace, and outcomes into results."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, TypedDict, TypeVar

from holdfast._volumes.batcher import checked
from holdfast.errors import HoldfastError, InvalidArgument
from holdfast_kvstore.checks import check_integer, check_text
from holdfast_kvstore.objects.limits import ETAG_CHARACTERS_MAX, FILE_BYTES_MAX, XATTR_BYTES_MAX
from holdfast_kvstore.objects.names import check_metadata, encode_path
from holdfast_proto import namespace_pb2 as ns

_RANGES = {
    "mode": (0, 0o7777),
    "uid": (0, 2**32 - 1),
    "gid": (0, 2**32 - 1),
    "mtime_ns": (-(2**63), 2**63 - 1),
    "atime_ns": (-(2**63), 2**63 - 1),
}
_ATTRIBUTE_NAMES = {"metadata", "tags", "xattrs", *_RANGES}
_Item = TypeVar("_Item")
_Request = TypeVar("_Request")
_Reply = TypeVar("_Reply")
_Value = TypeVar("_Value")


class Attributes(TypedDict, total=False):
    """The keyword arguments that set attributes of a file. None is the same as leaving one out."""

    metadata: Mapping[str, str] | None
    """User metadata, up to 8 KiB. It replaces all that was there."""
    mode: int | None
    uid: int | None
    gid: int | None
    mtime_ns: int | None
    atime_ns: int | None
    tags: Mapping[str, str] | None
    """S3's tags, up to 8 KiB. They replace all that were there."""
    xattrs: Mapping[str, bytes | None] | None
    """Extended attributes to set. A value of None removes one, and those not named are kept."""


def write_operation(
    kind: ns.WriteOperation.Kind.ValueType,
    volume: int,
    path: str,
    if_absent: bool = False,
    if_match: str | None = None,
    attributes: Attributes | None = None,
) -> ns.WriteOperation:
    """Returns an operation with the fields that most kinds share. Raises InvalidArgument."""
    return configured(
        ns.WriteOperation(kind=kind, volume=volume, path=checked_path(path)),
        if_absent,
        if_match,
        attributes,
    )


def configured(
    operation: ns.WriteOperation,
    if_absent: bool = False,
    if_match: str | None = None,
    attributes: Attributes | None = None,
) -> ns.WriteOperation:
    """Adds conditions and attributes to `operation`, and returns it. Raises InvalidArgument."""
    if if_absent:
        operation.if_absent = True
    if if_match is not None:
        check_text("if_match", if_match)
        if if_absent or not 0 < len(if_match) <= ETAG_CHARACTERS_MAX:
            raise InvalidArgument("if_match must be an ETag, and cannot be combined with if_absent")
        operation.if_match = if_match
    if attributes:
        _set_attributes(operation.attributes, attributes)
    return operation


def _set_attributes(update: ns.AttributeUpdate, attributes: Attributes) -> None:
    if not attributes.keys() <= _ATTRIBUTE_NAMES:
        raise TypeError(
            f"unexpected keyword argument {min(attributes.keys() - _ATTRIBUTE_NAMES)!r}"
        )
    value: Any
    for name, value in attributes.items():
        if value is None:
            continue
        if name in _RANGES:
            check_integer(name, value, *_RANGES[name])
            setattr(update, name, value)
        elif name == "metadata":
            check_metadata(value)
            update.set_metadata = True
            update.metadata.update(value)
        elif name == "tags":
            check_metadata(value, "the set of tags")
            update.set_tags = True
            update.tags.update(value)
        elif value:
            _set_xattrs(update, value)


def _set_xattrs(update: ns.AttributeUpdate, xattrs: Mapping[str, bytes | None]) -> None:
    try:
        for name, value in xattrs.items():
            if value is None:
                update.removed_xattrs.append(name)
            else:
                update.xattrs[name] = value
    except (AttributeError, TypeError, ValueError):
        raise InvalidArgument("xattrs must map str, in valid Unicode, to bytes or None") from None
    if sum(len(name) + len(value or b"") for name, value in xattrs.items()) > XATTR_BYTES_MAX:
        raise InvalidArgument(f"extended attributes have at most {XATTR_BYTES_MAX} bytes together")


def checked_path(path: str) -> str:
    """Validates a path, and returns it. Raises InvalidArgument."""
    encode_path(path)
    return path


def checked_paths(paths: Iterable[str]) -> list[str]:
    """Validates paths, and returns them as a list. Raises InvalidArgument."""
    if isinstance(paths, str):
        raise InvalidArgument("paths must be a sequence of paths, not one str")
    return [checked_path(path) for path in paths]


def checked_offset(what: str, value: int) -> int:
    """Validates an offset or a size, and returns it as an int. Raises InvalidArgument."""
    check_integer(what, value, 0, FILE_BYTES_MAX)
    return int(value)


def clamped_range(size: int, offset: int, length: int | None) -> tuple[int, int]:
    """Returns the start and end of the part of a range that lies in a file of `size` bytes."""
    check_integer("offset", offset, 0, 2**63 - 1)
    if length is not None:
        check_integer("length", length, 0, 2**63 - 1)
    start = min(int(offset), size)
    return start, size if length is None else min(size, start + int(length))


def send_each(
    items: Iterable[_Item],
    prepare: Callable[[_Item], _Request],
    send: Callable[[list[_Request]], Sequence[_Reply | HoldfastError]],
    convert: Callable[[_Reply], _Value],
) -> list[_Value | HoldfastError]:
    """Sends the requests of the valid items together, and returns the outcome of every item."""
    refused: list[HoldfastError | None] = []
    requests = []
    for item in items:
        try:
            requests.append(prepare(item))
            refused.append(None)
        except HoldfastError as error:
            refused.append(error)
    replies = iter(send(requests))
    return converted([error or next(replies) for error in refused], convert)


def converted(
    outcomes: Iterable[_Reply | HoldfastError], convert: Callable[[_Reply], _Value]
) -> list[_Value | HoldfastError]:
    """Converts the replies, and keeps each error in its place."""
    return [each if isinstance(each, HoldfastError) else convert(each) for each in outcomes]


def only(outcomes: Sequence[_Value | HoldfastError]) -> _Value:
    """Returns the value of a batch of one, or raises its error."""
    return checked(outcomes[0])
