"""Verifies tickets, as a reference for the native crate `wire`."""

from __future__ import annotations

import struct
from collections.abc import Mapping

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

from holdfast_kvstore.errors import Unauthenticated, VersionSkew
from holdfast_kvstore.security.tickets import TICKET_BYTES, Rights, Ticket, TicketKind

# These are as in docs/reference/formats.md.
_CONTENT = struct.Struct("<4sBBHQ16sIIIIBBBBQQQ")
_MAGIC = b"HFT1"
_VERSION_CACHE, _VERSION_DURABLE, _VERSION_RIGHTS = 1, 2, 3
_NEEDS_WRITE_KEYS = 0x80


def verify(public_keys: Mapping[int, bytes], data: bytes, now_s: int, cluster_id: bytes) -> Ticket:
    """Returns the ticket in `data`, after checking form, signer, signature, cluster and expiry.

    `public_keys` maps `key_id` to 32-byte public keys. Raises Unauthenticated that says which check
    failed, and VersionSkew for a ticket of a version that this build does not know.
    """
    if len(data) != TICKET_BYTES or data[:4] != _MAGIC:
        raise Unauthenticated(
            f"not a ticket: {len(data)} bytes starting with {data[:4].hex()}, expected "
            f"{TICKET_BYTES} bytes starting with {_MAGIC.hex()}"
        )
    content, signature = data[: _CONTENT.size], data[_CONTENT.size :]
    (_, kind, version, _, signer, cluster, *numbers) = _CONTENT.unpack(content)
    if not _VERSION_CACHE <= version <= _VERSION_RIGHTS:
        raise VersionSkew("ticket", f"{_VERSION_CACHE} to {_VERSION_RIGHTS}", str(version))
    if kind not in set(TicketKind):
        raise Unauthenticated(f"ticket has the unknown kind {kind}")
    _check_signature(public_keys, signer, content, signature)
    if cluster != cluster_id:
        raise Unauthenticated(
            f"ticket is for cluster {cluster.hex()}, this node belongs to {cluster_id.hex()}"
        )
    tenant, space, block_bytes, ttl_s, priority, copies, durable, rights, node, *times = numbers
    issued_at_s, expires_at_s = times
    if now_s >= expires_at_s:
        raise Unauthenticated(
            f"ticket expired {now_s - expires_at_s} s ago: ask the metadata leader for a new one"
        )
    return Ticket(
        kind=TicketKind(kind),
        cluster_id=cluster,
        issued_at_s=issued_at_s,
        expires_at_s=expires_at_s,
        tenant=tenant,
        space=space,
        block_bytes=block_bytes,
        ttl_s=ttl_s,
        priority=priority,
        copies=copies,
        node=node,
        durable=version >= _VERSION_DURABLE and durable == 1,
        rights=Rights.ALL & rights if version == _VERSION_RIGHTS else Rights.ALL,
        needs_write_keys=version == _VERSION_RIGHTS and bool(rights & _NEEDS_WRITE_KEYS),
    )


def _check_signature(
    public_keys: Mapping[int, bytes], signer: int, content: bytes, signature: bytes
) -> None:
    public_key = public_keys.get(signer)
    if public_key is None:
        raise Unauthenticated(
            f"ticket is signed with key {signer:#018x}, which this cluster does not list"
        )
    try:
        Ed25519PublicKey.from_public_bytes(public_key).verify(signature, content)
    except (InvalidSignature, ValueError) as error:
        raise Unauthenticated("ticket's signature does not match its content") from error
