"""Finds the bucket, key and parameters of an HTTP request."""

from __future__ import annotations

import re
from collections.abc import Sequence
from urllib.parse import unquote_to_bytes

from holdfast_gateways.s3.payload.form import Form
from holdfast_gateways.s3.protocol.errors import S3Error, invalid_argument
from holdfast_kvstore.runtime.http import Exchange

_HOPS_HEADER = "holdfast-hops"
_KEY_BYTES_MAX = 1024
BUCKET = re.compile(r"[A-Za-z0-9._-]{1,63}(@[A-Za-z0-9._-]{1,63})?")


class Request:
    """An S3 request. Raises S3Error for a malformed URL.

    Args:
        exchange: The HTTP request.
        domains: Host names below which the first labels name a bucket.
    """

    def __init__(self, exchange: Exchange, domains: Sequence[str]) -> None:
        self.exchange = exchange
        self.method = exchange.method
        self.headers = exchange.headers
        """The headers. Authentication adds those that a presigned URL has in its query."""
        self.query = _parse_query(exchange.query) if exchange.query else {}
        """The query parameters. Authentication removes all but those of the operation."""
        self.form: Form | None = None
        """The form of a browser's upload, whose fields replace the key and the headers."""
        if not exchange.path.startswith("/"):
            raise S3Error("InvalidURI", "the request's path does not start with a slash")
        self.bucket = bucket_of_host(self.headers.get("host", ""), domains)
        self.is_virtual_host = bool(self.bucket)
        self.key = decoded(exchange.path[1:])
        if not self.bucket:
            self.bucket, _, self.key = self.key.partition("/")
        if (self.bucket or self.key) and not BUCKET.fullmatch(self.bucket):
            message = "the bucket's name is not that of a volume"
            raise S3Error("InvalidBucketName", message, BucketName=self.bucket)
        if self.key:
            check_key(self.key)

    def hops(self) -> int:
        """Returns the hop count, which stops functions that trigger each other in a loop.

        The count is 0 for a presigned or unsigned request. Its sender could otherwise claim a high
        count, so that an upload would trigger no function. Raises InvalidArgument.
        """
        text = self.headers.get(_HOPS_HEADER)
        if text is None or "authorization" not in self.headers:
            return 0
        return min(whole_number(_HOPS_HEADER, text), 2**31 - 1)

    def integer(self, name: str, default: int, maximum: int = 2**31 - 1) -> int:
        """Returns a query parameter that must not be negative. Larger values become `maximum`."""
        text = self.query.get(name)
        return default if text is None else min(whole_number(name, text), maximum)


def whole_number(name: str, text: str) -> int:
    """Returns the value of a header or parameter. Raises InvalidArgument."""
    if not (text.isascii() and text.isdigit() and len(text) <= 18):
        raise invalid_argument(name, text, "must be a whole number, and not negative")
    return int(text)


def decoded(text: str) -> str:
    """Returns percent-encoded UTF-8 as text. Raises InvalidURI."""
    if "%" not in text and text.isascii():
        return text
    try:
        return unquote_to_bytes(text.encode("latin-1")).decode()
    except UnicodeError:
        raise S3Error("InvalidURI", "the URL is not percent-encoded UTF-8") from None


def check_key(key: str) -> str:
    """Returns `key` if an object can have it. Raises S3Error."""
    if (size := len(key.encode())) > _KEY_BYTES_MAX:
        message = f"the key is longer than {_KEY_BYTES_MAX} bytes"
        raise S3Error("KeyTooLongError", message, Size=size, MaxSizeAllowed=_KEY_BYTES_MAX)
    if not key or "\0" in key:
        raise S3Error("InvalidArgument", "a key must not be empty, or contain NUL")
    return key


def query_pairs(query: str) -> list[tuple[str, str]]:
    """Returns the names and values of a URL's query. Raises InvalidURI."""
    pairs = (pair.partition("=") for pair in query.replace("+", " ").split("&") if pair)
    return [(decoded(name), decoded(value)) for name, _, value in pairs]


def _parse_query(query: str) -> dict[str, str]:
    pairs = query_pairs(query)
    parameters = dict(pairs)
    if len(parameters) < len(pairs):
        raise S3Error("InvalidArgument", "a query parameter is given more than once")
    return parameters


def bucket_of_host(host: str, domains: Sequence[str]) -> str:
    """Returns the bucket that a `Host` header names, or "" if it names none."""
    name = host.partition(":")[0].lower()
    if name not in domains:
        for domain in domains:
            if name.endswith(f".{domain}"):
                return name[: -len(domain) - 1]
    return ""
