"""Tickets: short-lived capabilities that the metadata leader signs and data nodes verify.

Layout, little endian, 140 bytes: magic "HFT1"; u8 kind; u8 version; u16 zero; u64 key id; 16 bytes
of cluster id; u32 tenant; u32 space; u32 block_bytes; u32 ttl_s; u8 priority; u8 copies; u8
durable; u8 rights; u64 node; u64 issued_at_s; u64 expires_at_s; then the 64-byte Ed25519 signature
(RFC 8032) of all before it. The native crate `wire` is the data node's verifier. Both
sides are tested against tests/golden/tickets.json.
"""

from __future__ import annotations

import hashlib
import struct
from dataclasses import dataclass
from enum import IntEnum, IntFlag

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from holdfast_kvstore.errors import InvalidArgument

_VERSION_OFFSET = 5
_CONTENT = struct.Struct("<4sBBHQ16sIIIIBBBBQQQ")
_MAGIC = b"HFT1"
_VERSION_CACHE, _VERSION_DURABLE, _VERSION_RIGHTS = 1, 2, 3
"""Version 2 adds `durable`, and version 3 `rights` and `needs_write_keys`. A ticket is signed with
the lowest version that can express it, so an older node accepts only what it can enforce."""
TICKET_VERSION_MAX = _VERSION_RIGHTS
_NEEDS_WRITE_KEYS = 0x80
_SIGNATURE_BYTES = 64
PUBLIC_KEY_BYTES = 32
TICKET_BYTES = _CONTENT.size + _SIGNATURE_BYTES
assert TICKET_BYTES == 140, "the native verifier expects 140 bytes"


class TicketKind(IntEnum):
    """What a ticket is for."""

    TENANT = 1
    """Opens connections in the name of a tenant."""
    SPACE = 2
    """Grants access to one space of a tenant."""
    NODE = 3
    """Lets one data node list and read what another holds."""


class Rights(IntFlag):
    """The operations that a ticket allows."""

    NONE = 0
    READ = 1
    PUT = 2
    """Store new blocks, and pin blocks."""
    DELETE = 4
    ALL = READ | PUT | DELETE


@dataclass(frozen=True, slots=True)
class Ticket:
    """The content of a ticket. Numbers that its kind does not use are 0."""

    kind: TicketKind
    cluster_id: bytes
    issued_at_s: int
    """The time of issue, in Unix seconds."""
    expires_at_s: int
    """The Unix second from which the ticket is no longer valid."""
    tenant: int = 0
    space: int = 0
    block_bytes: int = 0
    """In a space ticket, the number of bytes that a node stores of one block."""
    ttl_s: int = 0
    priority: int = 0
    copies: int = 0
    """In a space ticket, the number of owners of each block."""
    node: int = 0
    """The ticket's holder. In a node ticket, this is the node's id. In the others it stands for the
    caller's key, so that the ticket can be revoked, and is 0 if the cluster is the caller."""
    durable: bool = False
    """In a space ticket, whether blocks are synced before a put succeeds, and never evicted."""
    rights: Rights = Rights.ALL
    """In a space ticket, the operations that are allowed. In a tenant ticket, anything less than
    `ALL` forbids mapping the node's shared memory, which would expose all the tenant's blocks."""
    needs_write_keys: bool = False
    """In a space ticket, whether puts must use secret write keys. Such a ticket cannot also have
    the right `DELETE`."""


def public_key_bytes(private_key: Ed25519PrivateKey) -> bytes:
    """The 32 bytes of the public key that belongs to `private_key`."""
    return private_key.public_key().public_bytes_raw()


def key_id(public_key: bytes) -> int:
    """Returns the id by which tickets name their signer: BLAKE2b's first 8 bytes, little endian."""
    return int.from_bytes(hashlib.blake2b(public_key).digest()[:8], "little")


def mint(private_key: Ed25519PrivateKey, ticket: Ticket) -> bytes:
    """Returns the 140 bytes of a signed ticket. Raises InvalidArgument if a field does not fit."""
    if len(ticket.cluster_id) != 16:
        raise InvalidArgument(f"cluster id has {len(ticket.cluster_id)} bytes, it must have 16")
    if ticket.expires_at_s <= ticket.issued_at_s:
        raise InvalidArgument(
            f"ticket would expire at {ticket.expires_at_s} s, not after its issue at "
            f"{ticket.issued_at_s} s"
        )
    version, rights = (_VERSION_DURABLE if ticket.durable else _VERSION_CACHE), 0
    if Rights.ALL & ticket.rights != Rights.ALL or ticket.needs_write_keys:
        version, rights = _VERSION_RIGHTS, int(Rights.ALL & ticket.rights)
    if ticket.needs_write_keys:
        rights |= _NEEDS_WRITE_KEYS
    try:
        content = _CONTENT.pack(
            _MAGIC,
            ticket.kind,
            version,
            0,
            key_id(public_key_bytes(private_key)),
            ticket.cluster_id,
            ticket.tenant,
            ticket.space,
            ticket.block_bytes,
            ticket.ttl_s,
            ticket.priority,
            ticket.copies,
            ticket.durable,
            rights,
            ticket.node,
            ticket.issued_at_s,
            ticket.expires_at_s,
        )
    except struct.error as error:
        raise InvalidArgument(f"a number of the ticket does not fit its field: {error}") from error
    return content + private_key.sign(content)


def is_restricted(data: bytes) -> bool:
    """Returns whether a ticket lacks a right or needs write keys, without verifying it."""
    return data.startswith(bytes([_VERSION_RIGHTS]), _VERSION_OFFSET)
