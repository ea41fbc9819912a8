"""DELETE, UPDATE and MERGE, by copy on write.

The statement runs once, as a query that also yields where each matching row is. The files with such
rows are then written again without them, and an UPDATE or MERGE adds the rows that it yields.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import partial

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from numpy.typing import NDArray
from pyiceberg.manifest import DataFile
from pyiceberg.table import FileScanTask, Table

from holdfast.errors import ConditionFailed, InvalidArgument
from holdfast_gateways.sql.sources.catalog import Name
from holdfast_gateways.sql.sources.iceberg import FILE, POSITION, ROW, TableReader
from holdfast_gateways.sql.sources.scope import Scope
from holdfast_gateways.sql.sources.source import Scan, Source
from holdfast_gateways.sql.syntax.row_changes import ACTION, changed_rows
from holdfast_gateways.sql.syntax.statements import Statement
from holdfast_gateways.sql.syntax.tokens import names_in
from holdfast_gateways.sql.worker.commits import Outcome, commit, outcome_of
from holdfast_gateways.sql.worker.query import Query
from holdfast_gateways.sql.worker.writing import FileWriter
from holdfast_kvstore.runtime.backoff import Backoff

_ATTEMPTS_MAX = 10
_KEPT, _REMOVED = 1, 2
"""The states of a row that the query has yielded."""
_BACKOFF = Backoff(0.05, 1.6, jitter=1.0)


def attempts(scope: Scope, name: Name) -> Iterator[Table]:
    """Yields the newest version of a table for each attempt at a change, with pauses between."""
    for attempt in range(_ATTEMPTS_MAX):
        scope.tables.clear()
        yield scope.table(name.volume, name.identifier)
        time.sleep(_BACKOFF.pause_s(attempt))


def kept_changing() -> ConditionFailed:
    """Returns the error for a change whose attempts have all ended in conflicts."""
    return ConditionFailed("other writers kept changing the table, and nothing was stored")


def change_rows(
    scope: Scope, name: Name, statement: Statement, values: Sequence[pa.Scalar]
) -> Outcome:
    """Runs a DELETE, UPDATE or MERGE, and repeats it on the new version after a conflict."""
    for table in attempts(scope, name):
        target, transaction, count = Target(scope, table), table.transaction(), 0
        query, is_upsert = target.query(statement, values).storing(target.schema), False
        schema = query.schema()
        names = [FILE, ROW, ACTION, *target.schema.names][: len(schema)]
        with FileWriter(scope, transaction) as writer:
            for batch in query.batches(schema):
                count += _apply(batch.rename_columns(names), target, writer)
                is_upsert |= bool(pc.any(pc.equal(batch[ACTION], "INSERT")).as_py())
            writer.write(target.remaining_rows())
            files = writer.flush()
        if not count:
            return Outcome(0)
        removed = target.removed_files()
        if committed := commit(transaction, files, removed, is_upsert=is_upsert):
            return outcome_of(count, committed) if removed else Outcome(count)
        writer.discard()
    raise kept_changing()


def _apply(batch: pa.RecordBatch, target: Target, writer: FileWriter) -> int:
    """Applies the actions of some rows of the query, and returns their number."""
    target.note(batch.select([FILE, ROW, ACTION]).filter(batch[FILE].is_valid()))
    stored = batch.filter(pc.not_equal(batch[ACTION], "DELETE"))
    writer.write([stored.drop_columns([FILE, ROW, ACTION])], are_new=True)
    return int(batch.num_rows - batch[ACTION].null_count)


class Target:
    """A table whose rows come with the number of their file and their position in it."""

    def __init__(self, scope: Scope, table: Table) -> None:
        self._scope, self._reader = scope, TableReader(scope, table.scan(), table.schema(), None)
        self.schema = self._reader.arrow
        self._tasks: list[FileScanTask] = []
        self._states: dict[int, NDArray[np.int8]] = {}

    def query(self, statement: Statement, values: Sequence[pa.Scalar] | None) -> Query:
        """Returns the query of the rows that a statement changes in this table."""
        sql = changed_rows(statement.kind, statement.sql, statement.alias, self.schema)
        source = Source(
            pa.schema([*self.schema, *POSITION]), self._rows, check=partial(self._check, statement)
        )
        return Query(self._scope, replace(statement, sql=sql), values, target=source)

    def _check(self, statement: Statement, scan: Scan) -> None:
        """Checks the columns that the statement names. The scan also has those that it copies."""
        named = names_in(statement.sql, scan.columns or self.schema.names)
        self._reader.check(scan._replace(columns=named))

    def _rows(self, scan: Scan) -> str:
        self._tasks = self._reader.tasks(scan.bounds)
        return self._reader.rows(self._tasks, scan, has_positions=True)

    def note(self, matched: pa.RecordBatch) -> None:
        """Takes the `POSITION` and `ACTION` of rows. Raises if one comes for the second time."""
        files, rows = matched[FILE].to_numpy(), matched[ROW].to_numpy()
        new = np.where(matched[ACTION].is_valid(), _REMOVED, _KEPT)
        for number in np.unique(files).tolist():
            if number not in self._states:
                self._states[number] = np.zeros(self._tasks[number].file.record_count, np.int8)
            states, given = self._states[number], rows[files == number]
            if states[given].any() or len(np.unique(given)) < len(given):
                raise InvalidArgument(
                    "a row of the table matches several rows of the source, and nothing was "
                    "changed: keep one for each key, as with QUALIFY row_number() OVER (...) = 1"
                )
            states[given] = new[files == number]

    def removed_files(self) -> list[DataFile]:
        return [self._tasks[at].file for at, it in self._states.items() if _REMOVED in it]

    def remaining_rows(self) -> Iterator[pa.RecordBatch]:
        """Yields the other rows of the files that lose some."""
        for number, states in sorted(self._states.items()):
            stays, start = states != _REMOVED, 0
            tasks = [self._tasks[number]] if stays.any() and not stays.all() else []
            for batch in self._reader.batches(tasks, ()):
                yield batch.filter(stays[start : (start := start + batch.num_rows)])
