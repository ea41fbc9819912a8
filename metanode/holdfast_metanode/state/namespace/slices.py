"""The slice table: reference counts, leases and the garbage queue.

A slice without references is in the garbage queue. Until it expires, it can be renewed, and
committed if it was never used. Once it is due, its chunks may be deleted: nothing can revive it.

Another site may send the same slice again, and a late delete must not hit the new chunks. So at a
site, the record stays until every ticket that was issued to delete the old chunks has expired.

A slice that a backup refers to is listed under that backup instead of being queued. Its chunks stay
complete, so it does not expire.

When one pool's copy of a slice is no longer needed, it gets a record of its own, under
`retired_key`, and is collected like a slice. The copy may be made again, so its record also stays
until the delete tickets have expired.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from functools import cached_property
from itertools import islice

from holdfast_kvstore.errors import Expired, InvalidArgument
from holdfast_kvstore.namespace.rules import check_file_size
from holdfast_kvstore.objects import extents as layout
from holdfast_kvstore.objects.extents import FileExtent
from holdfast_kvstore.objects.slices import SLICE_ID_BYTES, chunks_for
from holdfast_metanode.state import backups, tables
from holdfast_metanode.state.namespace.extent_pages import Pages, flattened, is_paged
from holdfast_metanode.state.namespace.slice_copies import (
    SliceOwner,
    born_of,
    copies_of,
    data_bytes,
    has_changes,
    is_settled,
    note_use,
    retired_key,
    set_births,
    set_copies,
)
from holdfast_metanode.store.interface import Reader, Writer
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto.recovery_pb2 import BackupTable

DELETE_TICKET_MS = 90_000
"""The lifetime of the collector's delete tickets for chunks that may be put again (`may_return`).
It counts from the time of the last command that the collector has seen."""
_QUARANTINE_MS = DELETE_TICKET_MS + 90_000
"""How long a record outlasts its chunks. The extra 90 s allow for data nodes' slow clocks."""


def find_slice(reader: Reader, slice_id: bytes) -> records.SliceRecord | None:
    """Returns the record of a slice, or None."""
    return find_record(reader, slice_id) if len(slice_id) == SLICE_ID_BYTES else None


def find_record(reader: Reader, key: bytes) -> records.SliceRecord | None:
    """Returns the record of a slice, or of a retired copy, or None."""
    data = reader.get(tables.SLICES + key)
    return None if data is None else records.SliceRecord.FromString(data)


def may_return(reader: Reader, key: bytes) -> bool:
    """Returns whether the chunks of a record may be put again after they were collected."""
    return len(key) > SLICE_ID_BYTES or reader.get(tables.LOCAL_SITE) is not None


def due_slices(reader: Reader, now_ms: int) -> Iterator[bytes]:
    """Yields the slices whose chunks may be deleted once the state's time has reached `now_ms`."""
    for key, _ in reader.scan(tables.SLICE_QUEUE):
        if tables.u64_of(key) > now_ms:
            return
        yield key[9:]


