"""An Iceberg table as a source.

Manifests prune its files. DuckDB reads those whose columns only need to be renamed, widened or
filled with nulls. pyiceberg reads the others, such as those with renamed nested fields.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from functools import cached_property, partial
from itertools import chain, starmap
from typing import Any

import numpy as np
import pyarrow as pa
from pyiceberg import expressions
from pyiceberg.expressions.visitors import inclusive_projection, strict_projection
from pyiceberg.io.pyarrow import ArrowScan, schema_to_pyarrow
from pyiceberg.manifest import DataFileContent, FileFormat, ManifestContent, ManifestFile
from pyiceberg.schema import Schema
from pyiceberg.table import DataScan, FileScanTask
from pyiceberg.table.metadata import TableMetadata

from holdfast.errors import ConditionFailed, Unsupported
from holdfast_gateways.sql.engine.types import JSON, plain_type
from holdfast_gateways.sql.sources.footers import footer_of
from holdfast_gateways.sql.sources.manifests import manifests_of
from holdfast_gateways.sql.sources.misfits import report_misfits
from holdfast_gateways.sql.sources.open_file import OpenFile
from holdfast_gateways.sql.sources.parquet_scans import ROW_INDEX, by_file, parquet_scan
from holdfast_gateways.sql.sources.scope import Scope
from holdfast_gateways.sql.sources.snapshots import SUFFIX, snapshot_of, snapshots_source
from holdfast_gateways.sql.sources.source import (
    BATCH_ROWS,
    Bound,
    Divisible,
    Scan,
    Share,
    Source,
    no_rows,
    streamed,
)
from holdfast_gateways.tables import VolumeFileIO, Warehouse
from holdfast_gateways.tables.corrections import Planner, deleted_positions, read_batches
from holdfast_gateways.tables.topics import marks

Names = tuple[str, ...]
_FIELD_ID = b"PARQUET:field_id"
_PREDICATES = {
    "<": expressions.LessThan,
    "<=": expressions.LessThanOrEqual,
    ">": expressions.GreaterThan,
    ">=": expressions.GreaterThanOrEqual,
    "in": expressions.In,
    "prefix": expressions.StartsWith,
}
_IS_NULL: Any = expressions.IsNull
FILE, ROW = "#file", "#row"
POSITION = pa.schema({FILE: pa.int64(), ROW: pa.int64()})
"""The number of a row's file among those scanned, and its position among the file's live rows."""


def arrow_schema(metadata: TableMetadata, schema: Schema | None = None) -> pa.Schema:
    """Returns the columns of a table as queries see them, by default its current ones."""
    return typed_schema(schema or metadata.schema(), marks.field_ids(metadata, marks.JSON_FIELDS))


def typed_schema(schema: Schema, json_ids: Collection[int]) -> pa.Schema:
    """Returns columns in plain types, and with the type JSON for the strings with these ids."""

    def typed(field: pa.Field) -> pa.DataType:
        if pa.types.is_map(kind := field.type):
            return pa.map_(typed(kind.key_field), typed(kind.item_field))
        if pa.types.is_struct(kind):
            return pa.struct([(it.name, typed(it)) for it in kind])
        if kind.num_fields:
            return pa.list_(typed(kind.value_field))
        return JSON if id_of(field) in json_ids and kind == pa.large_string() else plain_type(kind)

    return pa.schema([(it.name, typed(it)) for it in schema_to_pyarrow(schema)])


def table_source(scope: Scope, volume: str, name: Names, share: Share | None) -> Source:
    """Returns the source for a table, for `table@VERSION`, or for `table$snapshots`."""
    plain, _, version = name[-1].rpartition("@")
    if name[-1].endswith(SUFFIX):
        plain, version = name[-1].removesuffix(SUFFIX), SUFFIX
    if not plain or Warehouse(scope.volume(volume)).table_exists(name):
        plain, version = name[-1], ""
    table = scope.table(volume, (*name[:-1], plain))
    if version == SUFFIX:
        return snapshots_source(scope, table)
    scan = table.scan(snapshot_id=snapshot_of(table, version) if version else None)
    schema_id, snapshot_id = scan.projection().schema_id, getattr(scan.snapshot(), "snapshot_id", 0)
    if share:
        uuid, schema_text, snapshot_text = share.version.split()
        schema_id, snapshot_id = int(schema_text), int(snapshot_text)
        if uuid != str(table.metadata.table_uuid) or not table.snapshot_by_id(snapshot_id):
            raise ConditionFailed(f"table {plain} has changed since the query began: run it again")
        scan = table.scan(snapshot_id=snapshot_id)
    reader = TableReader(scope, scan, table.schemas()[schema_id], share)

    def files(bounds: Sequence[Bound]) -> Divisible:
        tasks = reader.tasks(bounds)
        sizes = {(task.file.file_path, ""): task.file.file_size_in_bytes for task in tasks}
        return f"{table.metadata.table_uuid} {schema_id} {snapshot_id}", sizes

    return Source(
        reader.arrow,
        lambda it: reader.rows(reader.tasks(it.bounds), it),
        files=files,
        check=reader.check,
    )


class TableReader:
    """Reads the rows of one snapshot of an Iceberg table."""

    def __init__(self, scope: Scope, scan: DataScan, schema: Schema, share: Share | None) -> None:
        self._scope, self._scan, self.schema, self._share = scope, scan, schema, share
        self._with_ids = schema_to_pyarrow(schema)
        self.arrow = arrow_schema(scan.table_metadata, schema)

    @cached_property
    def _manifests(self) -> list[ManifestFile]:
        snapshot = self._scan.snapshot()
        return manifests_of(snapshot, self._scan.io) if snapshot else []

    def check(self, scan: Scan) -> None:
        """Warns or raises if a scan would miss the values of error rows."""
        report_misfits(self._scope, self._scan.table_metadata, self.schema, scan, self._error_rows)

    def _error_rows(self, scan: Scan) -> str:
        error_id = self.schema.find_field(marks.ERROR).field_id
        # `plan_files` would raise as it compares a null partition value with the filter.
        entries = self._planner(scan.bounds, keeps_nulls=True).plan_manifest_entries(
            self._manifests
        )
        files = {
            file
            for file in (it.data_file for it in chain.from_iterable(entries))
            if file.content == DataFileContent.DATA
            and (file.null_value_counts or {}).get(error_id) != file.record_count
        }
        tasks = [it for it in self.tasks(()) if it.file in files] if files else []
        return self.rows(tasks, scan) if tasks else ""

    def _planner(self, bounds: Sequence[Bound], keeps_nulls: bool = False) -> Planner:
        """Returns a planner of the files that may have rows within the bounds, or null there."""
        scan, current = self._scan, self._scan.table_metadata.schema()
        # Prune only if the scan uses the current schema. pyiceberg resolves a filter's names in
        # that schema, and a name may have meant another column in an older one.
        for column, operator, value in bounds if current == self.schema else ():
            # Iceberg may lack the comparison, or overflow as it finds the partitions for it.
            with suppress(TypeError, ValueError, OverflowError):
                predicate = _PREDICATES[operator](column, value)
                for spec in scan.table_metadata.partition_specs:
                    inclusive_projection(current, spec)(predicate)
                    strict_projection(current, spec)(predicate)
                if "." not in column:  # Iceberg would take it for a nested field.
                    scan = scan.filter(predicate | _IS_NULL(column) if keeps_nulls else predicate)
        return Planner(scan.table_metadata, scan.io, scan.row_filter)

    def tasks(self, bounds: Sequence[Bound]) -> list[FileScanTask]:
        self._refuse_equality_deletes(self._manifests)
        tasks = list(self._planner(bounds).plan_files(self._manifests))
        if self._share is None:
            return tasks
        wanted = {location for location, _ in self._share.files}
        return [task for task in tasks if task.file.file_path in wanted]

    def _refuse_equality_deletes(self, manifests: list[ManifestFile]) -> None:
        """Raises if the table has equality deletes. This check precedes the planning of the scan,
        because the planner could wrongly prune the delete files, and they would go unnoticed."""
        if any(
            entry.data_file.content == DataFileContent.EQUALITY_DELETES
            for manifest in manifests
            if manifest.content == ManifestContent.DELETES
            for entry in manifest.fetch_manifest_entry(self._scan.io)
        ):
            raise Unsupported(
                "the table has equality deletes, which this gateway cannot apply: query it with "
                "Spark, or rewrite its data files there"
            )

    def rows(self, tasks: list[FileScanTask], scan: Scan, has_positions: bool = False) -> str:
        """Returns a SELECT of the files' live rows, optionally followed by their `POSITION`."""
        scope, opened = self._scope, self._scope.in_threads(self._open, tasks)
        schema = pa.schema([*self.arrow, *POSITION]) if has_positions else self.arrow
        groups: dict[tuple[Names | None, bool], list[int]] = defaultdict(list)
        for number, (_, names) in enumerate(opened):
            has_deletes = bool(tasks[number].delete_files)
            # DuckDB's row numbers count the deleted rows too, and a `POSITION` must not.
            groups[None if has_deletes and has_positions else names, has_deletes].append(number)

        def select(group: tuple[Names | None, bool], numbers: list[int]) -> str:
            names, has_deletes = group
            if names is None:
                return streamed(scope, schema, scan, partial(self._numbered, tasks, numbers))
            stored = pa.schema(zip(names, self.arrow.types, strict=True))
            position = [by_file([*map(str, numbers)], pa.int64()), ROW_INDEX]
            added = position if has_positions or has_deletes else []
            rows = parquet_scan(scope, [opened[it][0] for it in numbers], stored, added)
            if not has_deletes:
                return rows
            columns = ", ".join(f"c{at}" for at in range(len(names)))
            deleted = streamed(scope, POSITION, Scan(), lambda _: self._deleted(tasks, numbers))
            return (
                f"SELECT {columns} FROM ({rows}) AS stored ({columns}, f, r) "
                f"ANTI JOIN ({deleted}) AS deleted (f, r) USING (f, r)"
            )

        return " UNION ALL ".join(starmap(select, groups.items())) or no_rows(schema)

    def _deleted(self, tasks: list[FileScanTask], numbers: list[int]) -> Iterator[pa.RecordBatch]:
        """Yields the number of the file and of the row for each position delete."""
        for number in numbers:
            self._scope.count(sum(it.file_size_in_bytes for it in tasks[number].delete_files))
            for rows in deleted_positions(self._scan.io, tasks[number]):
                columns = [pa.repeat(number, len(rows)), rows]
                yield from pa.table(columns, schema=POSITION).to_batches(BATCH_ROWS)

    def _numbered(
        self, tasks: list[FileScanTask], numbers: list[int], names: Sequence[str]
    ) -> Iterator[pa.RecordBatch]:
        for number in numbers:
            start = 0
            for batch in self.batches([tasks[number]], names):
                rows = np.arange(start, start := start + batch.num_rows)
                files = pa.repeat(number, len(rows))
                yield batch.append_column(FILE, files).append_column(ROW, pa.array(rows))

    def _open(self, task: FileScanTask) -> tuple[OpenFile, Names | None]:
        """Opens a data file. Also returns the names that the table's columns have in it, or None if
        only pyiceberg can read the file."""
        io = self._scan.io
        assert isinstance(io, VolumeFileIO)
        file = OpenFile(self._scope, io.volume, io.path_of(task.file.file_path))
        if task.file.file_format != FileFormat.PARQUET:
            return file, None
        stored = {id_of(it): it for it in footer_of(file).schema}
        if len({it.name.lower() for it in stored.values()}) < len(stored):
            return file, None
        spec = self._scan.table_metadata.specs()[task.file.spec_id]
        names = []
        for field, wanted in zip(self.schema.fields, self._with_ids, strict=True):
            if (found := stored.get(field.field_id)) is None:
                has_value = field.initial_default is not None
                if None in stored or has_value or spec.fields_by_source_id(field.field_id):
                    return file, None
                names.append(f"#absent {field.field_id}")
            elif _matches_by_name(found.type, wanted.type):
                names.append(found.name)
            else:
                return file, None
        return file, tuple(names)

    def batches(
        self, tasks: list[FileScanTask], names: Sequence[str], schema: Schema | None = None
    ) -> Iterator[pa.RecordBatch]:
        """Yields the live rows of files, in the same order whichever columns are named."""
        schema = schema or self.schema
        fields = [it for it in schema.fields if it.name in names] or schema.fields
        metadata, io = self._scan.table_metadata, self._scan.io
        scan = ArrowScan(metadata, io, Schema(*fields), expressions.AlwaysTrue())
        for task in tasks:
            self._scope.count(sum(it.file_size_in_bytes for it in (task.file, *task.delete_files)))
            for batch in read_batches(scan, task.file, deleted_positions(io, task)):
                yield from (batch.slice(at, BATCH_ROWS) for at in range(0, len(batch), BATCH_ROWS))


