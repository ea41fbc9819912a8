"""RESTORE TABLE, which commits a new snapshot with the rows of an earlier one.

Files that are in both snapshots stay. A file that returns is copied under a new name, sharing its
chunks. This is because Iceberg's Java library deletes a file when the snapshot that removed it
expires, without checking whether a later snapshot has added it again.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress

import numpy as np
import pyarrow as pa
from pyiceberg.manifest import DataFile
from pyiceberg.schema import Schema, index_by_name
from pyiceberg.table import Table
from pyiceberg.types import StringType

from holdfast.errors import InvalidArgument, NotFound, PermissionDenied
from holdfast_gateways.sql.sources.catalog import Name
from holdfast_gateways.sql.sources.scope import Scope
from holdfast_gateways.sql.sources.snapshots import snapshot_of
from holdfast_gateways.sql.syntax.statements import Statement
from holdfast_gateways.sql.worker.commits import Outcome, commit, outcome_of
from holdfast_gateways.sql.worker.later_records import (
    IDENTITY,
    Part,
    check_replay,
    earlier_offsets,
    later_rows,
    reader_of,
)
from holdfast_gateways.sql.worker.query import Query
from holdfast_gateways.sql.worker.row_changes import attempts, kept_changing
from holdfast_gateways.sql.worker.writing import FileWriter
from holdfast_gateways.tables import TableState, VolumeFileIO, Warehouse
from holdfast_gateways.tables.own_files import OwnFiles
from holdfast_gateways.tables.topics import marks
from holdfast_gateways.tables.topics.conversion import Conversion, StoredMisfitError
from holdfast_gateways.tables.topics.layout import Layout, origins
from holdfast_gateways.tables.topics.retyping import change_type

_Files = dict[DataFile, list[set[DataFile] | None]]
"""The deletes of each listing of a data file, or None if only some of its rows are wanted."""


def restore(scope: Scope, name: Name, statement: Statement, values: Sequence[pa.Scalar]) -> Outcome:
    """Runs RESTORE TABLE. The outcome has the number of rows that the table has afterwards."""
    version = str(Query(scope, statement, values).value())
    for table in attempts(scope, name):
        snapshot = table.snapshot_by_id(snapshot_of(table, version))
        assert snapshot is not None
        reader, current = (
            reader_of(scope, table, snapshot.snapshot_id),
            reader_of(scope, table, None),
        )
        topics, transaction = marks.topics_of(table.metadata), table.transaction()
        _check_columns(name, reader.schema, table.schema(), version, bool(topics))
        parts = [Part(reader, it) for it in reader.tasks(())]
        offsets = earlier_offsets(table.metadata, snapshot)
        is_appended = bool(topics) and offsets is None
        if is_appended:
            parts += later_rows(scope, table, snapshot)
        elif offsets and offsets.items() <= table.properties.items():
            offsets = None  # No record has come since.
        elif offsets:
            check_replay(scope, name, table, snapshot, offsets)
            transaction.set_properties(offsets)
        old, now = _files(parts), _files([Part(current, it) for it in current.tasks(())])
        # With earlier offsets, all files are replaced. The commit can then follow further passes.
        kept = set() if offsets else {it for it in old if old[it] == now.get(it)}
        returning = [it for it in parts if it.task.file not in kept]
        try:
            with FileWriter(scope, transaction) as writer:
                files = _returned(table, returning, now, writer)
        except StoredMisfitError as misfit:
            if misfit.field_id not in Layout.of(table.metadata).inferred:
                raise InvalidArgument(f"{misfit}: first widen it with ALTER TABLE") from None
            warehouse = Warehouse(scope.volume(name.volume))
            change_type(warehouse, name.identifier, misfit.field_id, StringType(), is_json=True)
            continue
        count = sum(it.record_count for it in files)
        count += sum(_row_count(it) for it in parts if it.task.file in kept)
        removed = None if offsets else now.keys() - kept
        # As for a MERGE, a concurrent pass's append can count as having come afterwards.
        committed = commit(
            transaction, files, removed, sets_all_rows=True, is_upsert=is_appended, offsets=offsets
        )
        if committed:
            # This makes the table due for a pass, which also counts the error rows again.
            for topic in topics:
                with suppress(*() if offsets else (NotFound, PermissionDenied)):
                    scope.cluster.streams.configure(topic)
            return outcome_of(count, committed)
        writer.discard()
    raise kept_changing()


def _returned(
    table: Table, parts: list[Part], now: Collection[DataFile], writer: FileWriter
) -> list[DataFile]:
    """Returns files with the rows of `parts`. `now` has the files that the table has so far."""
    assert isinstance(table.io, VolumeFileIO)
    own = OwnFiles(TableState(table.metadata, table.metadata_location, table.io))
    json_ids, first_ids = (
        marks.field_ids(table.metadata, marks.JSON_FIELDS),
        origins(table.metadata),
    )
    retyped = {
        reader: Conversion(reader.schema, table.schema(), json_ids, first_ids)
        for reader in {it.reader for it in parts}
        if _has_replaced(reader.schema, table.schema(), first_ids)
    }
    copied, foreign = [], []
    for part in parts:
        file = part.task.file
        # A file must be rewritten, not copied, if it has an old partition spec or position deletes.
        # Those refer to the file by its path, so they would not apply to a copy.
        is_whole = part.rows is None and not part.task.delete_files and part.reader not in retyped
        is_whole &= file.spec_id == table.metadata.default_spec_id
        if is_whole and own.owns(file.file_path):
            copied.append(file)
        elif is_whole and file not in now:
            # A file that is not the table's own stays where it is. A copy would escape the access
            # rules of the file's path.
            foreign.append(file)
        else:
            writer.write(_batches(table, part, retyped.get(part.reader)))
    writer.copy(copied)
    return [*writer.flush(), *foreign]


def _batches(table: Table, part: Part, conversion: Conversion | None) -> Iterator[pa.RecordBatch]:
    """Yields the rows of a part in the table's current columns."""
    reader, start = part.reader, 0
    wanted = np.zeros(part.task.file.record_count, np.bool_)
    wanted[slice(None) if part.rows is None else part.rows] = True
    for batch in reader.batches([part.task], (), None if conversion else table.schema()):
        rows = batch.filter(wanted[start : (start := start + batch.num_rows)])
        yield conversion.of(rows) if conversion else rows


