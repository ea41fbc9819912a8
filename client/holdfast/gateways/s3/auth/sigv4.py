"""AWS Signature Version 4, in the `Authorization` header or in a presigned URL."""

from __future__ import annotations

import hashlib
import hmac
import re
from functools import lru_cache
from urllib.parse import quote, unquote_to_bytes

from holdfast.gateways.s3.auth.signature import SKEW_S_MAX, UNSIGNED_PAYLOAD, URL_LIFE_S_MAX
from holdfast.gateways.s3.protocol.dates import iso_date, parse_date
from holdfast.gateways.s3.protocol.errors import S3Error
from holdfast.gateways.s3.protocol.request import Request

ALGORITHM = "AWS4-HMAC-SHA256"
PARAMETERS = tuple(
    f"X-Amz-{name}"
    for name in ("Algorithm", "Credential", "Date", "Expires", "SignedHeaders", "Signature")
)
_EMPTY_SHA256 = hashlib.sha256().hexdigest()
_CONTENT_SHA256 = "x-amz-content-sha256"
_HEADER = re.compile(
    rf"{ALGORITHM} +Credential=([^ ,]+)[, ]+SignedHeaders=([^ ,]+)[, ]+Signature=([^ ,]+)"
)
_CREDENTIAL = re.compile(r"([^/]+)/(([0-9]{8})/[!-.0-~]{0,64}/s3/aws4_request)")
_TIMESTAMP = re.compile(r"[0-9]{8}T[0-9]{6}Z")
_BLANKS = re.compile(r"[ \t]+")


class SignatureV4:
    """Any region is accepted: it only selects the signing key. Raises S3Error."""

    def __init__(self, request: Request, method: str, now_s: float, is_presigned: bool) -> None:
        self._request = request
        self._method = method
        self.is_presigned = is_presigned
        read = self._read_query if is_presigned else self._read_header
        credential, self._signed_names, self._signature, self._timestamp = read(now_s)
        found = _CREDENTIAL.fullmatch(credential)
        if found is None or found[3] != self._timestamp[:8]:
            raise self._malformed("its credential must be KEY_ID/DATE/REGION/s3/aws4_request")
        self.key_id, self._scope = found[1], found[2]

    def verify(self, secret: str) -> ChunkChain | None:
        """Raises S3Error unless the request was signed with `secret`."""
        key, path = _signing_key(secret, self._scope), self._request.exchange.path
        rest = f"{self._canonical_query()}\n{self._canonical_headers()}\n{self._payload_hash()}"
        # Most clients sign the path as they send it, but a proxy may have encoded it differently.
        if not self._matches(key, path, rest):
            path = quote(unquote_to_bytes(path.encode("latin-1")))
            if not self._matches(key, path, rest):
                raise mismatch("request")
        if self.is_presigned:
            return None
        return ChunkChain(key, f"{self._timestamp}\n{self._scope}", self._signature)

    def _matches(self, key: bytes, path: str, rest: str) -> bool:
        digest = hashlib.sha256(f"{self._method}\n{path}\n{rest}".encode("latin-1")).hexdigest()
        text = f"{ALGORITHM}\n{self._timestamp}\n{self._scope}\n{digest}"
        return _is_signed(key, text, self._signature)

    def _read_header(self, now_s: float) -> tuple[str, str, str, str]:
        headers = self._request.headers
        if (found := _HEADER.fullmatch(headers["authorization"])) is None:
            raise self._malformed("it needs Credential, SignedHeaders and Signature")
        timestamp = headers.get("x-amz-date") or headers.get("date", "")
        if (signed_at_s := parse_date(timestamp)) is None:
            raise S3Error("AccessDenied", "a signed request needs a valid x-amz-date or Date")
        if abs(now_s - signed_at_s) > SKEW_S_MAX:
            raise S3Error(
                "RequestTimeTooSkewed",
                f"the request's time differs from the gateway's by more than {SKEW_S_MAX} s: "
                "correct the clock",
                ServerTime=iso_date(int(now_s)),
            )
        if not _TIMESTAMP.fullmatch(timestamp):
            timestamp = re.sub(r"[-:]|\.000", "", iso_date(signed_at_s))
        return found[1], found[2], found[3], timestamp

    def _read_query(self, now_s: float) -> tuple[str, str, str, str]:
        algorithm, credential, timestamp, expires, names, signature = (
            self._request.query.get(name, "") for name in PARAMETERS
        )
        if algorithm != ALGORITHM or not (names and signature and names.isascii()):
            raise self._malformed(f"it needs {', '.join(PARAMETERS)}, with {ALGORITHM}")
        signed_at_s = parse_date(timestamp) if _TIMESTAMP.fullmatch(timestamp) else None
        if signed_at_s is None or not re.fullmatch(r"-?[0-9]{1,18}", expires):
            raise self._malformed("X-Amz-Date must be like 20250102T030405Z, X-Amz-Expires seconds")
        check_life(signed_at_s + int(expires), int(expires), now_s)
        if signed_at_s > now_s + SKEW_S_MAX:
            raise S3Error("AccessDenied", "the presigned URL is not valid yet")
        return credential, names, signature, timestamp

    def _canonical_query(self) -> str:
        if not self._request.query:
            return ""
        pairs = sorted(
            (quote(name, safe=""), quote(value, safe=""))
            for name, value in self._request.query.items()
            if name != "X-Amz-Signature"
        )
        return "&".join([f"{name}={value}" for name, value in pairs])

    def _canonical_headers(self) -> str:
        headers, names = self._request.headers, self._signed_names.split(";")
        for name in headers.keys() - names:
            if name == "host" or (name.startswith("x-amz-") and name != _CONTENT_SHA256):
                raise S3Error("AccessDenied", f"the header {name} is present, but not signed")
        lines = "".join([f"{name}:{headers.get(name, '')}\n" for name in names])
        if "  " in lines or "\t" in lines:
            lines = _BLANKS.sub(" ", lines)
        return f"{lines}\n{self._signed_names}"

    def _payload_hash(self) -> str:
        headers = self._request.headers
        if self.is_presigned:
            return quote(self._request.query.get("X-Amz-Content-Sha256", UNSIGNED_PAYLOAD))
        if _CONTENT_SHA256 in headers:
            return headers[_CONTENT_SHA256]
        if "transfer-encoding" in headers or int(headers.get("content-length", 0)):
            raise S3Error("InvalidRequest", f"a request with a body needs {_CONTENT_SHA256}")
        return _EMPTY_SHA256

    def _malformed(self, reason: str) -> S3Error:
        if self.is_presigned:
            code = "AuthorizationQueryParametersError"
            return S3Error(code, f"the presigned URL is malformed: {reason}")
        code = "AuthorizationHeaderMalformed"
        return S3Error(code, f"the Authorization header is malformed: {reason}")


