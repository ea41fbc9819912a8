"""Commits the data files that a statement has written."""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Collection, Sequence
from typing import NamedTuple

from pyiceberg.exceptions import CommitFailedException
from pyiceberg.manifest import DataFile, ManifestContent, ManifestEntry, ManifestFile
from pyiceberg.table import TableProperties, Transaction
from pyiceberg.table import update as u
from pyiceberg.table.metadata import TableMetadata
from pyiceberg.table.snapshots import Operation, Snapshot, SnapshotSummaryCollector

from holdfast_gateways.tables import VolumeFileIO, Warehouse, properties
from holdfast_gateways.tables.corrections import staged_in, table_of
from holdfast_gateways.tables.history import main_branch, operation_of
from holdfast_gateways.tables.own_files import entries_of
from holdfast_gateways.tables.snapshots import (
    MANIFEST_ENTRIES,
    SnapshotWriter,
    can_write_spec,
    on_main,
)
from holdfast_kvstore.runtime.randomness import RANDOM

_ATTEMPTS_MAX = 20
_MERGED_MANIFESTS_MIN = 100


class Outcome(NamedTuple):
    """What a statement has done."""

    rows: int
    previous_snapshot_id: int | None = None
    """If it has removed or replaced rows: the snapshot that still has them."""


def outcome_of(rows: int, committed: TableMetadata) -> Outcome:
    """Names the parent of the new snapshot, which may be newer than what the statement read."""
    snapshot = committed.current_snapshot()
    return Outcome(rows, snapshot.parent_snapshot_id if snapshot else None)


def commit(
    transaction: Transaction,
    added: Sequence[DataFile],
    removed: Collection[DataFile] | None = (),
    sets_all_rows: bool = False,
    is_merge: bool = False,
) -> TableMetadata | None:
    """Commits one snapshot. Returns the new metadata, or None after a conflict.

    Args:
        transaction: It may already give the table other columns, partitions or properties.
        added: The new files.
        removed: The files that they replace, or None for all.
        sets_all_rows: Whether an append of another writer is a conflict, as when all files go.
        is_merge: Whether the rows depend on which ones the table lacks. An append is then a
            conflict too, but the snapshot itself is one if it removes nothing.
    """
    table, (redefinition, required) = table_of(transaction), staged_in(transaction)
    base, warehouse, io = table.metadata, table.catalog, table.io
    assert isinstance(warehouse, Warehouse) and isinstance(io, VolumeFileIO)
    # Files are replaced only after appends and compactions, and all rows only after compactions.
    allowed = [Operation.APPEND, Operation.REPLACE] if removed else []
    is_append = removed is not None and not removed and not sets_all_rows
    if sets_all_rows or is_merge or removed is None:
        allowed = [Operation.REPLACE]
    # In other columns the rows would be nulls, and in other partitions they would be pruned.
    required += (*_layout_of(base), u.AssertTableUUID(uuid=base.table_uuid))
    for attempt in range(1, _ATTEMPTS_MAX + 1):
        metadata, updates = table.metadata, [*redefinition]
        main = {"ref": "main", "snapshot-id": metadata.current_snapshot_id}
        checked = (*required, u.AssertRefSnapshotId.model_validate(main))
        metadata = u.update_table_metadata(metadata, redefinition) if redefinition else metadata
        change = _Change(metadata, io, added, removed)
        if len(change.gone) < len(set(removed or ())):
            break  # They have been compacted.
        if added or (allowed and base.current_snapshot()):
            updates += on_main(change.write(is_append))
        if not updates:
            return metadata
        try:
            is_new = not table.metadata_location
            return warehouse.commit(
                table.name(), [u.AssertCreate()] if is_new else checked, updates
            ).metadata
        except CommitFailedException:
            change.writer.discard()
        if is_new:  # Another writer has created it first.
            break
        time.sleep(RANDOM.uniform(0, 0.02 * attempt))
        table = warehouse.load_table(table.name())
        if not _may_follow(base, table.metadata, allowed):
            break
    return None


