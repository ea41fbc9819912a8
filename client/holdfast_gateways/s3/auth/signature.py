"""What every form of signature provides."""

from __future__ import annotations

from typing import Protocol

UNSIGNED_PAYLOAD = "UNSIGNED-PAYLOAD"
URL_LIFE_S_MAX = 7 * 86_400


class ChunkVerifier(Protocol):
    """Verifies the chain of signatures in an `aws-chunked` body. Raises SignatureDoesNotMatch."""

    def verify_chunk(self, sha256_hex: str, signature: str) -> None:
        """Verifies the next chunk, given the hash of its data."""

    def verify_trailer(self, sha256_hex: str, signature: str) -> None:
        """Verifies the trailer, given the hash of its headers."""


class Signature(Protocol):
    """A request's signature that is well-formed and has not expired."""

    key_id: str
    is_presigned: bool

    def verify(self, secret: str) -> ChunkVerifier | None:
        """Raises S3Error unless the request was signed with `secret`.

        Returns the verifier of the body's chunks, if this form of signature can sign them.
        """
