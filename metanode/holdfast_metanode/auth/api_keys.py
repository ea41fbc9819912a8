"""Derives and verifies tenants' API keys. A key is shown once and stored as a salted hash.

A key is 32 bytes with full entropy, so one keyed hash is enough. A slow password hash only protects
guessable secrets, and would slow down every call.
"""

from __future__ import annotations

import base64
import hashlib
import hmac

from holdfast_kvstore.security.secret import Secret
from holdfast_proto import command_pb2 as records

PREFIX = "hf_"
KEY_BYTES = 32
SALT_BYTES = 16


def derive_key(secret: Secret, tenant: str, nonce: bytes) -> str:
    """Returns the text of an API key.

    For a call that may be retried, `nonce` is the caller's random client id and sequence number.
    Another leader then derives the same key for a retry, and the Raft log never holds a key.
    """
    message = len(nonce).to_bytes(2, "little") + nonce + tenant.encode()
    secret_key = hashlib.blake2b(
        secret.reveal(), digest_size=32, person=b"hf api key seed"
    ).digest()
    value = hashlib.blake2b(message, key=secret_key, digest_size=KEY_BYTES, person=b"hf api key")
    return PREFIX + base64.urlsafe_b64encode(value.digest()).decode().rstrip("=")


def hash_key(key: str, salt: bytes) -> records.KeyHash:
    """Returns the salted hash under which a key is stored."""
    digest = hashlib.blake2b(key.encode(), salt=salt, digest_size=32, person=b"hf key hash")
    return records.KeyHash(salt=salt, hash=digest.digest())


def matches(key: str, stored: records.KeyHash) -> bool:
    """Returns whether `key` has the stored hash, comparing in constant time."""
    return hmac.compare_digest(hash_key(key, stored.salt).hash, stored.hash)
