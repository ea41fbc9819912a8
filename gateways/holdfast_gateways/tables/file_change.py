"""The snapshot that adds data files and delete files to a table, and removes others."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Sequence

from pyiceberg.manifest import DataFile, ManifestEntry, ManifestFile
from pyiceberg.table import TableProperties
from pyiceberg.table.metadata import TableMetadata
from pyiceberg.table.snapshots import Operation, Snapshot, SnapshotSummaryCollector

from holdfast_gateways.tables import properties
from holdfast_gateways.tables.file_io import VolumeFileIO
from holdfast_gateways.tables.own_files import entries_of
from holdfast_gateways.tables.position_deletes import target_of
from holdfast_gateways.tables.snapshots import (
    MANIFEST_ENTRIES,
    SnapshotWriter,
    can_write_spec,
    is_data,
)

_MERGED_MANIFESTS_MIN = 100
_BLIND = "holdfast.blind-append"


def is_blind(snapshot: Snapshot) -> bool:
    """Returns whether a snapshot is marked as a blind append, which read nothing of the table."""
    return snapshot.summary is not None and snapshot.summary[_BLIND] == "true"


class FileChange:
    """Adds and removes given files in one snapshot. A data file's own delete files go with it.

    pyiceberg selects the files to remove by a filter, and needs two steps.
    """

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
        """Those of the files to remove that the table has."""
        self._dropped: set[DataFile] = set()
        manifests = self._parent.manifests(io) if self._parent else []
        manifests = [it for it in manifests if it.has_added_files() or it.has_existing_files()]
        merged, wanted = self._to_merge(manifests), set(removed or ())
        paths = {it.file_path for it in wanted}
        for manifest in manifests:
            is_writable = can_write_spec(metadata, manifest.partition_spec_id)
            is_read = removed is None or wanted or manifest in merged
            entries = entries_of(manifest, io) if is_read else []
            gone = [it.data_file for it in entries if removed is None or it.data_file in wanted]
            self.gone.update(gone)
            if is_writable:
                gone += [it.data_file for it in entries if target_of(it.data_file) in paths]
            self._dropped.update(gone)
            if not gone and manifest not in merged:
                self._kept.append(manifest)
            elif len(gone) < len(entries) or is_writable:
                self._rewritten[manifest.partition_spec_id] += entries

    def _to_merge(self, manifests: list[ManifestFile]) -> set[ManifestFile]:
        """Returns the small manifests to merge now, in case maintenance is behind or turned off."""
        small = {
            it
            for it in manifests
            if it.partition_spec_id == self._metadata.default_spec_id
            and (it.added_files_count or 0) + (it.existing_files_count or 0) < MANIFEST_ENTRIES / 2
        }
        least = properties.number(self._metadata, properties.MERGE_COUNT, _MERGED_MANIFESTS_MIN)
        is_enabled = properties.flag(self._metadata, properties.MERGE_ENABLED, True)
        return small if is_enabled and len(small) >= least else set()

    def write(self, is_append: bool, is_blind: bool) -> Snapshot:
        metadata, manifests = self._metadata, []
        spec_of = {
            it: metadata.default_spec_id if is_data(it) else it.spec_id for it in self._added
        }
        for spec_id in sorted({*spec_of.values(), *self._rewritten}):
            added = [it for it in self._added if spec_of[it] == spec_id]
            manifests += self.writer.manifests(
                spec_id, self._rewritten[spec_id], added, self._dropped
            )
        limit = metadata.properties.get(TableProperties.WRITE_PARTITION_SUMMARY_LIMIT, 0)
        counts = SnapshotSummaryCollector(int(limit))
        schema, specs = metadata.schema(), metadata.specs()
        for file in self._added:
            counts.add_file(file, schema, specs[spec_of[file]])
        for file in self._dropped:
            counts.remove_file(file, schema, specs[file.spec_id])
        operation = Operation.OVERWRITE if any(map(is_data, self._added)) else Operation.DELETE
        return self.writer.snapshot(
            self._parent,
            metadata.next_sequence_number(),
            manifests + self._kept,
            Operation.APPEND if is_append and all(map(is_data, self._added)) else operation,
            counts.build() | ({_BLIND: "true"} if is_blind else {}),
        )
