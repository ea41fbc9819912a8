"""Counts the error rows of a table."""

from __future__ import annotations

from contextlib import suppress
from typing import NamedTuple

import pyarrow as pa
from pyiceberg.table import FileScanTask
from pyiceberg.table.metadata import TableMetadata
from pyiceberg.table.snapshots import Operation

from holdfast_gateways.tables.history import main_branch, operation_of
from holdfast_gateways.tables.own_files import OwnFiles
from holdfast_gateways.tables.table_state import TableState
from holdfast_gateways.tables.topics import marks
from holdfast_gateways.tables.topics.files import live_files, live_rows

_COUNT, _EXAMPLE = "holdfast.error-rows", "holdfast.error-example"
"""The summary keys with which an append spares the next pass from counting."""
_EXAMPLE_CHARACTERS_MAX = 300


class ErrorRows(NamedTuple):
    """The number of some error rows, and the reason of the last one."""

    rows: int = 0
    example: str = ""

    def plus(self, reasons: pa.Array | pa.ChunkedArray) -> ErrorRows:
        """Adds the values of a `_record_error` column."""
        if not (reasons := reasons.drop_null()):
            return self
        return ErrorRows(self.rows + len(reasons), reasons[-1].as_py()[:_EXAMPLE_CHARACTERS_MAX])

    def facts(self) -> dict[str, str]:
        return {_COUNT: str(self.rows)} | ({_EXAMPLE: self.example} if self.rows else {})


def _noted(metadata: TableMetadata) -> ErrorRows | None:
    """Returns the count that a pass has noted, unless rows may have changed since."""
    for snapshot in main_branch(metadata):
        if snapshot.summary is not None and (count := snapshot.summary[_COUNT] or "").isdecimal():
            return ErrorRows(int(count), snapshot.summary[_EXAMPLE] or "")
        if operation_of(snapshot) != Operation.REPLACE:
            break
    return None


def error_rows(state: TableState) -> ErrorRows:
    """Returns the error rows of a whole table. It reads as few files as the statistics allow."""
    if (found := _noted(state.metadata)) is not None:
        return found
    found, schema = ErrorRows(), state.metadata.schema()
    # pyiceberg refuses a table with equality deletes, which must still get its records.
    with suppress(ValueError):
        for task, count in files_with_values(state, marks.ERROR):
            if count is None or task.delete_files or not found.rows:
                for batch in live_rows(state, task, schema.select(marks.ERROR)):
                    found = found.plus(batch[0])
            else:
                found = found._replace(rows=found.rows + count)
    return found


def files_with_values(state: TableState, column: str) -> list[tuple[FileScanTask, int | None]]:
    """Returns the table's own files that may have values in a column, and how many, if known."""
    schema, own, found = state.metadata.schema(), OwnFiles(state), []
    for task in live_files(state) if column in schema.column_names else ():
        nulls = (task.file.null_value_counts or {}).get(schema.find_field(column).field_id)
        if nulls != task.file.record_count and own.owns(task.file.file_path):
            found.append((task, None if nulls is None else task.file.record_count - nulls))
    return found
