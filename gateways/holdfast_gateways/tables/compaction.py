"""Merges small data files and small manifests, in one snapshot of the kind `replace`."""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from itertools import chain

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
from pyiceberg import manifest as m
from pyiceberg.exceptions import CommitStateUnknownException
from pyiceberg.expressions import AlwaysTrue
from pyiceberg.io.pyarrow import ArrowScan, schema_to_pyarrow
from pyiceberg.table import update as u
from pyiceberg.table.metadata import TableMetadata
from pyiceberg.table.snapshots import Operation
from pyiceberg.typedef import Identifier

from holdfast.errors import ConditionFailed, FailedPrecondition
from holdfast_gateways.tables import properties
from holdfast_gateways.tables.corrections import read_batches
from holdfast_gateways.tables.data_files import write_data_files
from holdfast_gateways.tables.history import main_branch
from holdfast_gateways.tables.namespaces import ATTEMPTS_MAX
from holdfast_gateways.tables.own_files import OwnFiles, entries_of, manifests_of
from holdfast_gateways.tables.position_deletes import target_of
from holdfast_gateways.tables.snapshots import (
    MANIFEST_ENTRIES,
    SnapshotWriter,
    can_write_spec,
    counts_of,
    delete_files,
    on_main,
)
from holdfast_gateways.tables.table_state import TableState
from holdfast_gateways.tables.warehouse import Warehouse, without_code
from holdfast_gateways.tables.yielding import IN_BACKGROUND
from holdfast_kvstore.runtime.grouping import grouped

_FILES_MIN = 8
"""The fewest small files in a partition, or small manifests, that background compaction merges."""
_DELETED_SHARE_MAX = 0.3
_GROUP_FILES_MAX = 2000
_TINY_BYTES = 1 << 20
_PACKED = re.compile(r"/packed-([0-9]+)/")
"""Matches the folder of files whose rows filled a write buffer of the given size. However small
such files are after compression, rewriting them would gain nothing."""


@dataclass(slots=True)
class _Changes:
    replaced: set[m.ManifestFile] = field(default_factory=set)
    written: list[m.ManifestFile] = field(default_factory=list)
    dropped_deletes: list[m.DataFile] = field(default_factory=list)