class ChunkChain:
    """Implements `ChunkVerifier`: each signature covers the one before it."""

    def __init__(self, key: bytes, timestamp_and_scope: str, seed: str) -> None:
        self._key = key
        self._timestamp_and_scope = timestamp_and_scope
        self._previous = seed

    def verify_chunk(self, sha256_hex: str, signature: str) -> None:
        """Verifies the next chunk, given the hash of its data."""
        self._verify("PAYLOAD", f"{_EMPTY_SHA256}\n{sha256_hex}", signature)

    def verify_trailer(self, sha256_hex: str, signature: str) -> None:
        """Verifies the trailer, given the hash of its headers."""
        self._verify("TRAILER", sha256_hex, signature)

    def _verify(self, kind: str, hashes: str, signature: str) -> None:
        text = f"{ALGORITHM}-{kind}\n{self._timestamp_and_scope}\n{self._previous}\n{hashes}"
        if not _is_signed(self._key, text, signature):
            raise mismatch(kind.lower())
        self._previous = signature


def check_life(expires_at_s: float, life_s: float, now_s: float) -> None:
    """Raises AccessDenied if a presigned URL has expired, or lives too long."""
    if life_s > URL_LIFE_S_MAX:
        raise S3Error("AccessDenied", f"a presigned URL may live at most {URL_LIFE_S_MAX} s")
    if now_s >= expires_at_s:
        raise S3Error("AccessDenied", "the presigned URL has expired")


def mismatch(what: str) -> S3Error:
    """Returns the error for a wrong signature."""
    return S3Error(
        "SignatureDoesNotMatch",
        f"the signature of the {what} does not match: check the secret access key, and that no "
        "proxy changes the host, path or headers",
    )


def _is_signed(key: bytes, text: str, signature: str) -> bool:
    expected = hmac.new(key, text.encode(), "sha256").hexdigest()
    return signature.isascii() and hmac.compare_digest(expected, signature)


@lru_cache(maxsize=4096)
def _signing_key(secret: str, scope: str) -> bytes:
    key = f"AWS4{secret}".encode()
    for part in scope.split("/"):
        key = hmac.digest(key, part.encode(), "sha256")
    return key