def _check_columns(name: Name, old: Schema, new: Schema, version: str, has_topic: bool) -> None:
    """Raises if columns were replaced or made required since. Other schema changes are fine.

    In a topic's table, replaced columns are converted, but those that identify records must exist.
    """
    required = {it.field_id for it in new.fields if it.required and it.initial_default is None}
    is_stricter = not required <= {it.field_id for it in old.fields if it.required}
    if has_topic and (is_stricter or not set(IDENTITY) <= set(new.column_names)):
        raise InvalidArgument(
            f"RESTORE cannot keep the topic's records unless table {name.table} has the columns "
            f"{', '.join(IDENTITY)}, and none that is NOT NULL: correct its columns first"
        )
    is_replaced = old.field_ids.isdisjoint(new.field_ids) or _has_replaced(old, new, {})
    if not has_topic and (is_replaced or is_stricter):
        raise InvalidArgument(
            f"table {name.table} had other columns in version {version}: use CREATE OR REPLACE "
            f"TABLE {name.table} AS SELECT * FROM {name.table} VERSION AS OF {version}"
        )


def _has_replaced(old: Schema, new: Schema, first_ids: Mapping[int, int]) -> bool:
    """Returns whether a new field, at any depth, has the name or the origin of an old one."""
    names, ids = index_by_name(old), old.field_ids
    firsts = {first_ids.get(it, it) for it in ids}
    added = {name: it for name, it in index_by_name(new).items() if it not in ids}
    return any(name in names or first_ids.get(it) in firsts for name, it in added.items())


def _files(parts: list[Part]) -> _Files:
    files: _Files = defaultdict(list)
    for _, task, rows in parts:
        files[task.file].append(task.delete_files if rows is None else None)
    return files


def _row_count(part: Part) -> int:
    if not part.task.delete_files:
        return part.task.file.record_count
    return sum(map(len, part.reader.batches([part.task], part.reader.arrow.names[:1])))
