"""The bytes of a segment of the archive.

Its key lies in the metadata store. So records are as secret on flash as they were there, also on a
data node without encryption, and nobody can change them without changing the store too.
"""

from __future__ import annotations

import zlib

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from holdfast_kvstore.errors import Corrupt
from holdfast_proto import audit_pb2 as audit

KEY_BYTES = 32
_NONCE = bytes(12)
"""A key encrypts only one message."""
_VERSION = b"holdfast audit segment 1"


def encode(content: audit.AuditSegmentContent, key: bytes) -> bytes:
    """Compresses and encrypts records."""
    return AESGCM(key).encrypt(_NONCE, zlib.compress(content.SerializeToString()), _VERSION)


def decode(data: bytes, key: bytes) -> audit.AuditSegmentContent:
    """Raises Corrupt unless `data` is what `encode` has returned."""
    try:
        compressed = AESGCM(key).decrypt(_NONCE, data, _VERSION)
    except (InvalidTag, ValueError):
        raise Corrupt("was changed") from None
    return audit.AuditSegmentContent.FromString(zlib.decompress(compressed))
