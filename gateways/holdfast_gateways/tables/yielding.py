"""Background compactions yield to a writer that has not seen them.

pyiceberg commits against the version that it last loaded, so a table's only writer would conflict
with maintenance. A compaction changes no row, so the catalog adds its inverse, a `replace` that
brings the old files back, and puts the writer's snapshot on that. The compaction stays in the
history for incremental readers. Whoever has started from it finds that its files were removed.

    before:  parent - compaction              after:  parent - compaction - inverse - writer
                    \\ writer
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Sequence
from itertools import takewhile

from pyiceberg.exceptions import CommitFailedException
from pyiceberg.manifest import DataFile, ManifestContent, ManifestEntry, ManifestFile
from pyiceberg.table import update as u
from pyiceberg.table.metadata import TableMetadata
from pyiceberg.table.refs import MAIN_BRANCH
from pyiceberg.table.snapshots import Operation, Snapshot

from holdfast_gateways.tables.file_io import VolumeFileIO
from holdfast_gateways.tables.history import main_branch, operation_of
from holdfast_gateways.tables.own_files import OwnFiles, entries_of, manifests_of
from holdfast_gateways.tables.snapshots import SnapshotWriter, can_write_spec, counts_of
from holdfast_gateways.tables.table_state import TableState

IN_BACKGROUND = "holdfast.background"
"""The summary key that marks a snapshot as made by background maintenance."""
_INVERSE_OF = "holdfast.inverse-of"
_SOURCE = "source-snapshot-id"
"""The summary key that names a snapshot's source. When Java expires a snapshot that a later one
names under this key, it does not delete the files that the expired snapshot removed."""
_PAUSE_S = 15
_PAUSE_FACTOR = 4
_PAUSE_STEPS_MAX = 7


class Rebase:
    """Adapts one commit to the compactions at the head of `main` that its writer has not seen."""

    def __init__(
        self,
        base: TableState,
        required: Sequence[u.TableRequirement],
        updates: Sequence[u.TableUpdate],
        retries_appends: bool,
    ) -> None:
        self._base, self._updates = base, updates
        self._added = [it.snapshot for it in updates if isinstance(it, u.AddSnapshotUpdate)]
        self._writers: list[SnapshotWriter] = []
        self._line: list[Snapshot] = []
        """The unseen compactions, the newest first, and then the snapshot that the writer knows."""
        self.required = required
        """The requirements to check. If the commit is rebased, they omit the one on `main`'s
        head."""
        is_append = self._added and {*map(operation_of, self._added)} == {Operation.APPEND}
        if is_append and retries_appends:
            return
        line: list[Snapshot] = []
        for snapshot in main_branch(base.metadata):
            line.append(snapshot)
            others = [it for it in required if _expected_head(it) != snapshot.snapshot_id]
            if len(others) < len(required):
                self._line, self.required = line, others
                break
            if not _is_compaction(snapshot):
                break

    def updates(self) -> Sequence[u.TableUpdate]:
        """Writes the inverses and new manifest lists. Raises CommitFailedException."""
        if len(self._line) < 2:
            return self._updates
        head, known, first = self._line[0], self._line[-1], self._first_on_main()
        inverses: list[Snapshot] = []
        number = self._base.metadata.next_sequence_number()
        if first is not None and first.parent_snapshot_id == known.snapshot_id:
            for compaction, before in zip(self._line, self._line[1:], strict=False):
                inverses.append(self._inverse((inverses or [head])[-1], number, compaction, before))
                number += self._base.metadata.format_version > 1
        numbers = [it.sequence_number for it in self._added if it.sequence_number]
        shift = max(0, number - min(numbers)) if numbers else 0
        updates: list[u.TableUpdate] = [u.AddSnapshotUpdate(snapshot=it) for it in inverses]
        for update in self._updates:
            if isinstance(update, u.AddSnapshotUpdate):
                snapshot = update.snapshot
                if inverses and snapshot is first:
                    parent = {"parent_snapshot_id": inverses[-1].snapshot_id}
                    snapshot = snapshot.model_copy(update=parent)
                updates.append(u.AddSnapshotUpdate(snapshot=self._moved(snapshot, shift)))
            elif _new_head(update) == known.snapshot_id:  # The writer means to leave `main` as is.
                updates.append(update.model_copy(update={"snapshot_id": head.snapshot_id}))
            else:
                updates.append(update)
        return updates

    def discard(self) -> None:
        for writer in self._writers:
            writer.discard()

    def _first_on_main(self) -> Snapshot | None:
        """Returns the oldest of the new snapshots that lead to the new head of `main`."""
        added, first = {it.snapshot_id: it for it in self._added}, None
        at = next(filter(None, map(_new_head, reversed(self._updates))), None)
        while at in added:
            first = added.pop(at)
            at = first.parent_snapshot_id
        return first

    def _writer(self) -> SnapshotWriter:
        self._writers.append(SnapshotWriter(self._base.metadata, self._base.io))
        return self._writers[-1]

    def _inverse(
        self, parent: Snapshot, number: int, compaction: Snapshot, before: Snapshot
    ) -> Snapshot:
        io, writer = self._base.io, self._writer()
        old, new = manifests_of(before, io), manifests_of(compaction, io)
        returning = _entries({*old} - {*new}, io)
        merged = _entries({*new} - {*old}, OwnFiles(self._base))
        removed = merged.keys() - returning.keys()
        manifests = [it for it in old if it.has_added_files() or it.has_existing_files()]
        for spec_id in {it.spec_id for it in removed}:
            if not can_write_spec(self._base.metadata, spec_id):
                raise _conflict()
            entries = [merged[it] for it in removed if it.spec_id == spec_id]
            manifests += writer.manifests(spec_id, entries, (), removed)
        facts = counts_of(returning.keys() - merged.keys(), removed)
        facts |= dict.fromkeys([_INVERSE_OF, _SOURCE], str(compaction.snapshot_id))
        return writer.snapshot(parent, number, manifests, Operation.REPLACE, facts)

    def _moved(self, snapshot: Snapshot, shift: int) -> Snapshot:
        """Shifts the sequence numbers of a snapshot and its new files to follow the inverses."""
        manifests = manifests_of(snapshot, self._base.io)
        added_ids = {it.snapshot_id for it in self._added}
        for manifest in (it for it in manifests if it.added_snapshot_id in added_ids):
            # Refuse several snapshots with deletes: a later snapshot's manifests may record the old
            # sequence numbers of an earlier one's files, which are not shifted.
            if manifest.content == ManifestContent.DELETES and len(self._added) > 1:
                raise _conflict()
            if manifest.min_sequence_number == manifest.sequence_number:
                manifest.min_sequence_number += shift
            manifest.sequence_number += shift
        number = (snapshot.sequence_number or 0) + shift
        moved = snapshot.model_copy(update={"sequence_number": number})
        if self._base.metadata.format_version == 1:  # Format 1 has no sequence numbers.
            return moved
        return self._writer().with_manifests(moved, manifests)


def pause_s(metadata: TableMetadata) -> float:
    """Returns how many more seconds compaction must pause because earlier ones were undone."""
    inverses: dict[str, Snapshot] = {}

    def has_not_lasted(snapshot: Snapshot) -> bool:
        return not _is_compaction(snapshot) or str(snapshot.snapshot_id) in inverses

    for snapshot in takewhile(has_not_lasted, main_branch(metadata)):
        if snapshot.summary is not None and (undone := snapshot.summary[_INVERSE_OF]):
            inverses[undone] = snapshot
    if not inverses:
        return 0
    whole_s: int = _PAUSE_S * _PAUSE_FACTOR ** min(len(inverses), _PAUSE_STEPS_MAX)
    return max(0, max(it.timestamp_ms for it in inverses.values()) / 1000 + whole_s - time.time())


def _is_compaction(snapshot: Snapshot) -> bool:
    summary = snapshot.summary if operation_of(snapshot) == Operation.REPLACE else None
    return summary is not None and summary[IN_BACKGROUND] == "true"


def _expected_head(requirement: u.TableRequirement) -> int | None:
    if isinstance(requirement, u.AssertRefSnapshotId) and requirement.ref == MAIN_BRANCH:
        return requirement.snapshot_id
    return None


def _new_head(update: u.TableUpdate) -> int | None:
    if isinstance(update, u.SetSnapshotRefUpdate) and update.ref_name == MAIN_BRANCH:
        return update.snapshot_id
    return None


def _entries(manifests: Iterable[ManifestFile], io: VolumeFileIO) -> dict[DataFile, ManifestEntry]:
    return {entry.data_file: entry for it in manifests for entry in entries_of(it, io)}


def _conflict() -> CommitFailedException:
    return CommitFailedException("Requirement failed: branch main has changed by a compaction")
