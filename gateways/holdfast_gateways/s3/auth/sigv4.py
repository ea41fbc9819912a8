"""What S3 adds to AWS Signature Version 4: presigned URLs, and signed chunks."""

from __future__ import annotations

import hashlib
import re
from urllib.parse import quote

from holdfast_gateways.runtime import sigv4
from holdfast_gateways.runtime.dates import iso_date, parse_date
from holdfast_gateways.runtime.sigv4 import ALGORITHM, CONTENT_SHA256, SKEW_S_MAX
from holdfast_gateways.s3.protocol.errors import S3Error
from holdfast_gateways.s3.protocol.request import Request

PARAMETERS = tuple(
    f"X-Amz-{name}"
    for name in ("Algorithm", "Credential", "Date", "Expires", "SignedHeaders", "Signature")
)
UNSIGNED_PAYLOAD = "UNSIGNED-PAYLOAD"
URL_LIFE_S_MAX = 7 * 86_400
_EMPTY_SHA256 = hashlib.sha256().hexdigest()


class SignatureV4(sigv4.Signature):
    """A signature in a header or a presigned URL. Raises S3Error."""

    service, error = "s3", S3Error

    def __init__(self, request: Request, method: str, now_s: float, is_presigned: bool) -> None:
        self._request, self._method, self.is_presigned = request, method, is_presigned
        super().__init__(request.headers, now_s, self._read_query(now_s) if is_presigned else None)

    def verify(self, secret: str) -> ChunkChain | None:
        """Raises S3Error unless the request was signed with `secret`."""
        request = self._request
        query = [pair for pair in request.query.items() if pair[0] != "X-Amz-Signature"]
        self.check(secret, self._method, request.exchange.path, query, self._payload_hash)
        if self.is_presigned or not request.headers.get(CONTENT_SHA256, "").startswith("STREAMING"):
            return None
        key = sigv4.signing_key(secret, self.scope)
        return ChunkChain(key, f"{self.timestamp}\n{self.scope}", self.signature)

    def _read_query(self, now_s: float) -> tuple[str, str, str, str]:
        algorithm, credential, timestamp, expires, names, signature = (
            self._request.query.get(name, "") for name in PARAMETERS
        )
        if algorithm != ALGORITHM or not (names and signature and names.isascii()):
            raise self._malformed(f"it needs {', '.join(PARAMETERS)}, with {ALGORITHM}")
        signed_at_s = parse_date(timestamp) if sigv4.TIMESTAMP.fullmatch(timestamp) else None
        if signed_at_s is None or not re.fullmatch(r"-?[0-9]{1,18}", expires):
            raise self._malformed("X-Amz-Date must be like 20250102T030405Z, X-Amz-Expires seconds")
        check_life(signed_at_s + int(expires), int(expires), now_s)
        if signed_at_s > now_s + SKEW_S_MAX:
            raise S3Error("AccessDenied", "the presigned URL is not valid yet")
        return credential, names, signature, timestamp

    def _payload_hash(self) -> str:
        headers = self._request.headers
        if self.is_presigned:
            return quote(self._request.query.get("X-Amz-Content-Sha256", UNSIGNED_PAYLOAD))
        if CONTENT_SHA256 in headers:
            return headers[CONTENT_SHA256]
        if "transfer-encoding" in headers or int(headers.get("content-length", 0)):
            raise S3Error("InvalidRequest", f"a request with a body needs {CONTENT_SHA256}")
        return _EMPTY_SHA256

    def _malformed(self, reason: str) -> Exception:
        if self.is_presigned:
            code = "AuthorizationQueryParametersError"
            return S3Error(code, f"the presigned URL is malformed: {reason}")
        return super()._malformed(reason)


class ChunkChain:
    """Verifies the chunks of an `aws-chunked` body: each signature covers the one before it."""

    def __init__(self, key: bytes, timestamp_and_scope: str, seed: str) -> None:
        self._key = key
        self._timestamp_and_scope = timestamp_and_scope
        self._previous = seed

    def verify_chunk(self, sha256_hex: str, signature: str) -> None:
        self._verify("PAYLOAD", f"{_EMPTY_SHA256}\n{sha256_hex}", signature)

    def verify_trailer(self, sha256_hex: str, signature: str) -> None:
        self._verify("TRAILER", sha256_hex, signature)

    def _verify(self, kind: str, hashes: str, signature: str) -> None:
        text = f"{ALGORITHM}-{kind}\n{self._timestamp_and_scope}\n{self._previous}\n{hashes}"
        if not sigv4.is_signed(self._key, text, signature):
            raise mismatch(kind.lower())
        self._previous = signature


def check_life(
    expires_at_s: float, life_s: float, now_s: float, what: str = "presigned URL"
) -> None:
    """Raises AccessDenied if a presigned URL or a policy has expired, or lives too long."""
    if life_s > URL_LIFE_S_MAX:
        raise S3Error("AccessDenied", f"a {what} may live at most {URL_LIFE_S_MAX} s")
    if now_s >= expires_at_s:
        times = iso_date(max(0, int(expires_at_s))), iso_date(int(now_s))
        message = f"the {what} has expired"
        raise S3Error("AccessDenied", message, Expires=times[0], ServerTime=times[1])


def mismatch(what: str) -> S3Error:
    """Returns the error for a wrong signature."""
    return S3Error(*sigv4.mismatch(what))
