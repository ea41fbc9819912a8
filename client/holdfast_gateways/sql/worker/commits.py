"""Commits the data files that a statement has written."""

from __future__ import annotations

import time
from collections.abc import Collection, Sequence
from contextlib import suppress

from pyiceberg import exceptions as iceberg
from pyiceberg.manifest import (
    DataFile,
    ManifestContent,
    ManifestEntry,
    ManifestFile,
)
from pyiceberg.table import TableProperties, Transaction
from pyiceberg.table.metadata import TableMetadata
from pyiceberg.table.snapshots import Operation, ancestors_of
from pyiceberg.table.update import AssertCurrentSchemaId, AssertDefaultSpecId, AssertRefSnapshotId
from pyiceberg.table.update.snapshot import _SnapshotProducer

from holdfast_kvstore.runtime.randomness import RANDOM

_ATTEMPTS_MAX = 20
_KEEPING_ROWS = [Operation.APPEND, Operation.REPLACE]


def commit(
    transaction: Transaction,
    added: Sequence[DataFile],
    removed: Collection[DataFile] | None = (),
) -> bool:
    """Commits one snapshot. Returns False if another writer's change is in conflict with it.

    Args:
        transaction: It may already give the table other columns, partitions or properties.
        added: The new files.
        removed: The files that they replace, or None for all.
    """
    table = transaction._table
    base, redefinition = table.metadata, transaction._updates
    # Files are replaced only after appends and compactions, and all rows only after compactions.
    allowed = [Operation.REPLACE] if removed is None else _KEEPING_ROWS if removed else []
    for attempt in range(1, _ATTEMPTS_MAX + 1):
        main = {"ref": "main", "snapshot-id": table.metadata.current_snapshot_id}
        # In other columns the rows would be nulls, and in other partitions they would be pruned.
        transaction._requirements += (*_layout_of(base), AssertRefSnapshotId.model_validate(main))
        properties = table.metadata.properties | {TableProperties.COMMIT_NUM_RETRIES: "0"}
        table.metadata = table.metadata.model_copy(update={"properties": properties})
        if added or removed or (removed is None and base.current_snapshot()):
            change = _Change(transaction, added, removed)
            if len(change._deleted_data_files) < len(removed or ()):
                break  # They have been compacted.
            change.commit()
        with suppress(iceberg.CommitFailedException, iceberg.ValidationException):
            transaction.commit_transaction()
            return True
        if not table.metadata_location:  # Another writer has created it first.
            break
        time.sleep(RANDOM.uniform(0, 0.02 * attempt))
        table = table.catalog.load_table(table.name())
        if not _may_follow(base, table.metadata, allowed):
            break
        transaction = table.transaction()._apply(redefinition)
    return False


def _may_follow(base: TableMetadata, new: TableMetadata, allowed: Collection[Operation]) -> bool:
    """Returns whether the layout is the same, and new snapshots are of `allowed` kinds, if any."""
    if new.table_uuid != base.table_uuid or _layout_of(new) != _layout_of(base):
        return False
    for snapshot in ancestors_of(new.current_snapshot(), new):
        if snapshot.snapshot_id == base.current_snapshot_id:
            return True
        if snapshot.summary is None or snapshot.summary.operation not in allowed:
            break
    return not allowed


def _layout_of(metadata: TableMetadata) -> tuple[AssertCurrentSchemaId, AssertDefaultSpecId]:
    return (
        AssertCurrentSchemaId.model_validate({"current-schema-id": metadata.current_schema_id}),
        AssertDefaultSpecId.model_validate({"default-spec-id": metadata.default_spec_id}),
    )


class _Change(_SnapshotProducer["_Change"]):
    """Adds and removes files. pyiceberg's own overwrite finds them by filters, and in two steps."""

    def __init__(
        self,
        transaction: Transaction,
        added: Sequence[DataFile],
        removed: Collection[DataFile] | None,
    ) -> None:
        operation = Operation.OVERWRITE if added else Operation.DELETE
        is_append = removed is not None and not removed
        super().__init__(
            Operation.APPEND if is_append else operation, transaction, transaction._table.io
        )
        self._added_data_files = list(added)
        self._removed = None if removed is None else {file.file_path for file in removed}
        self._kept: list[ManifestFile] = []
        parent = transaction.table_metadata.current_snapshot()
        for manifest in parent.manifests(self._io) if parent else ():
            if manifest.has_added_files() or manifest.has_existing_files():
                self._kept += [manifest] if is_append else self._remainder(manifest)

    def _remainder(self, manifest: ManifestFile) -> list[ManifestFile]:
        if manifest.content != ManifestContent.DATA:
            return [] if self._removed is None else [manifest]
        entries = manifest.fetch_manifest_entry(self._io)
        files = {entry.data_file for entry in entries}
        gone = {it for it in files if self._removed is None or it.file_path in self._removed}
        if not gone:
            return [manifest]
        self._deleted_data_files |= gone
        spec = self.spec(manifest.partition_spec_id)
        if not {it.source_id for it in spec.fields} <= self.schema().field_ids and gone == files:
            return []  # The partitions of a column that was dropped cannot be written.
        with self.new_manifest_writer(spec) as writer:
            for entry in entries:
                (writer.delete if entry.data_file in gone else writer.existing)(entry)
        return [writer.to_manifest_file()]

    def _existing_manifests(self) -> list[ManifestFile]:
        return self._kept

    def _deleted_entries(self) -> list[ManifestEntry]:
        return []

    def _build_delete_files_partition_predicate(self) -> None:
        """No filter is needed."""