class Slices:
    """Changes to the slice table within one command."""

    def __init__(self, writer: Writer, now_ms: int, grace_ms: int) -> None:
        self._writer = writer
        self._now_ms = now_ms
        self.grace_ms = grace_ms
        self.touched = 0
        """The number of records written so far, as a measure of work."""

    def allocate(
        self, slice_id: bytes, owner: SliceOwner, shape: ns.SliceShape, others: Sequence[str] = ()
    ) -> None:
        """Leases a new slice to a writer of a volume or topic.

        `others` are the redundancies of further pools, if the writer may put it into any of them.
        """
        record = records.SliceRecord(
            tenant_number=owner.tenant_number,
            redundancy=owner.redundancy,
            size_class=shape.size_class,
            chunks=shape.chunks,
            allocated_to=owner.id,
        )
        if others:
            copies = dict.fromkeys((owner.redundancy, *others), False)
            set_copies(self._writer, slice_id, record, copies)
        self._lease(slice_id, record)

    def renew(self, slice_id: bytes, tenant_number: int) -> bool:
        """Keeps a slice for another grace period. Returns False if it has expired."""
        record = find_slice(self._writer, slice_id)
        self.touched += 1
        if record is None or record.tenant_number != tenant_number:
            return False
        if record.references:
            return True
        if record.expires_at_ms <= self._now_ms and not record.held_by:
            return False
        self._lease(slice_id, record)
        return True

    def reallocate(self, slice_id: bytes, volume: int) -> None:
        """Lets another volume commit a slice that is still allocated."""
        record = self._known(slice_id)
        record.allocated_to = volume
        self._put(slice_id, record)

    def extents_of(
        self, pieces: Iterable[ns.SlicePiece], volume: int, offset: int
    ) -> list[FileExtent]:
        """Returns the extents of newly written pieces, laid end to end from `offset` on.

        It accepts only a slice that is allocated and not yet committed. So a reader who learns the
        id of a file's slice cannot attach it to another file. Raises Expired, InvalidArgument.
        """
        found: dict[bytes, FileExtent] = {}
        for piece in pieces:
            record = find_slice(self._writer, piece.slice)
            if not record or record.allocated_to != volume or record.expires_at_ms <= self._now_ms:
                raise Expired(
                    "the lease on the uploaded data ended before it was committed: write it again"
                )
            size_class = record.size_class
            if piece.slice in found or not 0 < piece.length <= data_bytes(record):
                raise InvalidArgument("a piece of the file is repeated or does not fit its slice")
            chunks = chunks_for(piece.length, size_class)
            found[piece.slice] = FileExtent(
                offset, piece.length, 0, piece.slice, size_class, chunks
            )
            offset += piece.length
        check_file_size(offset)
        return list(found.values())

    def exchange(self, before: bytes, after: bytes, owner: SliceOwner | None = None) -> None:
        """Updates the reference counts of slices when a stored inode's `extents` change.

        `owner` is the volume or topic that gains the new references. It is None if the inode only
        moves between layers.
        """
        if before == after:
            return
        gone, new = [before], [after]
        if is_paged(before) or is_paged(after):
            gone, new, shared, written = self.pages.exchange(before, after)
            self.touched += written
            if shared and owner is not None and has_changes(self._writer, owner.tenant_number):
                packed = b"".join([flattened(self._writer, node) for node in shared])
                self.note_uses(owner, sorted(layout.slice_ids(packed)))
        changes: dict[bytes, int] = {}
        for nodes, sign in ((new, 1), (gone, -1)):
            for node in nodes:
                for slice_id in layout.slice_ids(node):
                    changes[slice_id] = changes.get(slice_id, 0) + sign
        chunks = {it.slice_id: it.slice_chunks for node in new for it in layout.unpack(node)}
        for slice_id, change in changes.items():
            if change > 0:
                self._add_references(slice_id, change, chunks[slice_id], owner)
            elif change < 0:
                self._drop_references(slice_id, -change)

    def _add_references(
        self, slice_id: bytes, count: int, chunks: int, owner: SliceOwner | None
    ) -> None:
        record = self._known(slice_id)
        self._dequeue(slice_id, record)
        if record.held_by:
            self._unhold(slice_id, record)
        if record.allocated_to:
            record.born = self._serial
        record.references += count
        record.allocated_to = record.expires_at_ms = 0
        record.chunks = chunks
        if owner is not None and not is_settled(record, owner):
            note_use(self._writer, owner, slice_id, record)
        self._put(slice_id, record)

    def _drop_references(self, slice_id: bytes, count: int) -> None:
        record = self._known(slice_id)
        record.references -= count
        if record.references:
            self._put(slice_id, record)
        else:
            self._hold(slice_id, record)
            if record.held_by and record.births:
                self._retire_unheld(slice_id, record)
            self._lease(slice_id, record)

    def _retire_unheld(self, slice_id: bytes, record: records.SliceRecord) -> None:
        """Retires those copies of a slice that are newer than every backup that holds the slice."""
        table, copies = backups.backup_table(self._writer), copies_of(record)
        kept = [it for it in copies if backups.newest_holder(table, born_of(record, it))]
        if len(kept) < len(copies) and any(map(copies.get, kept)):
            self._retire(slice_id, record, kept)

    def note_uses(self, owner: SliceOwner, slice_ids: Iterable[bytes]) -> None:
        """Makes sure that the pool of `owner` gets and keeps slices that the owner refers to."""
        for slice_id in slice_ids:
            record = find_slice(self._writer, slice_id)
            self.touched += 1
            if record is not None and record.references and not is_settled(record, owner):
                note_use(self._writer, owner, slice_id, record)
                self._put(slice_id, record)

    def add_copy(self, slice_id: bytes, redundancy: str, *, notes_birth: bool) -> int | None:
        """Adds a partial copy of a slice. Returns 1 if its pool gains a slice, and else 0.

        Returns None, and changes nothing, while an earlier copy there is being collected.
        """
        retired = find_record(self._writer, retired_key(slice_id, redundancy))
        if not self._revive(slice_id, retired):
            return None
        record = self._known(slice_id)
        if notes_birth:
            births = {name: born_of(record, name) for name in copies_of(record)}
            set_births(record, births | {redundancy: retired.born if retired else self._serial})
        set_copies(self._writer, slice_id, record, copies_of(record) | {redundancy: False})
        self._put(slice_id, record)
        return int(retired is None)

    def _revive(
        self, slice_id: bytes, retired: records.SliceRecord | None, *, force: bool = False
    ) -> bool:
        """Removes a retired copy's record. Returns False if its chunks may already be deleted."""
        if retired is None:
            return True
        key = retired_key(slice_id, retired.redundancy)
        if retired.held_by:
            self._unhold(key, retired)
        elif retired.expires_at_ms <= self._now_ms and not force:
            return False
        self._dequeue(key, retired)
        self._writer.delete(tables.SLICES + key)
        return True

    def relocate(
        self, slice_id: bytes, lost_in: str, found_in: str, is_recovering: bool
    ) -> int | None:
        """Replaces a slice's lost copy by a whole one. Returns the same as `add_copy`."""
        record = self._known(slice_id)
        copies = copies_of(record)
        retired = find_record(self._writer, retired_key(slice_id, found_in))
        if lost_in not in copies or not (record.references or record.held_by):
            return None
        if not self._revive(slice_id, retired, force=is_recovering):
            return None
        is_counted = found_in in copies or (retired is not None and not retired.is_uncounted)
        del copies[lost_in], record.births[:]
        set_copies(self._writer, slice_id, record, copies | {found_in: True})
        self._put(slice_id, record)
        return int(not is_counted)

    def complete_copy(self, slice_id: bytes, redundancy: str) -> bool:
        """Notes that a copy is whole. Returns False if the slice is in use and lacks that copy."""
        if (record := find_slice(self._writer, slice_id)) is None or not record.references:
            return True
        if redundancy not in (copies := copies_of(record)):
            return False
        set_copies(self._writer, slice_id, record, copies | {redundancy: True})
        self._put(slice_id, record)
        return True

    def keep_copies(self, slice_id: bytes, links: int, kept: Collection[str]) -> None:
        """Retires a slice's copies that are not in `kept`. Does nothing if a kept copy is partial,
        or if the slice has gained a reference since the caller read `links`."""
        record = find_slice(self._writer, slice_id)
        is_unchanged = record is not None and record.references and record.links == links
        if record is not None and is_unchanged and kept and all(map(copies_of(record).get, kept)):
            self._retire(slice_id, record, kept)

    def _retire(self, slice_id: bytes, record: records.SliceRecord, kept: Collection[str]) -> None:
        copies = copies_of(record)
        for redundancy in [it for it in copies if it not in kept]:
            retired = records.SliceRecord(
                tenant_number=record.tenant_number,
                redundancy=redundancy,
                size_class=record.size_class,
                chunks=record.chunks,
                born=born_of(record, redundancy),
                is_partial=not copies.pop(redundancy),
            )
            if record.references:  # Otherwise the slice is due, and no backup refers to it.
                self._hold(retired_key(slice_id, redundancy), retired)
            self._lease(retired_key(slice_id, redundancy), retired)
        set_births(record, {name: born_of(record, name) for name in copies})
        set_copies(self._writer, slice_id, record, copies)
        self._put(slice_id, record)

    def sweep_pages(self, budget: int) -> None:
        """Frees some of the pages of extents that have no references."""
        touched_max = self.touched + budget
        while self.touched < touched_max and (node := self.pages.remove_unused()) is not None:
            self.touched += 1
            self.exchange(node, b"")

    @cached_property
    def pages(self) -> Pages:
        return Pages(self._writer)

    def sweep_backup(self, budget: int) -> None:
        """Moves slices of an ended backup to an older backup, or to the garbage queue."""
        table = backups.backup_table(self._writer)
        if (ended := backups.first_ended(table, self._now_ms)) is None:
            return
        ended.is_released = True
        held = list(islice(self._writer.scan(tables.u64_key(tables.HELD_SLICES, ended.id)), budget))
        backup_id = ended.id
        if not held:
            table.backups.remove(ended)
        backups.put_backup_table(self._writer, table)
        for key, _ in held:
            slice_id = key[9:]
            record = self._known(slice_id)
            self._unhold(slice_id, record)
            self._hold(slice_id, record, before=backup_id)
            self._lease(slice_id, record)

    @cached_property
    def _serial(self) -> int:
        return backups.backup_table(self._writer).serial

    def _hold(self, slice_id: bytes, record: records.SliceRecord, before: int = 2**64) -> None:
        if not self._serial:
            return
        table = backups.backup_table(self._writer)
        if (backup := backups.newest_holder(table, record.born, before)) is not None:
            record.held_by = backup.id
            self._writer.put(tables.u64_key(tables.HELD_SLICES, backup.id) + slice_id, b"")
            self._count_held(table, record, 1)

    def _unhold(self, slice_id: bytes, record: records.SliceRecord) -> None:
        self._writer.delete(tables.u64_key(tables.HELD_SLICES, record.held_by) + slice_id)
        self._count_held(backups.backup_table(self._writer), record, -1)
        record.held_by = 0

    def _count_held(self, table: BackupTable, record: records.SliceRecord, sign: int) -> None:
        (backup,) = (each for each in table.backups if each.id == record.held_by)
        backup.held_bytes += sign * data_bytes(record)
        backups.put_backup_table(self._writer, table)

    def forget(self, slice_id: bytes, *, uncounts_early: bool) -> records.SliceRecord | None:
        """Removes a due slice whose chunks are gone. Returns its record if the caller must
        decrement its pool's count of slices.

        If the slice `may_return`, the first call keeps the record for `_QUARANTINE_MS`. With
        `uncounts_early`, that first call already returns a retired copy's record, so that its empty
        pool can be removed.
        """
        record = self._due(slice_id)
        if record is not None and record.copies:
            self._retire(slice_id, record, [record.redundancy])
        if record is not None and record.chunks and may_return(self._writer, slice_id):
            record.chunks = 0
            record.is_uncounted = uncounts_early and len(slice_id) > SLICE_ID_BYTES
            self._enqueue(slice_id, record, self._now_ms + _QUARANTINE_MS)
            return record if record.is_uncounted else None
        if record is not None:
            self._dequeue(slice_id, record)
            self._writer.delete(tables.SLICES + slice_id)
        return None if record is None or record.is_uncounted else record

    def postpone(self, slice_id: bytes, delay_ms: int) -> None:
        """Moves a due slice back in the queue, so that it does not hold up the others."""
        if (record := self._due(slice_id)) is not None:
            self._enqueue(slice_id, record, self._now_ms + delay_ms)

    def _due(self, slice_id: bytes) -> records.SliceRecord | None:
        record = find_record(self._writer, slice_id)
        return record if record and 0 < record.due_at_ms <= self._now_ms else None

    def _lease(self, slice_id: bytes, record: records.SliceRecord) -> None:
        # A leader with a shorter grace period must not cut a lease that was already promised.
        record.expires_at_ms = max(record.expires_at_ms, self._now_ms + self.grace_ms)
        if record.held_by:
            self._put(slice_id, record)
            return
        # Puts may still be in flight when a writer's lease ends. Wait one more grace period, so
        # that none arrives after the delete.
        margin_ms = self.grace_ms if record.allocated_to else 0
        self._enqueue(slice_id, record, record.expires_at_ms + margin_ms)

    def _enqueue(self, slice_id: bytes, record: records.SliceRecord, due_at_ms: int) -> None:
        self._dequeue(slice_id, record)
        record.due_at_ms = due_at_ms
        self._writer.put(tables.u64_key(tables.SLICE_QUEUE, due_at_ms) + slice_id, b"")
        self._put(slice_id, record)

    def _dequeue(self, slice_id: bytes, record: records.SliceRecord) -> None:
        if record.due_at_ms:
            self._writer.delete(tables.u64_key(tables.SLICE_QUEUE, record.due_at_ms) + slice_id)
            record.due_at_ms = 0

    def _known(self, slice_id: bytes) -> records.SliceRecord:
        record = find_record(self._writer, slice_id)
        assert record is not None, "a referenced slice has a record"
        return record

    def _put(self, slice_id: bytes, record: records.SliceRecord) -> None:
        self.touched += 1
        self._writer.put(tables.SLICES + slice_id, record.SerializeToString())
