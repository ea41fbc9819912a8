"""Parses the error rows of a table again, from the bytes that they have kept.

A change that an upserted table has not applied cannot be applied out of order. Its row is removed
and the offsets go back to it, so that the following passes apply it and all later records again.
"""

from __future__ import annotations

import time
from collections.abc import Iterator

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from pyiceberg.manifest import DataFile
from pyiceberg.table import FileScanTask
from pyiceberg.table import update as u
from pyiceberg.table.snapshots import Operation

from holdfast import TopicInfo
from holdfast_gateways.tables.data_files import write_data_files
from holdfast_gateways.tables.table_state import TableState
from holdfast_gateways.tables.topics import marks
from holdfast_gateways.tables.topics.columns import RECORD_SCHEMA
from holdfast_gateways.tables.topics.commits import WORK_S, Target, UnfinishedError, with_layout
from holdfast_gateways.tables.topics.conversion import Conversion
from holdfast_gateways.tables.topics.decoding import decoded
from holdfast_gateways.tables.topics.error_rows import files_with_values
from holdfast_gateways.tables.topics.files import BUFFER_BYTES, PassFiles, in_folder, live_rows
from holdfast_gateways.tables.topics.layout import Layout
from holdfast_gateways.tables.topics.offsets import StoredOffsets
from holdfast_gateways.tables.topics.registry import Registry
from holdfast_gateways.tables.topics.retyping import retype
from holdfast_gateways.tables.topics.rows import UNWRITABLE, rows_of
from holdfast_kvstore.runtime.grouping import grouped

_FINAL = f"^(the value is a record batch|{UNWRITABLE}|{marks.UNAPPLIED})"
"""The errors that parsing the kept bytes cannot correct."""


class Reparse:
    """One pass of a request to parse error rows again.

    The request's files go to a folder of their own, which tells a later pass that they are done.
    """

    def __init__(
        self, target: Target, state: TableState, topic: TopicInfo, registry: Registry | None
    ) -> None:
        self._target, self._state, self._topic = target, state, topic
        self._registry, self._is_upserted = registry, topic.table_mode == "upsert"
        self._progress = StoredOffsets(state.metadata, topic)
        self._offsets = [*self._progress.offsets]
        self._stored = self._layout = Layout.of(state.metadata)

    def run(self, request_ms: int) -> TableState:
        """Returns the version in which all is done, or raises UnfinishedError."""
        # Framed values of 0.4.0 have no error, so only their kept bytes show them.
        column = marks.VALUE if self._registry and not self._is_upserted else marks.ERROR
        state, folder, end_s = self._state, f"reparsed-{request_ms}", time.monotonic() + WORK_S
        tasks = [it for it, _ in files_with_values(state, column)]
        if not (tasks := [it for it in tasks if f"/{folder}/" not in it.file.file_path]):
            return state
        added: list[DataFile] = []
        removed, committed = [], None
        with PassFiles(state.io) as io:
            for task in tasks:
                for rows in self._rewritten(task):
                    metadata = in_folder(with_layout(state, self._layout), io, folder)
                    added += write_data_files(metadata, io, rows)
                removed.append(task.file)
                if time.monotonic() > end_s or self._stored.replaced_in(self._layout):
                    break
            if self._stored.replaced_in(self._layout):
                retype(self._target, self._stored, self._layout)
            else:
                moved = self._progress.moved_to(self._offsets) if self._is_upserted else {}
                change = (added, removed), Operation.OVERWRITE, self._layout
                updates = [u.SetPropertiesUpdate(updates=moved)]
                committed = self._target.commit(state, io, *change, updates, moved)
        if committed is None or len(removed) < len(tasks):
            raise UnfinishedError(f"it parses the error rows of {len(tasks)} files again")
        return committed

    def _rewritten(self, task: FileScanTask) -> Iterator[pa.Table]:
        """Yields a file's new rows, and stops early if they need wider types."""
        batches = live_rows(self._state, task, self._stored.columns)
        for held in grouped(batches, BUFFER_BYTES, lambda it: it.nbytes):
            old = self._without_unapplied(pa.concat_batches(held))
            positions = self._positions(old)
            new = self._settled_rows(_as_records(old.take(positions)))
            if self._stored.replaced_in(layout := self._layout):
                return
            old = Conversion(self._stored.columns, layout.columns, layout.json_text).of(old)
            if old:
                yield _merged(pa.table(old), positions, new)

    def _without_unapplied(self, rows: pa.RecordBatch) -> pa.RecordBatch:
        """Removes the unapplied changes that the topic still has, and moves the offsets back."""
        is_own = pc.equal(rows[marks.TOPIC], self._topic.name)
        is_unapplied = pc.and_(is_own, pc.starts_with(rows[marks.ERROR], marks.UNAPPLIED))
        stays = np.ones(len(rows), bool)
        for at in pc.indices_nonzero(is_unapplied).to_pylist():
            partition, offset = (rows[it][at].as_py() for it in (marks.PARTITION, marks.OFFSET))
            if partition in range(self._topic.partitions) and offset is not None:
                kept = self._topic.ranges[partition]
                if kept.start_offset <= offset < kept.end_offset:
                    stays[at] = False
                    self._offsets[partition] = min(offset, self._offsets[partition])
        return rows.filter(stays)

    def _positions(self, rows: pa.RecordBatch) -> pa.Array:
        """Returns the numbers of the rows to parse."""
        errors, values = rows[marks.ERROR], rows[marks.VALUE]
        is_curable = pc.invert(pc.match_substring_regex(errors, _FINAL))
        # Release 0.4.0 kept framed values without an error.
        is_framed = pc.and_(pc.starts_with(values, "\0"), _misfits(rows).is_null())
        is_own = pc.and_(pc.equal(rows[marks.TOPIC], self._topic.name), values.is_valid())
        return pc.indices_nonzero(pc.and_(is_own, pc.coalesce(is_curable, is_framed)))

    def _settled_rows(self, records: pa.Table) -> pa.Table:
        """Returns the rows of all records, in one layout."""
        parts: list[pa.Table] = []
        start = 0
        while not parts or start < len(records):
            changes = decoded(records[start:], self._registry, self._is_upserted, False)
            layout, rows = rows_of(self._layout, changes, BUFFER_BYTES)
            if layout != self._layout and parts:
                parts, start = [], 0
            else:
                parts, start = [*parts, rows], start + len(rows)
            self._layout = layout
        return pa.concat_tables(parts)


