"""Slices that have copies in several pools, and the queue of slices that must still be copied.

A slice has the same id and chunk keys in every pool, so a change of redundancy rewrites no extent.
"""

from __future__ import annotations

from collections.abc import Iterator

from holdfast_kvstore.objects.slices import CHUNK_BYTES
from holdfast_metanode.state import tables
from holdfast_metanode.store.interface import Reader, Writer
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import streams_pb2
from holdfast_proto.reencoding_pb2 import ReencodingRecord

SliceOwner = ns.VolumeRecord | streams_pb2.TopicRecord


def copies_of(record: records.SliceRecord) -> dict[str, bool]:
    """Returns, by the redundancy of each pool that has the slice, whether that copy is whole."""
    others = {it.redundancy: not it.is_partial for it in record.copies}
    return {record.redundancy: not record.is_partial, **others}


def set_copies(
    writer: Writer, slice_id: bytes, record: records.SliceRecord, copies: dict[str, bool]
) -> None:
    """Sets what `copies_of` returns, and updates `COPIED_SLICES`. The caller stores the record."""
    (record.redundancy, is_whole), *others = copies.items()
    record.is_partial = not is_whole
    del record.copies[:]
    for redundancy, is_whole in others:
        record.copies.add(redundancy=redundancy, is_partial=not is_whole)
    key = tables.u32_key(tables.COPIED_SLICES, record.tenant_number) + slice_id
    writer.put(key, b"") if others else writer.delete(key)


def born_of(record: records.SliceRecord, redundancy: str) -> int:
    """Returns the serial number that the backup table had when the slice's copy in one pool was
    made. Only later backups can refer to that copy."""
    return next((it.born for it in record.births if it.redundancy == redundancy), record.born)


def set_births(record: records.SliceRecord, births: dict[str, int]) -> None:
    """Stores each copy's value of `born_of`. The slice itself gets that of its oldest copy."""
    record.born = min(births.values())
    del record.births[:]
    for redundancy, born in births.items():
        if born != record.born:
            record.births.add(redundancy=redundancy, born=born)


def retired_key(slice_id: bytes, redundancy: str) -> bytes:
    """Returns the key in the slice table of a copy that was left to garbage collection.

    It sorts after the slice's own key. So a scan in key order still finds a copy that is retired
    while the scan runs.
    """
    return slice_id + redundancy.encode()


def data_bytes(record: records.SliceRecord) -> int:
    """Returns the size of a slice's chunks, before redundancy."""
    return record.chunks * CHUNK_BYTES[record.size_class]


def owner_key(table: bytes, tenant_number: int, owner_id: int) -> bytes:
    """Returns the key of an owner's `ReencodingRecord`, or the prefix of its queue."""
    return tables.u64_key(tables.u32_key(table, tenant_number), owner_id)


def find_reencoding(reader: Reader, tenant_number: int, owner_id: int) -> ReencodingRecord | None:
    """Returns the record of a volume or topic whose redundancy was ever changed, or None."""
    data = reader.get(owner_key(tables.REENCODINGS, tenant_number, owner_id))
    return None if data is None else ReencodingRecord.FromString(data)


def put_reencoding(writer: Writer, owner: SliceOwner, record: ReencodingRecord) -> None:
    """Stores a re-encoding's record. While it runs, the queue has a marker row for it."""
    name = owner.tenant_number, owner.id
    writer.put(owner_key(tables.REENCODINGS, *name), record.SerializeToString())
    marker = owner_key(tables.REENCODING_QUEUE, *name)
    writer.put(marker, b"") if record.source else writer.delete(marker)


def unfinished_change(reader: Reader, owner: SliceOwner) -> ReencodingRecord | None:
    """Returns a re-encoding's progress for a response, or None if the pool has all slices.

    Writes that began before a re-encoding finished can still queue slices afterwards.
    """
    name = owner.tenant_number, owner.id
    if next(reader.scan(owner_key(tables.REENCODING_QUEUE, *name)), None) is None:
        return None
    record = find_reencoding(reader, *name) or ReencodingRecord()
    record.source = record.source or next(iter(record.former), owner.redundancy)
    if record.cursor:  # Hide the cursor, which is an internal row key.
        record.cursor = b""
    return record


def describe_reencoding(reader: Reader, owner: SliceOwner) -> None:
    """Adds `unfinished_change` to the record in a response."""
    if (record := unfinished_change(reader, owner)) is not None:
        owner.reencoding.CopyFrom(record)


def queued_owners(reader: Reader) -> Iterator[tuple[int, int]]:
    """Yields the tenant and id of each owner with a running re-encoding or queued slices."""
    table, start = tables.REENCODING_QUEUE, b""
    while row := next(reader.scan(table, start), None):
        name = row[0][len(table) :][:12]
        yield int.from_bytes(name[:4]), int.from_bytes(name[4:])
        start = (int.from_bytes(name) + 1).to_bytes(12)


def has_changes(reader: Reader, tenant_number: int) -> bool:
    """Returns whether a tenant has any re-encoding, or any slice with copies in several pools."""
    watched = (tables.REENCODINGS, tables.REENCODING_QUEUE, tables.COPIED_SLICES)
    return any(next(reader.scan(tables.u32_key(it, tenant_number)), None) for it in watched)


def is_settled(record: records.SliceRecord, owner: SliceOwner) -> bool:
    """Returns whether a slice lies in the pool of `owner`, and in no other."""
    return record.redundancy == owner.redundancy and not record.copies


def note_use(
    writer: Writer, owner: SliceOwner, slice_id: bytes, record: records.SliceRecord
) -> None:
    """Counts a new reference to a slice, and queues the slice if the pool of `owner` lacks it.

    It must be called for every new reference to a slice that is not `is_settled`. The leader
    searches for a slice's users while volumes change, and detects from this count that it may have
    missed one. The caller stores the record.
    """
    record.links += 1
    key = owner_key(tables.REENCODING_QUEUE, owner.tenant_number, owner.id) + slice_id
    if copies_of(record).get(owner.redundancy) or writer.get(key):
        return
    change = find_reencoding(writer, owner.tenant_number, owner.id)
    # Queue the slice without counting it as pending. If the re-encoding waited for each partial
    # slice, a writer that keeps using former pools would never let it finish.
    if change is None or not change.source or (record.is_partial and not change.HasField("cursor")):
        writer.put(key, b"")
        return
    writer.put(key, data_bytes(record).to_bytes(8))
    change.pending_bytes += data_bytes(record)
    put_reencoding(writer, owner, change)
