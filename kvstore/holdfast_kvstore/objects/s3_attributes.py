"""How the headers, metadata and ACL of an S3 object are stored and encoded."""

from __future__ import annotations

import base64
import re
from contextlib import suppress

ACL = "s3.acl"
"""The property of a public bucket, and the extended attribute of a public object."""
HEADER_NAME = re.compile(r"[!#-'*+.0-9^-z|~A-Z-]+")
"""Matches the names that HTTP allows for a header."""
_ENCODED = re.compile(r"=\?UTF-8\?B\?([A-Za-z0-9+/=]+)\?=")


def xattr_of(header: str) -> str:
    """Returns the name of the extended attribute that stores a header such as Content-Type."""
    return f"s3.{header.lower()}"


def encode_header(text: str) -> str:
    """Returns text as a header's value. As in S3, all but printable ASCII uses RFC 2047."""
    if text.isascii() and text.isprintable():
        return text
    return f"=?UTF-8?B?{base64.b64encode(text.encode()).decode()}?="


def decode_header(value: str) -> str:
    """Reverses `encode_header`. A value that is not validly encoded is returned unchanged."""
    if found := _ENCODED.fullmatch(value):
        with suppress(ValueError):
            return base64.b64decode(found[1]).decode()
    return value
