"""Applies a topic's changes to a table that has one row for each key.

The records of one partition are ordered by offset, and those of different partitions by timestamp.
A stored row precedes all new records of its partition. Replaced rows are mostly marked in position
delete files, because each snapshot would otherwise keep its own copy of the table.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from pyiceberg.expressions import AlwaysTrue
from pyiceberg.io.pyarrow import ArrowScan
from pyiceberg.manifest import DataFile
from pyiceberg.table import FileScanTask
from pyiceberg.table.metadata import TableMetadata

from holdfast.errors import FailedPrecondition
from holdfast_gateways.tables.corrections import deleted_positions, read_batches
from holdfast_gateways.tables.own_files import OwnFiles
from holdfast_gateways.tables.position_deletes import target_of, write_deletes
from holdfast_gateways.tables.table_state import TableState
from holdfast_gateways.tables.topics import marks
from holdfast_gateways.tables.topics.changes import UNAVAILABLE, UNAVAILABLE_TEXTS
from holdfast_gateways.tables.topics.files import PassFiles, live_files
from holdfast_kvstore.runtime.grouping import grouped
from holdfast_kvstore.streams.limits import PARTITIONS_MAX

_SMALL_BYTES = 128 << 10
_DELETED_SHARE_MAX = 0.5
_COPIED_FILES_MAX, _COPIED_BYTES_MAX = 64, 64 << 20
"""The most that one pass rewrites. Further files get delete files, and are left to compaction."""
_BUFFER_BYTES = 32 << 20
_TEXTS = (pa.string(), pa.large_string(), pa.binary(), pa.large_binary())
_KEY_COLUMNS = [marks.TOPIC, marks.KEY, marks.PARTITION, marks.TIMESTAMP, marks.ERROR]


def upserted(
    metadata: TableMetadata, io: PassFiles, rows: pa.Table, actions: pa.Array
) -> tuple[list[DataFile], set[DataFile]]:
    """Writes the files for records of one topic, and returns the files to add and to remove.

    The result is valid only for the current snapshot of `metadata`.
    """
    if metadata.format_version == 1:
        raise FailedPrecondition("upserts need a table of format version 2: upgrade the table")
    return _Upsert(metadata, io, rows, np.array(actions)).write()


def columns_with_markers(rows: pa.Table) -> list[str]:
    """Returns the columns in which some rows keep the previous value of their key."""
    names = (it for it in rows.column_names if not it.startswith(marks.PREFIX))
    return [it for it in names if _is_unchanged(rows[it]).any()]


class _Upsert:
    def __init__(
        self, metadata: TableMetadata, io: PassFiles, rows: pa.Table, actions: np.ndarray
    ) -> None:
        self._metadata, self._io, self._rows, self._actions = metadata, io, rows, actions
        self._state = TableState(metadata, "", io)
        self._own = OwnFiles(self._state)
        self._keys = pc.unique(rows[marks.KEY].filter(np.isin(actions, (marks.PUT, marks.DELETE))))
        partitions, times = _places(rows)
        truncations = np.flatnonzero(actions == marks.TRUNCATE)
        self._truncations = {partitions[at]: (at, times[at]) for at in truncations}
        """The index and the time of the last truncation in each partition."""
        self._carried = columns_with_markers(rows)

    def write(self) -> tuple[list[DataFile], set[DataFile]]:
        metadata, tasks = self._metadata, live_files(self._state)
        found = [self._find(it) for it in tasks]
        new_rows, is_current = self._merge([table for _, tables in found for table in tables])
        added: list[DataFile] = []
        removed: set[DataFile] = set()
        copies: list[Iterator[pa.Table]] = []
        start = copied_bytes = 0
        for task, (positions, _) in zip(tasks, found, strict=True):
            file, replaced = task.file, positions[~is_current[start : start + len(positions)]]
            start += len(positions)
            if (is_dead := self._dead_rows(task, replaced)) is None:
                continue
            is_worth = file.file_size_in_bytes < _SMALL_BYTES or is_dead.mean() > _DELETED_SHARE_MAX
            total_bytes = copied_bytes + file.file_size_in_bytes
            has_room = len(copies) < _COPIED_FILES_MAX and total_bytes <= _COPIED_BYTES_MAX
            may_copy = file.spec_id == metadata.default_spec_id and self._own.owns(file.file_path)
            if is_dead.all():
                removed.add(file)
            elif is_worth and has_room and may_copy:
                removed.add(file)
                copies.append(self._read(file, self._rows.column_names, ~is_dead))
                copied_bytes = total_bytes
            else:
                removed.update(filter(target_of, task.delete_files))
                added.append(write_deletes(metadata, self._io, file, np.flatnonzero(is_dead)))
        for held in grouped(filter(len, chain(*copies, [new_rows])), _BUFFER_BYTES, _size):
            added += self._io.write(metadata, pa.concat_tables(held))
        return added, removed

    def _read(
        self, file: DataFile, names: list[str], is_wanted: np.ndarray | None = None
    ) -> Iterator[pa.Table]:
        """Yields columns of a file, also of its deleted rows. Only keys come from foreign files."""
        io, start = self._io if names == _KEY_COLUMNS else self._own, 0
        scan = ArrowScan(self._metadata, io, self._metadata.schema().select(*names), AlwaysTrue())
        for held in grouped(read_batches(scan, file, []), _BUFFER_BYTES, _size):
            table = pa.Table.from_batches(held).select(names).cast(self._rows.select(names).schema)
            yield table if is_wanted is None else table.filter(is_wanted[start:][: len(table)])
            start += len(table)

    def _is_deleted(self, task: FileScanTask) -> np.ndarray:
        is_deleted = np.zeros(task.file.record_count, bool)
        for positions in deleted_positions(self._io, task):
            is_deleted[positions.to_numpy()] = True
        return is_deleted

    def _is_of_topic(self, table: pa.Table) -> np.ndarray:
        return np.array(pc.is_in(table[marks.TOPIC], pa.array(self._rows[marks.TOPIC][:1])))

    def _find(self, task: FileScanTask) -> tuple[np.ndarray, list[pa.Table]]:
        """Returns the positions and the needed columns of a file's rows with the records' keys."""
        masks, tables = [np.zeros(0, bool)], []
        for table in self._read(task.file, _KEY_COLUMNS):
            is_unapplied = pc.starts_with(table[marks.ERROR], marks.UNAPPLIED).fill_null(False)
            has_key = pc.and_not(pc.is_in(table[marks.KEY], self._keys), is_unapplied)
            masks.append(self._is_of_topic(table) & np.array(has_key))
            tables.append(table.filter(masks[-1]))
        if not (is_found := np.concatenate(masks)).any():
            return np.zeros(0, int), []
        is_live = is_found & ~self._is_deleted(task)
        if self._carried and is_live.any() and self._own.owns(task.file.file_path):
            tables = list(self._read(task.file, _KEY_COLUMNS + self._carried, is_live))
            return np.flatnonzero(is_live), tables
        return np.flatnonzero(is_live), [pa.concat_tables(tables).filter(is_live[is_found])]

    def _is_truncated(self, table: pa.Table, indices: np.ndarray | int) -> np.ndarray:
        """`indices` are those of the rows among the records. A stored row has a negative one."""
        (partitions, times), is_truncated = _places(table), np.zeros(len(table), bool)
        for partition, (at, time) in self._truncations.items():
            is_truncated |= np.where(partitions == partition, indices < at, times < time)
        return is_truncated

    def _dead_rows(self, task: FileScanTask, replaced: np.ndarray) -> np.ndarray | None:
        """Returns which rows of a file are gone after the pass, or None if it loses none."""
        if not (len(replaced) or self._truncations):
            return None
        is_dead = (is_deleted := self._is_deleted(task)).copy()
        is_dead[replaced] = True
        if self._truncations:
            tables = self._read(task.file, _KEY_COLUMNS)
            masks = [self._is_of_topic(it) & self._is_truncated(it, -1) for it in tables]
            is_dead |= np.concatenate([is_dead[:0], *masks])
        return is_dead if (is_dead != is_deleted).any() else None

    def _merge(self, stored: list[pa.Table]) -> tuple[pa.Table, np.ndarray]:
        """Returns the rows to add, and whether each of the stored rows stays."""
        needed = self._rows.select(_KEY_COLUMNS + self._carried)
        both, count = (
            pa.concat_tables([*stored, needed], promote_options="default"),
            sum(map(len, stored)),
        )
        actions = np.concatenate([np.full(count, marks.PUT), self._actions])
        is_left = ~self._is_truncated(both, np.arange(len(both)) - count)
        is_put = (actions == marks.PUT) & is_left
        keyed = np.flatnonzero(np.isin(actions, (marks.PUT, marks.DELETE)))
        order, is_first = _by_key(both.select(_KEY_COLUMNS), keyed, self._keys)
        is_last = np.roll(is_first, -1)
        is_current = (actions == marks.KEEP) & is_left
        is_current[order[is_last]] = is_put[order[is_last]]
        new_rows = self._rows.filter(is_current[count:])
        for name in self._carried:
            is_source = is_first | ~(is_put & _is_unchanged(both[name]))[order]
            previous = order[np.maximum.accumulate(np.arange(len(order)) * is_source)]
            sources = np.arange(len(both))
            # Without a previous value, Debezium's marker stays, because NULL would be wrong.
            sources[order] = np.where(is_put[previous], previous, order)
            values = both[name].take(sources[count:][is_current[count:]])
            at = new_rows.column_names.index(name)
            new_rows = new_rows.set_column(at, new_rows.field(at), values)
        return new_rows, is_current[:count]


def _by_key(table: pa.Table, indices: np.ndarray, keys: pa.Array) -> tuple[np.ndarray, np.ndarray]:
    """Returns these rows' indices by key and age, and whether each is the first of its key.

    A key's rows in one partition stay together, and rank by the time of the last of them.
    """
    indices = indices[::-1]
    numbers = pc.index_in(table[marks.KEY].take(indices), keys).to_numpy().astype(np.int64)
    partitions, times = (it[indices] for it in _places(table))
    runs = numbers * PARTITIONS_MAX + partitions
    _, lasts, run_of = np.unique(runs, return_index=True, return_inverse=True)
    order = np.lexsort((indices, partitions, times[lasts][run_of], numbers))
    return indices[order], np.diff(numbers[order], prepend=-1) != 0


def _places(table: pa.Table) -> tuple[np.ndarray, np.ndarray]:
    """Returns the partitions and the times of rows. A missing one counts as the lowest."""
    partitions, times = (table[it].cast(pa.int64()) for it in (marks.PARTITION, marks.TIMESTAMP))
    return partitions.fill_null(0).to_numpy(), times.fill_null(-1).to_numpy()


def _is_unchanged(values: pa.ChunkedArray) -> np.ndarray:
    """Returns which values are Debezium's marker."""
    if values.type in _TEXTS:
        return np.array(pc.is_in(values, pa.array(UNAVAILABLE_TEXTS).cast(values.type)))
    found = np.zeros(len(values), bool)
    if pa.types.is_map(values.type) or pa.types.is_large_list(values.type):
        lengths = pc.list_value_length(values.cast(pa.large_list(values.type.field(0))))
        at = np.flatnonzero(np.isin(lengths, [len(it) for it in UNAVAILABLE if type(it) is list]))
        found[at] = [it in UNAVAILABLE for it in values.take(at).to_pylist()]
    return found


def _size(rows: pa.Table | pa.RecordBatch) -> int:
    return int(rows.nbytes)
