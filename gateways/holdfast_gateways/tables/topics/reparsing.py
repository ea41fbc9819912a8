"""Parses the error rows of a table again, from the bytes that they have kept."""

from __future__ import annotations

import time
from collections.abc import Iterator

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from pyiceberg.manifest import DataFile
from pyiceberg.table import FileScanTask
from pyiceberg.table.snapshots import Operation

from holdfast_gateways.tables.data_files import write_data_files
from holdfast_gateways.tables.table_state import TableState
from holdfast_gateways.tables.topics import marks
from holdfast_gateways.tables.topics.columns import OWN_COLUMNS, RECORD_SCHEMA
from holdfast_gateways.tables.topics.commits import WORK_S, Target, UnfinishedError, with_layout
from holdfast_gateways.tables.topics.conversion import Conversion
from holdfast_gateways.tables.topics.decoding import Decoded, decoded
from holdfast_gateways.tables.topics.error_rows import files_with_values
from holdfast_gateways.tables.topics.files import BUFFER_BYTES, PassFiles, in_folder, live_rows
from holdfast_gateways.tables.topics.layout import Layout
from holdfast_gateways.tables.topics.registry import Registry
from holdfast_gateways.tables.topics.retyping import retype
from holdfast_gateways.tables.topics.rows import UNWRITABLE, rows_of
from holdfast_kvstore.runtime.grouping import grouped

_FINAL = f"^(the value is a record batch|{UNWRITABLE})"
"""The errors that parsing cannot correct."""


class Reparse:
    """One pass of a request to parse error rows again.

    The request's files go to a folder of their own, which tells a later pass that they are done.
    """

    def __init__(
        self, target: Target, state: TableState, registry: Registry | None, is_upserted: bool
    ) -> None:
        self._target, self._state = target, state
        self._registry, self._is_upserted = registry, is_upserted
        self._stored = self._layout = Layout.of(state.metadata)

    def run(self, request_ms: int) -> TableState:
        """Returns the version in which all is done, or raises UnfinishedError."""
        column, folder = marks.VALUE if self._registry else marks.ERROR, f"reparsed-{request_ms}"
        state, end_s = self._state, time.monotonic() + WORK_S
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
                files = added, removed
                committed = self._target.commit(state, io, files, Operation.OVERWRITE, self._layout)
        if committed is None or len(removed) < len(tasks):
            raise UnfinishedError(f"it parses the error rows of {len(tasks)} files again")
        return committed

    def _rewritten(self, task: FileScanTask) -> Iterator[pa.Table]:
        """Yields a file's new rows, and stops early if they need wider types."""
        batches = live_rows(self._state, task, self._stored.columns)
        for held in grouped(batches, BUFFER_BYTES, lambda it: it.nbytes):
            old = pa.concat_batches(held)
            positions, changes = self._decoded(old)
            new = self._settled_rows(changes)
            if self._stored.replaced_in(self._layout):
                return
            old = Conversion(self._stored.columns, self._layout.columns, self._layout.json_text).of(
                old
            )
            if rows := _merged(pa.table(old), positions, new, changes.actions):
                yield rows

    def _decoded(self, rows: pa.RecordBatch) -> tuple[pa.Array, Decoded]:
        """Returns the numbers of the rows to parse, and their records."""
        errors, values = rows[marks.ERROR], rows[marks.VALUE]
        is_curable = pc.invert(pc.match_substring_regex(errors, _FINAL))
        # Release 0.4.0 kept framed values without an error.
        is_framed = pc.and_(pc.starts_with(values, "\0"), _misfits(rows).is_null())
        is_own = pc.and_(pc.equal(rows[marks.TOPIC], self._target.topic), values.is_valid())
        is_wanted = pc.and_(is_own, pc.coalesce(is_curable, is_framed))
        if self._is_upserted:
            # A key that could not be read when it came may have missed later records and deletes.
            keys = decoded(_as_records(rows), self._registry, True).records[marks.KEY]
            is_same = pc.equal(keys.combine_chunks(), rows[marks.KEY])
            is_wanted = pc.and_(is_wanted, is_same.fill_null(True))
        positions = pc.indices_nonzero(is_wanted)
        records = _as_records(rows.take(positions))
        return positions, decoded(records, self._registry, self._is_upserted)

    def _settled_rows(self, changes: Decoded) -> pa.Table:
        """Returns the rows of all records, in one layout."""
        parts: list[pa.Table] = []
        start = 0
        while not parts or start < len(changes.texts):
            rest = changes._replace(records=changes.records[start:], texts=changes.texts[start:])
            layout, rows = rows_of(self._layout, rest, BUFFER_BYTES)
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


def _merged(
    old: pa.Table, positions: pa.Array, new: pa.Table, actions: pa.Array | None
) -> pa.Table:
    """Gives old rows the values that they lack. A user may have changed the others."""
    at, before = positions.to_numpy(), old.take(positions)
    misfits, columns = _misfits(before).to_pylist(), []
    lacks_all = np.array([it is None for it in misfits], bool)
    for name in old.column_names:
        is_null = before[name].is_null().to_numpy()
        is_listed = np.array([name in (it or ()) for it in misfits], bool)
        # A list, struct or map with a misfit is not null, but incomplete.
        is_nested = pa.types.is_nested(old.field(name).type)
        is_new = (is_null & lacks_all) | (is_listed & (is_null | is_nested))
        is_new |= name in OWN_COLUMNS and name != marks.EXTRA
        taken = np.arange(len(old))
        taken[at[is_new]] = len(old) + np.flatnonzero(is_new)
        columns.append(pa.chunked_array([*old[name].chunks, *new[name].chunks]).take(taken))
    stays = np.ones(len(old), bool)
    if actions is not None:
        stays[at] = np.isin(actions, (marks.PUT, marks.KEEP))
    return pa.Table.from_arrays(columns, schema=old.schema).filter(stays)
