"""RESTORE TABLE, which commits a new snapshot with the rows of an earlier one.

Files that are in both snapshots stay. A file that returns is copied under a new name, sharing its
chunks. This is because Iceberg's Java library deletes a file when the snapshot that removed it
expires, without checking whether a later snapshot has added it again.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

import pyarrow as pa
from pyiceberg.manifest import DataFile
from pyiceberg.schema import Schema
from pyiceberg.table import FileScanTask

from holdfast.errors import InvalidArgument
from holdfast_gateways.sql.sources.catalog import Name
from holdfast_gateways.sql.sources.iceberg import TableReader
from holdfast_gateways.sql.sources.scope import Scope
from holdfast_gateways.sql.sources.snapshots import snapshot_of
from holdfast_gateways.sql.syntax.statements import Statement
from holdfast_gateways.sql.worker.commits import Outcome, commit, outcome_of
from holdfast_gateways.sql.worker.query import Query
from holdfast_gateways.sql.worker.row_changes import attempts, kept_changing
from holdfast_gateways.sql.worker.writing import FileWriter
from holdfast_gateways.tables import TableState, VolumeFileIO
from holdfast_gateways.tables.own_files import OwnFiles

_Files = dict[DataFile, list[FileScanTask]]
"""The scan tasks of each data file. A snapshot can list a file more than once."""


def restore(scope: Scope, name: Name, statement: Statement, values: Sequence[pa.Scalar]) -> Outcome:
    """Runs RESTORE TABLE. The outcome has the number of rows that the table has afterwards."""
    version = str(Query(scope, statement, values).value())
    for table in attempts(scope, name):
        scan = table.scan(snapshot_id=snapshot_of(table, version))
        _check_columns(name, scan.projection(), table.schema(), version)
        reader = TableReader(scope, scan, table.schema(), None)
        old, now = _files(reader), _files(TableReader(scope, table.scan(), table.schema(), None))
        kept = {it for it in old.keys() & now.keys() if _deletes(old[it]) == _deletes(now[it])}
        returning = [task for file in old if file not in kept for task in old[file]]
        # A file must be rewritten, not copied, if it has an old partition spec or position deletes.
        # Those refer to the file by its path, so they would not apply to a copy.
        spec_id, transaction = table.metadata.default_spec_id, table.transaction()
        whole = {it.file for it in returning if not it.delete_files and it.file.spec_id == spec_id}
        whole -= now.keys()
        assert isinstance(table.io, VolumeFileIO)
        own = OwnFiles(TableState(table.metadata, table.metadata_location, table.io))
        with FileWriter(scope, transaction) as writer:
            writer.write(reader.batches([it for it in returning if it.file not in whole], ()))
            files = [it.file for it in returning if it.file in whole]
            foreign = [it for it in files if not own.owns(it.file_path)]
            writer.copy([it for it in files if own.owns(it.file_path)])
            # A file that is not the table's own stays where it is. A copy would escape the access
            # rules of the file's path.
            files = [*writer.flush(), *foreign]
            count = sum(it.record_count for it in files)
            count += sum(_row_count(reader, task) for file in kept for task in old[file])
        if committed := commit(transaction, files, now.keys() - kept, sets_all_rows=True):
            return outcome_of(count, committed)
        writer.discard()
    raise kept_changing()


def _check_columns(name: Name, old: Schema, new: Schema, version: str) -> None:
    """Raises if columns were replaced or made required since. Other schema changes are fine."""
    before = {it.field_id: it for it in old.fields}
    is_replaced = before.keys().isdisjoint(it.field_id for it in new.fields) or any(
        it.field_id not in before and it.name in old.column_names for it in new.fields
    )
    required = {it.field_id for it in new.fields if it.required and it.initial_default is None}
    if is_replaced or not required <= {it.field_id for it in old.fields if it.required}:
        raise InvalidArgument(
            f"table {name.table} had other columns in version {version}: use CREATE OR REPLACE "
            f"TABLE {name.table} AS SELECT * FROM {name.table} VERSION AS OF {version}"
        )


def _files(reader: TableReader) -> _Files:
    files: _Files = defaultdict(list)
    for task in reader.tasks(()):
        files[task.file].append(task)
    return files


def _deletes(tasks: list[FileScanTask]) -> list[set[DataFile]]:
    return [it.delete_files for it in tasks]


def _row_count(reader: TableReader, task: FileScanTask) -> int:
    if not task.delete_files:
        return task.file.record_count
    return sum(map(len, reader.batches([task], reader.arrow.names[:1])))
