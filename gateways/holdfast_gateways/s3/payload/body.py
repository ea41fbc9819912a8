"""A request's body, in any of the forms that SDKs send, and the checks of its content."""

from __future__ import annotations

import base64
import hashlib
import re
from collections.abc import Sequence

from holdfast_gateways.s3.auth.sigv4 import UNSIGNED_PAYLOAD, ChunkChain
from holdfast_gateways.s3.payload import checksums
from holdfast_gateways.s3.payload.aws_chunked import ChunkDecoder
from holdfast_gateways.s3.payload.checksums import Algorithm, Hash
from holdfast_gateways.s3.protocol.errors import S3Error, not_implemented
from holdfast_gateways.s3.protocol.request import Request, whole_number

Piece = bytes | memoryview
HEADERS = (
    "content-md5",
    "x-amz-decoded-content-length",
    "x-amz-sdk-checksum-algorithm",
    "x-amz-trailer",
    *checksums.BY_HEADER,
)
"""The headers that describe a body."""
_SHA256 = re.compile(r"[0-9a-fA-F]{64}")
_IS_SIGNED = {
    "STREAMING-UNSIGNED-PAYLOAD-TRAILER": False,
    "STREAMING-AWS4-HMAC-SHA256-PAYLOAD": True,
    "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER": True,
}


class Body:
    """Reads and verifies a request's body. Every method raises S3Error.

    The caller passes what it `read`s to each of `hashes`, possibly in other threads, and then calls
    `verify`. `read_all` does all of that.
    """

    def __init__(self, request: Request, verifier: ChunkChain | None) -> None:
        self._source = request.form or request.exchange
        self._headers = headers = request.headers
        self.size = 0
        self.md5 = checksums.new_md5()
        self.hashes: list[Hash] = [self.md5]
        self.algorithm: Algorithm | None = None
        self._checksum: Hash | None = None
        self._sha256: Hash | None = None
        self._trailer = headers.get("x-amz-trailer", "").strip().lower()
        self._decoder = self._choose_form(
            headers.get("x-amz-content-sha256", UNSIGNED_PAYLOAD), verifier
        )
        name = "content-length" if self._decoder is None else "x-amz-decoded-content-length"
        self.declared_size = whole_number(name, headers[name]) if name in headers else None
        self._expected_md5 = _content_md5(headers.get("content-md5"))
        if (algorithm := self._declared_algorithm()) is not None:
            self.compute(algorithm)

    def compute(self, algorithm: Algorithm) -> None:
        """Adds a checksum to compute. If the request names an algorithm, it must be the same."""
        if self.algorithm is None:
            self.algorithm, self._checksum = algorithm, algorithm.new()
            self.hashes.append(self._checksum)
        elif algorithm is not self.algorithm:
            raise S3Error(
                "InvalidRequest",
                f"the checksum must be {algorithm.name}, but the request has {self.algorithm.name}",
            )

    @property
    def checksum(self) -> bytes:
        """The body's digest by `algorithm`, or empty bytes if there is no algorithm."""
        return b"" if self._checksum is None else self._checksum.digest()

    async def read(self) -> Sequence[Piece]:
        """Returns the next pieces of content, or an empty sequence at its end."""
        while received := await self._source.read():
            pieces: Sequence[Piece] = received
            if self._decoder is not None:
                pieces = [data for each in received for data in self._decoder.feed(each)]
            self.size += sum(map(len, pieces))
            if self.declared_size is not None and self.size > self.declared_size:
                raise S3Error("IncompleteBody", "the body is longer than its declared length")
            if pieces:
                return pieces
        return ()

    async def read_all(self, bytes_max: int) -> bytes:
        pieces: list[Piece] = []
        while max(self.size, self.declared_size or 0) <= bytes_max:
            if not (more := await self.read()):
                data = b"".join(pieces)
                for each in self.hashes:
                    each.update(data)
                self.verify()
                return data
            pieces += more
        raise S3Error("MaxMessageLengthExceeded", f"the body is longer than {bytes_max} bytes")

    def verify(self) -> None:
        """Checks the content against the length and the checksums that the request declared."""
        trailers = {} if self._decoder is None else self._decoder.finish()
        if list(trailers) != ([self._trailer] if self._trailer else []):
            raise S3Error("MalformedTrailerError", "the trailer is not what x-amz-trailer names")
        if self.declared_size not in (None, self.size):
            raise S3Error("IncompleteBody", "the body is shorter than its declared length")
        if self._sha256 and self._sha256.digest().hex() != self._expected_sha256:
            raise S3Error(
                "XAmzContentSHA256Mismatch",
                "x-amz-content-sha256 is not the body's",
                ClientComputedContentSHA256=self._expected_sha256,
                S3ComputedContentSHA256=self._sha256.digest().hex(),
            )
        if self._expected_md5 not in (None, self.md5.digest()):
            raise S3Error(
                "BadDigest",
                "Content-MD5 does not match the body",
                ExpectedDigest=self._headers["content-md5"],
                CalculatedDigest=checksums.encoded(self.md5.digest()),
            )
        if self.algorithm is not None:
            header = self.algorithm.header
            expected = trailers.get(header, self._headers.get(header))
            if expected not in (None, checksums.encoded(self.checksum)):
                raise S3Error("BadDigest", f"{header} does not match the body")

    def _choose_form(self, form: str, verifier: ChunkChain | None) -> ChunkDecoder | None:
        self._expected_sha256 = form.lower()
        if form in _IS_SIGNED:
            if _IS_SIGNED[form] and verifier is None:
                raise S3Error("InvalidRequest", "a presigned URL cannot have signed chunks")
            return ChunkDecoder(verifier if _IS_SIGNED[form] else None)
        if form.startswith("STREAMING-"):
            raise not_implemented(f"the payload form {form}")
        if self._trailer or "x-amz-decoded-content-length" in self._headers:
            # Refuse this, or the framing of the chunks would end up in the object.
            raise S3Error("InvalidRequest", "aws-chunked needs a STREAMING x-amz-content-sha256")
        if _SHA256.fullmatch(form):
            self._sha256 = hashlib.sha256()
            self.hashes.append(self._sha256)
        elif form != UNSIGNED_PAYLOAD:
            raise S3Error(
                "InvalidArgument",
                f"x-amz-content-sha256 must be a SHA-256 hash, {UNSIGNED_PAYLOAD} or STREAMING-...",
            )
        return None

    def _declared_algorithm(self) -> Algorithm | None:
        names = list(self._headers.keys() & checksums.BY_HEADER)
        if self._trailer:
            if self._trailer not in checksums.BY_HEADER:
                raise not_implemented(f"the trailer {self._trailer}")
            names.append(self._trailer)
        if len(names) > 1:
            raise S3Error("InvalidRequest", "a request can have only one x-amz-checksum header")
        if names:
            return checksums.BY_HEADER[names[0]]
        name = self._headers.get("x-amz-sdk-checksum-algorithm")
        return None if name is None else checksums.algorithm_named(name)


def _content_md5(text: str | None) -> bytes | None:
    if text is None:
        return None
    try:
        digest = base64.b64decode(text, validate=True)
    except ValueError:
        digest = b""
    if len(digest) != 16:
        message = "Content-MD5 is not 16 bytes in base64"
        raise S3Error("InvalidDigest", message, None, **{"Content-MD5": text})
    return digest