def id_of(field: pa.Field) -> int | None:
    """Returns the Iceberg id of a field."""
    number = (field.metadata or {}).get(_FIELD_ID)
    return None if number is None else int(number)


def _matches_by_name(stored: pa.DataType, wanted: pa.DataType) -> bool:
    """Returns whether DuckDB, which pairs nested fields by name, pairs those with the same id."""
    if pa.types.is_map(wanted) and pa.types.is_map(stored):
        pairs = [(stored.key_field, wanted.key_field), (stored.item_field, wanted.item_field)]
    elif pa.types.is_struct(wanted) and pa.types.is_struct(stored):
        by_name, ids = {it.name.lower(): it for it in stored}, {id_of(it) for it in stored}
        pairs = [(by_name[it.name.lower()], it) for it in wanted if it.name.lower() in by_name]
        if (
            not pairs
            or len(by_name) < len(stored)
            or sum(id_of(it) in ids for it in wanted) != len(pairs)
        ):
            return False
    elif hasattr(wanted, "value_field") and hasattr(stored, "value_field"):
        pairs = [(stored.value_field, wanted.value_field)]
    else:
        return not (stored.num_fields or wanted.num_fields)
    return all(id_of(a) == id_of(b) and _matches_by_name(a.type, b.type) for a, b in pairs)