class Compaction:
    """One compaction of a table's main branch.

    Args:
        state: The version of the table to start from.
        memory_bytes: The memory that the process may use.
        fully: Whether to merge all that can be merged, and not only what is worth the work.
    """

    def __init__(self, state: TableState, memory_bytes: int, fully: bool) -> None:
        self._state, self._metadata, self._io = state, state.metadata, OwnFiles(state)
        self._fully, self._files_min = fully, 2 if fully else _FILES_MIN
        target_bytes = properties.number(state.metadata, properties.TARGET_FILE_BYTES, 512 << 20)
        # Writing a partition's rows takes about six times their size.
        self._buffer_bytes = int(min(target_bytes, memory_bytes // 16))
        self._small_bytes = min(target_bytes / 2, self._buffer_bytes / 8)
        self._writer = SnapshotWriter(state.metadata, self._io)
        self._entries: dict[m.ManifestFile, list[m.ManifestEntry]] = {}
        self._manifests = self._current_manifests(state)
        self._deletes = self._live(self._manifests, m.ManifestContent.DELETES)
        self._deleted: dict[str, Counter[m.DataFile]] = defaultdict(Counter)
        """For each data file, how many of its positions each delete file names."""
        self.removed: set[m.DataFile] = set()
        self.added: list[m.DataFile] = []
        self.manifests_replaced = 0
        self.can_rewrite = all(
            (it.data_file.content, it.data_file.file_format)
            == (m.DataFileContent.POSITION_DELETES, m.FileFormat.PARQUET)
            for it in self._deletes
        )
        """False if the table has deletes that cannot be applied, such as equality deletes."""

    def groups(self) -> Iterator[list[m.DataFile]]:
        """Yields groups of files to merge. All the files of a group are in the same partition."""
        if not self.can_rewrite:
            return
        self._index_deletes()
        partitions: dict[str, list[m.DataFile]] = defaultdict(list)
        entries = self._live(filter(self._is_rewritable, self._manifests), m.ManifestContent.DATA)
        listed = Counter(it.data_file.file_path for it in entries)
        entries = [it for it in entries if listed[it.data_file.file_path] == 1]
        for entry in sorted(entries, key=lambda it: it.sequence_number or 0):
            file = entry.data_file
            if file.file_format == m.FileFormat.PARQUET and self._io.owns(file.file_path):
                partitions[f"{file.spec_id} {file.partition!r}"].append(file)
        for files in partitions.values():
            group: list[m.DataFile] = []
            group_bytes = 0
            for file in self._worthwhile(files):
                group.append(file)
                group_bytes += file.file_size_in_bytes
                if group_bytes >= self._buffer_bytes or len(group) == _GROUP_FILES_MAX:
                    yield group
                    group, group_bytes = [], 0
            if len(group) > 1 or any(it.file_path in self._deleted for it in group):
                yield group

    def rewrite(self, group: list[m.DataFile]) -> None:
        """Writes the live rows of a group to new files. If it raises, the group is left out."""
        written: list[m.DataFile] = []
        expected = [file.record_count for file in group]
        try:
            for rows, is_full in self._buffers(self._batches(group, expected)):
                metadata = self._writing(group[0].spec_id, is_full)
                written += write_data_files(metadata, self._io, rows)
            if (count := sum(file.record_count for file in written)) != sum(expected):
                raise FailedPrecondition(
                    f"merging {group[0].file_path} with others gave {count} rows, but the "
                    f"manifests promise {sum(expected)}"
                )
        except Exception:
            delete_files(self._io, (file.file_path for file in written))
            raise
        for file in written:
            file.spec_id = group[0].spec_id
        self.removed.update(group)
        self.added += written

    def commit(self, warehouse: Warehouse, name: Identifier) -> None:
        """Commits on top of other writers' commits. Raises ConditionFailed if they conflict."""
        try:
            self.manifests_replaced = self._commit(warehouse, name)
        except CommitStateUnknownException:
            raise
        except Exception:
            self._writer.discard()
            delete_files(self._io, (file.file_path for file in self.added))
            raise

    # ------------------------------------------------------------------------ data files

    def _index_deletes(self) -> None:
        """Reads each delete file to find the data files that it names. The paths in its statistics
        cannot be used, because they may be truncated."""
        data = self._live(self._manifests, m.ManifestContent.DATA) if self._deletes else []
        numbers = {it.data_file.file_path: it.sequence_number or 0 for it in data}
        for entry in self._deletes:
            for batch in self._read_deletes(entry.data_file, ["file_path"]):
                for each in pc.value_counts(batch["file_path"]).to_pylist():
                    if numbers.get(each["values"], float("inf")) <= (entry.sequence_number or 0):
                        self._deleted[each["values"]][entry.data_file] += each["counts"]

    def _read_deletes(self, file: m.DataFile, columns: list[str]) -> Iterator[pa.RecordBatch]:
        with self._state.io.new_input(file.file_path).open() as stream:
            yield from pq.ParquetFile(stream).iter_batches(columns=columns)

    def _worthwhile(self, files: list[m.DataFile]) -> list[m.DataFile]:
        share = 0 if self._fully else _DELETED_SHARE_MAX
        holed = {
            it
            for it in files
            if self._deleted.get(it.file_path, Counter()).total() > share * it.record_count
        }
        small = sorted(filter(self._is_small, files), key=lambda it: it.file_size_in_bytes)
        total = sum(it.file_size_in_bytes for it in small)
        # Leave a file out until the other small files together are at least as large. Each rewrite
        # then doubles a file's size, so a row is rewritten only a few times.
        while (
            small and not self._fully and small[-1].file_size_in_bytes > max(total / 2, _TINY_BYTES)
        ):
            total -= small.pop().file_size_in_bytes
        chosen = holed.union(small if len(small) >= self._files_min else ())
        return [it for it in files if it in chosen]

    def _is_small(self, file: m.DataFile) -> bool:
        packed = _PACKED.search(file.file_path)
        is_full = packed is not None and int(packed[1]) * 2 >= self._buffer_bytes
        return file.file_size_in_bytes < self._small_bytes and not is_full

    def _batches(self, group: list[m.DataFile], expected: list[int]) -> Iterator[pa.RecordBatch]:
        """Yields the live rows, and subtracts the deleted ones from `expected`."""
        scan = ArrowScan(self._metadata, self._io, self._metadata.schema(), AlwaysTrue())
        for at, file in enumerate(group):
            chunks = [
                batch.filter(pc.field("file_path") == file.file_path)["pos"]
                for deletes in self._deleted.get(file.file_path, ())
                for batch in self._read_deletes(deletes, ["file_path", "pos"])
            ]
            positions = pc.unique(pa.chunked_array(chunks, pa.int64()))
            expected[at] -= len(positions)
            yield from read_batches(scan, file, [pa.chunked_array([positions])] if chunks else [])

    def _buffers(self, batches: Iterable[pa.RecordBatch]) -> Iterator[tuple[pa.Table, bool]]:
        """Yields the rows of one file at a time, and whether they fill the buffer."""
        schema = schema_to_pyarrow(self._metadata.schema(), include_field_ids=False)
        converted = (batch.cast(schema) for batch in batches)
        for held in grouped(converted, self._buffer_bytes, lambda it: it.nbytes):
            yield pa.Table.from_batches(held), sum(it.nbytes for it in held) >= self._buffer_bytes

    def _writing(self, spec_id: int, is_full: bool) -> TableMetadata:
        """Returns metadata that makes pyiceberg write a buffer as one file, under `spec_id`."""
        folder = self._io.location_of(properties.folder_of(self._metadata, self._io, "data"))
        settings = without_code(self._metadata).properties | {
            "write.data.path": f"{folder}/packed-{self._buffer_bytes}" if is_full else folder,
            "write.format.default": "parquet",
            properties.TARGET_FILE_BYTES: str(1 << 40),
        }
        return self._metadata.model_copy(
            update={"default_spec_id": spec_id, "properties": settings}
        )

    # ------------------------------------------------------------------------ manifests

    def _current_manifests(self, state: TableState) -> list[m.ManifestFile]:
        snapshot = state.metadata.current_snapshot()
        return manifests_of(snapshot, state.io) if snapshot else []

    def _live(
        self, manifests: Iterable[m.ManifestFile], content: m.ManifestContent
    ) -> list[m.ManifestEntry]:
        chosen = [it for it in manifests if it.content == content]
        for manifest in chosen:
            if manifest not in self._entries:
                io = self._io if self._io.owns(manifest.manifest_path) else self._state.io
                self._entries[manifest] = entries_of(manifest, io)
        return [entry for manifest in chosen for entry in self._entries[manifest]]

    def _is_rewritable(self, manifest: m.ManifestFile) -> bool:
        is_own = self._io.owns(manifest.manifest_path)
        return is_own and can_write_spec(self._metadata, manifest.partition_spec_id)

    def _changes(self, manifests: list[m.ManifestFile]) -> _Changes:
        """Writes the new manifests. Raises ConditionFailed if a rewritten file has gone."""
        changes = _Changes()
        by_spec: dict[int, list[m.ManifestFile]] = defaultdict(list)
        for manifest in filter(self._is_rewritable, manifests):
            if manifest.content == m.ManifestContent.DATA:
                by_spec[manifest.partition_spec_id].append(manifest)
        found = []
        for spec_id, all_of_spec in by_spec.items():
            files = {it: [e.data_file for e in self._live([it], it.content)] for it in all_of_spec}
            touched = {it for it in files if not self.removed.isdisjoint(files[it])}
            small = {it for it in files if len(files[it]) < MANIFEST_ENTRIES // 2}
            if touched or len(small) >= self._files_min:
                merged = [it for it in all_of_spec if it in touched or it in small]
                changes.replaced.update(merged)
                entries = self._live(merged, m.ManifestContent.DATA)
                found += [it.data_file for it in entries if it.data_file in self.removed]
                added = [it for it in self.added if it.spec_id == spec_id]
                changes.written += self._writer.manifests(spec_id, entries, added, self.removed)
        if len(found) != len(self.removed) or set(found) != self.removed:
            raise ConditionFailed("another writer has changed files that were being merged")
        gone = {file.file_path for file in self.removed}
        needed = set(chain.from_iterable(self._deleted[it] for it in self._deleted.keys() - gone))
        obsolete = {it.data_file for it in self._deletes} - needed
        for manifest in manifests if self.can_rewrite and self.removed else ():
            entries = self._live([manifest], m.ManifestContent.DELETES)
            dropped = [it.data_file for it in entries if it.data_file in obsolete]
            spec_id, is_mixed = manifest.partition_spec_id, len(dropped) < len(entries)
            if is_mixed and dropped and self._is_rewritable(manifest):
                changes.written += self._writer.manifests(spec_id, entries, (), obsolete)
            elif is_mixed or manifest.content == m.ManifestContent.DATA:
                continue
            changes.replaced.add(manifest)
            changes.dropped_deletes += dropped
        return changes

    # ------------------------------------------------------------------------ the commit

    def _commit(self, warehouse: Warehouse, name: Identifier) -> int:
        """Commits the compaction, and returns the number of manifests that it has replaced."""
        changes = self._changes(self._manifests)
        if not changes.replaced:
            return 0
        for _ in range(ATTEMPTS_MAX):
            state = warehouse.state_of(name)
            manifests = self._current_manifests(state)
            self._check_compatible(state, manifests)
            if not changes.replaced.issubset(manifests):
                self._writer.discard()
                changes = self._changes(manifests)
                if not changes.replaced:
                    return 0
            kept = [it for it in manifests if it not in changes.replaced]
            if warehouse.commit_on(name, state, self._updates(state.metadata, changes, kept)):
                return len(changes.replaced)
            self._writer.discard(-1)
        raise ConditionFailed("too many other writers are committing to the table")

    def _check_compatible(self, state: TableState, manifests: list[m.ManifestFile]) -> None:
        def layout(it: TableMetadata) -> object:
            enabled = it.properties.get(properties.MAINTENANCE_ENABLED)
            return it.table_uuid, it.location, it.format_version, it.current_schema_id, enabled

        if layout(state.metadata) != layout(self._metadata):
            raise ConditionFailed("another writer has changed the table's definition")
        # An expired starting snapshot is no conflict. `_changes` checks that its files still exist.
        start = self._metadata.current_snapshot_id
        is_ancestor = any(it.snapshot_id == start for it in main_branch(state.metadata))
        if not is_ancestor and any(it.snapshot_id == start for it in state.metadata.snapshots):
            raise ConditionFailed("another writer has rolled the table back, or replaced it")
        # The rewritten files' deletes must be unchanged. A new one would not apply to the merged
        # files. If one was removed, the merged files would lack the rows that it no longer deletes.
        now = self._live(manifests, m.ManifestContent.DELETES)
        changed = {it.data_file for it in now} ^ {it.data_file for it in self._deletes}
        paths = {None, *(it.file_path for it in self.removed)}  # None stands for any file.
        if self.removed and not paths.isdisjoint(map(target_of, changed)):
            raise ConditionFailed("another writer has deleted rows")

    def _updates(
        self, base: TableMetadata, changes: _Changes, kept: list[m.ManifestFile]
    ) -> list[u.TableUpdate]:
        facts = counts_of(self.added, [*self.removed, *changes.dropped_deletes])
        facts |= {} if self._fully else {IN_BACKGROUND: "true"}
        parent, number = base.current_snapshot(), base.next_sequence_number()
        manifests = [*changes.written, *kept]
        return on_main(self._writer.snapshot(parent, number, manifests, Operation.REPLACE, facts))