def _misfits(rows: pa.Table | pa.RecordBatch) -> pa.ChunkedArray:
    """Returns the columns that each row lacks. Null means all of them."""
    has_column = marks.MISFITS in rows.column_names
    return pa.table(rows)[marks.MISFITS] if has_column else pa.chunked_array([pa.nulls(len(rows))])


def _as_records(rows: pa.RecordBatch) -> pa.Table:
    records = pa.table(rows).select([it.name for it in RECORD_SCHEMA.fields])
    field = records.field(marks.ERROR)
    return records.drop_columns(field.name).append_column(field, pa.nulls(len(rows), field.type))


def _merged(old: pa.Table, positions: pa.Array, new: pa.Table) -> pa.Table:
    """Gives old rows the values that they lack. A user may have changed the others."""
    at, before = positions.to_numpy(), old.take(positions)
    misfits, columns = _misfits(before).to_pylist(), []
    lacks_all = np.array([it is None for it in misfits], bool)
    # A value that was read before may be unreadable now, if its registry has changed.
    is_worse = np.array(pc.and_(new[marks.ERROR].is_valid(), _misfits(new).is_null())) & ~lacks_all
    for name in old.column_names:
        is_null = before[name].is_null().to_numpy()
        is_listed = np.array([name in (it or ()) for it in misfits], bool)
        # A list, struct or map with a misfit is not null, but incomplete.
        is_nested = pa.types.is_nested(old.field(name).type)
        is_new = (is_null & lacks_all) | (is_listed & (is_null | is_nested))
        is_new = (is_new | (name in (marks.ERROR, marks.MISFITS, marks.VALUE))) & ~is_worse
        taken = np.arange(len(old))
        taken[at[is_new]] = len(old) + np.flatnonzero(is_new)
        columns.append(pa.chunked_array([*old[name].chunks, *new[name].chunks]).take(taken))
    return pa.Table.from_arrays(columns, schema=old.schema)