def _may_follow(base: TableMetadata, new: TableMetadata, allowed: Collection[Operation]) -> bool:
    """Returns whether the layout is the same, and new snapshots are of `allowed` kinds, if any."""
    if new.table_uuid != base.table_uuid or _layout_of(new) != _layout_of(base):
        return False
    for snapshot in main_branch(new):
        if snapshot.snapshot_id == base.current_snapshot_id:
            return True
        if operation_of(snapshot) not in allowed:
            break
    return not allowed


def _layout_of(metadata: TableMetadata) -> tuple[u.TableRequirement, ...]:
    return (
        u.AssertCurrentSchemaId.model_validate({"current-schema-id": metadata.current_schema_id}),
        u.AssertDefaultSpecId.model_validate({"default-spec-id": metadata.default_spec_id}),
    )


class _Change:
    """Adds and removes files. pyiceberg's own overwrite finds them by filters, and in two steps."""

    def __init__(
        self,
        metadata: TableMetadata,
        io: VolumeFileIO,
        added: Sequence[DataFile],
        removed: Collection[DataFile] | None,
    ) -> None:
        self._metadata, self._added, self._parent = metadata, added, metadata.current_snapshot()
        self._kept: list[ManifestFile] = []
        self._rewritten: dict[int, list[ManifestEntry]] = defaultdict(list)
        self.writer = SnapshotWriter(metadata, io)
        self.gone: set[DataFile] = set()
        manifests = self._parent.manifests(io) if self._parent else []
        manifests = [it for it in manifests if it.has_added_files() or it.has_existing_files()]
        merged, wanted = self._to_merge(manifests), set(removed or ())
        for manifest in manifests:
            if manifest.content != ManifestContent.DATA:
                self._kept += [] if removed is None else [manifest]
                continue
            is_read = removed is None or wanted or manifest in merged
            entries = entries_of(manifest, io) if is_read else []
            gone = [it.data_file for it in entries if removed is None or it.data_file in wanted]
            self.gone.update(gone)
            if not gone and manifest not in merged:
                self._kept.append(manifest)
            elif len(gone) < len(entries) or can_write_spec(metadata, manifest.partition_spec_id):
                self._rewritten[manifest.partition_spec_id] += entries

    def _to_merge(self, manifests: list[ManifestFile]) -> set[ManifestFile]:
        """Keeps the list short while commits outrun maintenance, or while that is turned off."""
        small = {
            it
            for it in manifests
            if it.partition_spec_id == self._metadata.default_spec_id
            and (it.added_files_count or 0) + (it.existing_files_count or 0) < MANIFEST_ENTRIES / 2
        }
        least = properties.number(self._metadata, properties.MERGE_COUNT, _MERGED_MANIFESTS_MIN)
        is_enabled = properties.flag(self._metadata, properties.MERGE_ENABLED, True)
        return small if is_enabled and len(small) >= least else set()

    def write(self, is_append: bool) -> Snapshot:
        """Writes the manifests and their list."""
        metadata, spec_id = self._metadata, self._metadata.default_spec_id
        manifests = self.writer.manifests(
            spec_id, self._rewritten.pop(spec_id, ()), self._added, self.gone
        )
        for spec_id, entries in self._rewritten.items():
            manifests += self.writer.manifests(spec_id, entries, (), self.gone)
        limit = metadata.properties.get(TableProperties.WRITE_PARTITION_SUMMARY_LIMIT, 0)
        counts = SnapshotSummaryCollector(int(limit))
        schema, specs = metadata.schema(), metadata.specs()
        for file in self._added:
            counts.add_file(file, schema, specs[metadata.default_spec_id])
        for file in self.gone:
            counts.remove_file(file, schema, specs[file.spec_id])
        operation = Operation.OVERWRITE if self._added else Operation.DELETE
        return self.writer.snapshot(
            self._parent,
            metadata.next_sequence_number(),
            manifests + self._kept,
            Operation.APPEND if is_append else operation,
            counts.build(),
        )
