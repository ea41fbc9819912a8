"""Lists the keys whose tickets data nodes must refuse, for as long as those tickets can last.

A ticket names its key by a number, its *holder*. Keys that end with another key or with a role are
indexed under that one's holder, so that a revocation need not search the tenant's keys.
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Iterator
from itertools import takewhile

from holdfast_metanode.state import tables
from holdfast_metanode.state.levels import rules_in
from holdfast_metanode.store.interface import Reader, Writer
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns

_ACCESS_KEY_LISTED_MS = 300_000
_API_KEY_LISTED_MS = 86_400_000 + _ACCESS_KEY_LISTED_MS
"""The longest life of such a key's tickets, with a margin for a data node whose clock lags."""


def holder_of(tenant_number: int, key_id: str, role_version: int = 0) -> int:
    """Returns the holder of a key or role, which is never 0. It changes with the role's version,
    because a session keeps its key's id when its role is changed."""
    named = f"{tenant_number} {key_id} {role_version}".encode()
    return int.from_bytes(hashlib.blake2b(named, digest_size=8).digest()) or 1


def index_key(writer: Writer, key: records.AccessKeyRecord) -> None:
    """Notes that a key ends with its parent and with its role."""
    if (rows := list(_index_rows(key))) and rules_in(writer).revokes_tickets:
        for row in rows:
            writer.put(row, b"")


def unindex_key(writer: Writer, key: records.AccessKeyRecord) -> None:
    """Removes the rows of `index_key`."""
    for row in _index_rows(key):
        if writer.get(row) is not None:
            writer.delete(row)


def _index_rows(key: records.AccessKeyRecord) -> Iterator[bytes]:
    info, version = key.info, key.info.role.version
    for source in filter(None, {info.parent, info.role.id if info.subject else ""}):
        own = holder_of(key.tenant_number, info.id, version).to_bytes(8)
        yield (
            tables.u64_key(tables.KEY_DEPENDANTS, holder_of(key.tenant_number, source, version))
            + own
        )


def list_revoked(writer: Writer, tenant_number: int, key: ns.AccessKeyInfo, now_ms: int) -> None:
    """Lists a key or role and the keys that end with it, and removes the entries that are over."""
    now = tables.u64_key(tables.REVOKED_HOLDERS, now_ms)
    for row, _ in list(takewhile(lambda it: it[0] < now, writer.scan(tables.REVOKED_HOLDERS))):
        writer.delete(row)
    holder = holder_of(tenant_number, key.id, key.role.version)
    dependants = [row[-8:] for row, _ in writer.scan(tables.u64_key(tables.KEY_DEPENDANTS, holder))]
    listed_ms = _API_KEY_LISTED_MS if key.id.startswith("api-") else _ACCESS_KEY_LISTED_MS
    row = tables.u64_key(tables.REVOKED_HOLDERS, now_ms + listed_ms) + holder.to_bytes(8)
    writer.put(row, b"".join([holder.to_bytes(8), *dependants]))


def revoked_holders(reader: Reader) -> frozenset[int]:
    """Returns the holders whose tickets data nodes must refuse."""
    packed = b"".join(value for _, value in reader.scan(tables.REVOKED_HOLDERS))
    return frozenset(struct.unpack(f">{len(packed) // 8}Q", packed))
