"""Converts between the headers of an object and the attributes of its file."""

from __future__ import annotations

import mimetypes
import posixpath
import re
from collections.abc import Mapping

from holdfast import Attributes, ObjectInfo
from holdfast_gateways.runtime.dates import http_date
from holdfast_gateways.s3.objects import tags
from holdfast_gateways.s3.protocol.errors import S3Error
from holdfast_kvstore.objects.limits import METADATA_BYTES_MAX
from holdfast_kvstore.objects.s3_attributes import HEADER_NAME, encode_header, xattr_of

STORED_HEADERS = (
    "content-type",
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "expires",
)
"""The headers stored with an object, each in the extended attribute "s3." plus its name."""
METADATA_PREFIX = "x-amz-meta-"
HEADERS = (METADATA_PREFIX, "x-amz-acl", "x-amz-storage-class", "x-amz-tagging")
"""The headers besides `STORED_HEADERS` that are supported when an object is created."""
_XATTRS = {name: xattr_of(name) for name in STORED_HEADERS}
_DEFAULT_TYPE = "binary/octet-stream"
_CONTROL = re.compile(rb"[\x00-\x08\x0a-\x1f\x7f]")


def from_headers(headers: Mapping[str, str]) -> tuple[Attributes, dict[str, bytes]]:
    """Returns a new object's metadata and tags, and its extended attributes. Raises S3Error."""
    metadata, xattrs = {}, {_XATTRS["content-type"]: _DEFAULT_TYPE.encode()}
    for name, value in headers.items():
        if name.startswith(METADATA_PREFIX):
            metadata[name.removeprefix(METADATA_PREFIX)] = _as_text(value)
        elif name in _XATTRS and (kept := _stored_value(name, value)):
            xattrs[_XATTRS[name]] = kept.encode("latin-1")
    nbytes = sum(len(f"{name}{value}".encode()) for name, value in metadata.items())
    if (size := max(nbytes, sum(map(len, xattrs.values())))) > METADATA_BYTES_MAX:
        message = f"the metadata exceeds {METADATA_BYTES_MAX} bytes"
        raise S3Error("MetadataTooLarge", message, Size=size, MaxSizeAllowed=METADATA_BYTES_MAX)
    tagging = headers.get("x-amz-tagging")
    found = tags.from_header(tagging) if tagging else None
    return {"metadata": metadata or None, "tags": found}, xattrs


def header_xattrs(info: ObjectInfo) -> dict[str, bytes]:
    """Returns the extended attributes that hold an object's headers."""
    return {name: info.xattrs[name] for name in _XATTRS.values() if name in info.xattrs}


def to_headers(info: ObjectInfo) -> dict[str, str]:
    """Returns the headers that describe an object. Any protocol may have set its attributes."""
    headers = {"Last-Modified": http_date(modified_s(info)), **identity_headers(info)}
    for name, xattr in _XATTRS.items():
        if (value := info.xattrs.get(xattr)) and not _CONTROL.search(value):
            headers[name.title()] = value.decode("latin-1")
    if "Content-Type" not in headers:
        suffix = posixpath.splitext(info.key)[1].lower()
        headers["Content-Type"] = mimetypes.types_map.get(suffix, _DEFAULT_TYPE)
    for name, text in info.metadata.items():
        if HEADER_NAME.fullmatch(name):
            headers[METADATA_PREFIX + name.lower()] = encode_header(text)
        else:
            headers["x-amz-missing-meta"] = str(int(headers.get("x-amz-missing-meta", 0)) + 1)
    if info.tags:
        headers["x-amz-tagging-count"] = str(len(info.tags))
    return headers


def identity_headers(info: ObjectInfo) -> dict[str, str]:
    """Returns the object's ETag and version."""
    return {"ETag": quoted(info.etag), **version_header(info)}


def version_header(info: ObjectInfo, name: str = "x-amz-version-id") -> dict[str, str]:
    """Returns the header with the object's version, unless that is the null version."""
    return {} if info.version == "null" else {name: info.version}


def quoted(etag: str) -> str:
    """Returns an ETag as S3 writes it."""
    return f'"{etag}"'


def modified_s(info: ObjectInfo) -> int:
    """Returns the time of the last modification, in S3's resolution."""
    return info.mtime_ns // 1_000_000_000


def override_value(text: str) -> str:
    """Returns a `response-*` parameter as the value of a header. Raises InvalidArgument."""
    if _CONTROL.search(text.encode()):
        raise S3Error("InvalidArgument", "a response header cannot contain control characters")
    return text.encode().decode("latin-1")


def _stored_value(name: str, value: str) -> str:
    if name != "content-encoding":
        return value
    return ",".join(it for it in value.split(",") if it.strip().lower() != "aws-chunked").strip()


def _as_text(value: str) -> str:
    try:
        return value.encode("latin-1").decode()
    except UnicodeError:
        return value
