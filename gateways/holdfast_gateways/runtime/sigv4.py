"""Verifies AWS Signature Version 4."""

from __future__ import annotations

import hashlib
import hmac
import re
from collections.abc import Callable, Iterable, Mapping
from functools import lru_cache
from typing import ClassVar
from urllib.parse import quote, unquote_to_bytes

from holdfast_gateways.runtime.dates import iso_date, parse_date

ALGORITHM = "AWS4-HMAC-SHA256"
CONTENT_SHA256 = "x-amz-content-sha256"
SKEW_S_MAX = 900
TIMESTAMP = re.compile(r"[0-9]{8}T[0-9]{6}Z")
_HEADER = re.compile(
    rf"{ALGORITHM} +Credential=([^ ,]+)[, ]+SignedHeaders=([^ ,]+)[, ]+Signature=([^ ,]+)"
)
_CREDENTIAL = re.compile(r"([^/]+)/(([0-9]{8})/([!-.0-~]{0,64})/(\w+)/aws4_request)")
_BLANKS = re.compile(r"[ \t]+")


class Signature:
    """A parsed signature. Any region is accepted, because it only selects the signing key.

    Args:
        headers: The request's headers, by lower-case name.
        now_s: The current Unix time.
        parts: The credential, the names of the signed headers, the signature and its timestamp,
            unless they are in the headers.
    """

    service: ClassVar[str]
    error: ClassVar[Callable[..., Exception]]
    """Makes the gateway's error from S3's code, a message and details."""

    def __init__(
        self,
        headers: Mapping[str, str],
        now_s: float,
        parts: tuple[str, str, str, str] | None = None,
    ) -> None:
        self._headers, self._error = headers, type(self).error
        credential, self._names, self.signature, self.timestamp = parts or self._read_header(now_s)
        found = _CREDENTIAL.fullmatch(credential)
        if found is None or (found[3], found[5]) != (self.timestamp[:8], self.service):
            raise self._malformed(
                f"its credential must be KEY_ID/DATE/REGION/{self.service}/aws4_request"
            )
        self.key_id, self.scope, self.region = found[1], found[2], found[4]

    def check(
        self,
        secret: str,
        method: str,
        path: str,
        query: Iterable[tuple[str, str]],
        payload_hash: Callable[[], str],
    ) -> None:
        """Raises the gateway's error unless the request was signed with `secret`."""
        pairs = sorted((quote(name, safe=""), quote(value, safe="")) for name, value in query)
        parameters = "&".join([f"{name}={value}" for name, value in pairs])
        key = signing_key(secret, self.scope)
        rest = f"{parameters}\n{self._canonical_headers()}\n{payload_hash()}"
        # Most clients sign the path as they send it, but a proxy may have encoded it differently.
        if not is_signed(key, text := self._to_sign(f"{method}\n{path}\n{rest}"), self.signature):
            path = quote(unquote_to_bytes(path.encode("latin-1")))
            if not is_signed(key, self._to_sign(f"{method}\n{path}\n{rest}"), self.signature):
                # The canonical request is left out: it could show headers that a proxy has added.
                details = {"StringToSign": text, "SignatureProvided": self.signature}
                raise self._error(*mismatch("request"), **details)

    def _to_sign(self, request: str) -> str:
        digest = hashlib.sha256(request.encode("latin-1")).hexdigest()
        return f"{ALGORITHM}\n{self.timestamp}\n{self.scope}\n{digest}"

    def _read_header(self, now_s: float) -> tuple[str, str, str, str]:
        headers = self._headers
        if (found := _HEADER.fullmatch(headers["authorization"])) is None:
            raise self._malformed("it needs Credential, SignedHeaders and Signature")
        timestamp = headers.get("x-amz-date") or headers.get("date", "")
        if (signed_at_s := parse_date(timestamp)) is None:
            raise self._error("AccessDenied", "a signed request needs a valid x-amz-date or Date")
        if abs(now_s - signed_at_s) > SKEW_S_MAX:
            raise self._error(
                "RequestTimeTooSkewed",
                f"the request's time differs from the gateway's by more than {SKEW_S_MAX} s: "
                "correct the clock",
                RequestTime=timestamp,
                ServerTime=iso_date(int(now_s)),
                MaxAllowedSkewMilliseconds=str(SKEW_S_MAX * 1000),
            )
        if not TIMESTAMP.fullmatch(timestamp):
            timestamp = re.sub(r"[-:]|\.000", "", iso_date(signed_at_s))
        return found[1], found[2], found[3], timestamp

    def _canonical_headers(self) -> str:
        headers, names = self._headers, self._names.split(";")
        for name in headers.keys() - names:
            if name == "host" or (name.startswith("x-amz-") and name != CONTENT_SHA256):
                raise self._error("AccessDenied", f"the header {name} is present, but not signed")
        lines = "".join([f"{name}:{headers.get(name, '')}\n" for name in names])
        if "  " in lines or "\t" in lines:
            lines = _BLANKS.sub(" ", lines)
        return f"{lines}\n{self._names}"

    def _malformed(self, reason: str) -> Exception:
        code = "AuthorizationHeaderMalformed"
        return self._error(code, f"the Authorization header is malformed: {reason}")


def mismatch(what: str) -> tuple[str, str]:
    """Returns the code and the message for a wrong signature."""
    return (
        "SignatureDoesNotMatch",
        f"the signature of the {what} does not match: check the secret access key, and that no "
        "proxy changes the host, path or headers",
    )


def is_signed(key: bytes, text: str, signature: str) -> bool:
    """Returns whether `signature` is that of `text`."""
    expected = hmac.digest(key, text.encode(), "sha256").hex()
    return signature.isascii() and hmac.compare_digest(expected, signature)


@lru_cache(maxsize=4096)
def signing_key(secret: str, scope: str) -> bytes:
    """Returns the key for one day, region and service."""
    key = f"AWS4{secret}".encode()
    for part in scope.split("/"):
        key = hmac.digest(key, part.encode(), "sha256")
    return key
