"""The conditional headers of reads and writes."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TypedDict

from holdfast import ObjectInfo
from holdfast.errors import NotFound
from holdfast_gateways.runtime.dates import parse_date
from holdfast_gateways.s3.call import Call
from holdfast_gateways.s3.objects.attributes import modified_s, quoted
from holdfast_gateways.s3.protocol.errors import S3Error

WRITE_HEADERS = ("if-match", "if-none-match")
READ_HEADERS = (*WRITE_HEADERS, "if-modified-since", "if-unmodified-since")


class WriteConditions(TypedDict):
    """The conditions that the cluster checks when it commits an object."""

    if_absent: bool
    if_match: str | None


def failed(header: str) -> S3Error:
    """Returns the error for a condition that does not hold."""
    return S3Error("PreconditionFailed", f"the condition {header} does not hold", Condition=header)


def unquoted(etag: str) -> str:
    """Strips an ETag's quotes. An empty ETag keeps them, or it would count as no condition."""
    return etag.strip().strip('"') or '""'


def is_modified(info: ObjectInfo, headers: Mapping[str, str], prefix: str = "") -> bool:
    """Evaluates the conditions of a read, in the order of RFC 9110. Raises PreconditionFailed.

    `prefix` precedes the names of the headers. A date that cannot be parsed is ignored.
    """
    match, none_match, since, not_since = (headers.get(prefix + name) for name in READ_HEADERS)
    if match is not None:
        if not _lists(match, info.etag):
            raise failed(f"{prefix}If-Match")
    elif not_since and (time_s := parse_date(not_since)) is not None and modified_s(info) > time_s:
        raise failed(f"{prefix}If-Unmodified-Since")
    if none_match is not None:
        return not _lists(none_match.replace("W/", ""), info.etag)
    return not since or (time_s := parse_date(since)) is None or modified_s(info) > time_s


def is_range_current(info: ObjectInfo, if_range: str | None) -> bool:
    """Returns whether `If-Range` permits a partial response."""
    return if_range in (None, quoted(info.etag)) or parse_date(if_range) == modified_s(info)


async def of_write(call: Call) -> WriteConditions:
    """Returns the conditions of a write. Raises PreconditionFailed and NotFound."""
    match, none_match = call.headers.get("if-match"), call.headers.get("if-none-match")
    if match is None and none_match in (None, "*"):
        return {"if_absent": none_match is not None, "if_match": None}
    if match is not None and none_match is None and "," not in match:
        return {"if_absent": False, "if_match": unquoted(match)}
    # The cluster cannot evaluate the remaining forms. Evaluate them here, and let the cluster check
    # that the object has not changed since.
    try:
        info = await call.on_volume(lambda volume: volume.objects.stat(call.key))
    except NotFound:
        if match is not None:
            raise
        return {"if_absent": True, "if_match": None}
    if not is_modified(info, call.headers):
        raise failed("If-None-Match")
    return {"if_absent": False, "if_match": info.etag}


def _lists(header: str, etag: str) -> bool:
    return header == "*" or etag in map(unquoted, header.split(","))
