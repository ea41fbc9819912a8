"""Stores when access keys were last used, and remembers removed keys and deleted volumes.

The number of remembered keys and volumes is bounded. Each kind has a ring of slots, and each slot
names one row. Reusing a slot deletes that row.
"""

from __future__ import annotations

from holdfast_metanode.state import tables
from holdfast_metanode.store.interface import Reader, Writer
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns

REMEMBERED_MAX = 4096
"""The most rows of each kind for one tenant. All members must agree on it."""
_USE, _LIMITS, _COUNT, _SLOT = b"u", b"v", b"n", b"s"
_REVOKED, _EXPIRED = b"r", b"e"
"""Revoked and expired keys have separate rings, so short-lived keys do not evict revoked ones."""


def last_use(reader: Reader, tenant_number: int, key_id: str) -> int:
    """Returns when a key was last used, in Unix ms, or 0."""
    return int.from_bytes(reader.get(_key(tenant_number, _USE + key_id.encode())) or b"")


def note_use(writer: Writer, tenant_number: int, key_id: str, at_ms: int) -> None:
    """Stores the time of a use, unless a later one is known."""
    if at_ms > last_use(writer, tenant_number, key_id):
        writer.put(_key(tenant_number, _USE + key_id.encode()), at_ms.to_bytes(8))


def forget_use(writer: Writer, tenant_number: int, key_id: str) -> None:
    """Removes the last use of a key."""
    writer.delete(_key(tenant_number, _USE + key_id.encode()))


def remember_key(writer: Writer, tenant_number: int, key_id: str, *, is_revoked: bool) -> None:
    """Records a removed key's tenant, so that later uses of the key reach its audit log."""
    tombstone = records.AccessKeyRecord(tenant_number=tenant_number, is_revoked=is_revoked)
    row, ring = tables.REVOKED_KEYS + key_id.encode(), _REVOKED if is_revoked else _EXPIRED
    _remember(writer, tenant_number, ring, row, tombstone.SerializeToString())


def former_tenant(reader: Reader, key_id: str) -> int:
    """Returns the number of the tenant that a removed key belonged to, or 0."""
    return tombstone_of(reader, key_id).tenant_number


def tombstone_of(reader: Reader, key_id: str) -> records.AccessKeyRecord:
    """Returns what `remember_key` has kept of a key, which may be nothing."""
    tombstone = reader.get(tables.REVOKED_KEYS + key_id.encode()) or b""
    return records.AccessKeyRecord.FromString(tombstone)


def remember_limits(writer: Writer, volume: ns.VolumeRecord) -> None:
    """Keeps the quotas and the audit level of a deleted volume for the next one of its name."""
    limits = ns.VolumeRecord(
        quota_bytes=volume.quota_bytes, quota_files=volume.quota_files, audit=volume.audit
    )
    if value := limits.SerializeToString():
        _remember(writer, volume.tenant_number, _LIMITS, _limits_key(volume), value)
    else:
        forget_limits(writer, volume)


def former_limits(reader: Reader, volume: ns.VolumeRecord) -> ns.VolumeRecord:
    """Returns what `remember_limits` has kept for a volume's name, which may be nothing."""
    return ns.VolumeRecord.FromString(reader.get(_limits_key(volume)) or b"")


def forget_limits(writer: Writer, volume: ns.VolumeRecord) -> None:
    """Removes what `remember_limits` has kept for a volume's name."""
    writer.delete(_limits_key(volume))


def delete_history(writer: Writer, tenant_number: int) -> None:
    """Removes a deleted tenant's rows."""
    for key, value in list(writer.scan(_key(tenant_number, b""))):
        if key.startswith(_key(tenant_number, _SLOT)):
            writer.delete(value)
        writer.delete(key)


def _remember(writer: Writer, tenant_number: int, ring: bytes, row: bytes, value: bytes) -> None:
    if writer.get(row) is None:
        counter = _key(tenant_number, _COUNT + ring)
        count = int.from_bytes(writer.get(counter) or b"")
        slot = _key(tenant_number, _SLOT + ring + count.to_bytes(2))
        if oldest := writer.get(slot):
            writer.delete(oldest)
        writer.put(slot, row)
        writer.put(counter, ((count + 1) % REMEMBERED_MAX).to_bytes(2))
    writer.put(row, value)


def _limits_key(volume: ns.VolumeRecord) -> bytes:
    return _key(volume.tenant_number, _LIMITS + volume.name.encode())


def _key(tenant_number: int, rest: bytes) -> bytes:
    return tables.u32_key(tables.KEY_USES, tenant_number) + rest
