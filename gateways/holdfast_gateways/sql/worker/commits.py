"""Commits the data files that a statement has written."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import NamedTuple

from pyiceberg.exceptions import CommitFailedException
from pyiceberg.manifest import DataFile
from pyiceberg.table import Transaction
from pyiceberg.table import update as u
from pyiceberg.table.metadata import TableMetadata
from pyiceberg.table.snapshots import Operation, Snapshot

from holdfast_gateways.tables import VolumeFileIO, Warehouse
from holdfast_gateways.tables.corrections import staged_in, table_of
from holdfast_gateways.tables.file_change import FileChange, is_blind
from holdfast_gateways.tables.history import main_branch, operation_of
from holdfast_gateways.tables.snapshots import on_main
from holdfast_gateways.tables.topics import marks
from holdfast_kvstore.runtime.randomness import RANDOM

_ATTEMPTS_MAX = 20


class Outcome(NamedTuple):
    """What a statement has done."""

    rows: int
    previous_snapshot_id: int | None = None
    """The id of the snapshot that still has the rows which the statement removed or replaced."""


def outcome_of(rows: int, committed: TableMetadata) -> Outcome:
    """Returns an outcome that names the new snapshot's parent as the snapshot to restore."""
    snapshot = committed.current_snapshot()
    return Outcome(rows, snapshot.parent_snapshot_id if snapshot else None)


def commit(
    transaction: Transaction,
    added: Sequence[DataFile],
    removed: Collection[DataFile] | None = (),
    sets_all_rows: bool = False,
    is_upsert: bool = False,
    offsets: Mapping[str, str] | None = None,
) -> TableMetadata | None:
    """Commits one snapshot. Returns the new metadata, or None after a conflict.

    Args:
        transaction: The transaction, which may have staged new columns, partitions or properties.
        added: The new files.
        removed: The files that the new ones replace, or None for all the table's files.
        sets_all_rows: Whether the change defines all rows, so that a concurrent append conflicts.
        is_upsert: Whether rows are added because the table lacks them. A concurrent append then
            conflicts too. A blind append (which read nothing) is exempt, because it can count as
            having happened after this commit.
        offsets: The earlier offsets to which a topic's table returns, for the snapshot's summary.
            Concurrent passes are then exempt, because their records will be applied again.
    """
    table, (redefinition, required) = table_of(transaction), staged_in(transaction)
    base, warehouse, io = table.metadata, table.catalog, table.io
    assert isinstance(warehouse, Warehouse) and isinstance(io, VolumeFileIO)
    # The operations that other writers may have committed meanwhile. REPLACE is a compaction.
    allowed = [Operation.APPEND, Operation.REPLACE] if removed else []
    is_append = removed is not None and not removed and not sets_all_rows
    if sets_all_rows or is_upsert or removed is None:
        allowed = [Operation.REPLACE]
    exempt = marks.is_pass if offsets else is_blind if is_upsert else lambda _: False
    # The schema and the partition spec must not change meanwhile. With another schema, the new rows
    # would read as nulls. With another spec, scans could wrongly prune them.
    required += (*_layout_of(base), u.AssertTableUUID(uuid=base.table_uuid))
    for attempt in range(1, _ATTEMPTS_MAX + 1):
        metadata, updates = table.metadata, [*redefinition]
        main = {"ref": "main", "snapshot-id": metadata.current_snapshot_id}
        checked = (*required, u.AssertRefSnapshotId.model_validate(main))
        metadata = u.update_table_metadata(metadata, redefinition) if redefinition else metadata
        change = FileChange(metadata, io, added, removed)
        if len(change.gone) < len(set(removed or ())):
            break  # A compaction has already replaced some of the files to remove.
        if added or (allowed and base.current_snapshot()):
            snapshot = change.write(is_append, is_blind=is_append and not is_upsert)
            assert snapshot.summary is not None
            snapshot.summary.additional_properties.update(offsets or {})
            updates += on_main(snapshot)
        if not updates:
            return metadata
        try:
            is_new = not table.metadata_location
            return warehouse.commit(
                table.name(), [u.AssertCreate()] if is_new else checked, updates
            ).metadata
        except CommitFailedException:
            change.writer.discard()
        if is_new:  # Another writer has created the table first.
            break
        time.sleep(RANDOM.uniform(0, 0.02 * attempt))
        table = warehouse.load_table(table.name())
        if not _may_follow(base, table.metadata, allowed, exempt):
            break
    return None


def _may_follow(
    base: TableMetadata,
    new: TableMetadata,
    allowed: Collection[Operation],
    is_exempt: Callable[[Snapshot], bool],
) -> bool:
    """Returns whether a change that was made for `base` can still be committed on top of `new`.

    The schema and partition spec must be unchanged, and each snapshot since `base` must be of an
    `allowed` kind, or be exempt. An empty `allowed` permits any snapshot.
    """
    if new.table_uuid != base.table_uuid or _layout_of(new) != _layout_of(base):
        return False
    for snapshot in main_branch(new):
        if snapshot.snapshot_id == base.current_snapshot_id:
            return True
        if operation_of(snapshot) not in allowed and not is_exempt(snapshot):
            break
    return not allowed


def _layout_of(metadata: TableMetadata) -> tuple[u.TableRequirement, ...]:
    return (
        u.AssertCurrentSchemaId.model_validate({"current-schema-id": metadata.current_schema_id}),
        u.AssertDefaultSpecId.model_validate({"default-spec-id": metadata.default_spec_id}),
    )
