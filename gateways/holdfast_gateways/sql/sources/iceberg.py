"""An Iceberg table as a source, and its history of snapshots.

Manifests prune its files. DataFusion reads those whose columns only need to be renamed, widened or
filled with nulls. pyiceberg reads the others, such as those with position deletes.
"""

from __future__ import annotations

import secrets
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import suppress
from datetime import datetime
from functools import reduce

import pyarrow as pa
from datafusion import DataFrame, col
from pyiceberg import expressions
from pyiceberg.expressions.visitors import bind
from pyiceberg.io.pyarrow import ArrowScan, schema_to_pyarrow
from pyiceberg.manifest import DataFileContent, FileFormat, ManifestContent
from pyiceberg.schema import Schema
from pyiceberg.table import DataScan, FileScanTask, Table
from pyiceberg.table.snapshots import Snapshot
from pyiceberg.utils.datetime import datetime_to_millis

from holdfast.errors import ConditionFailed, NotFound, Unsupported
from holdfast_gateways.sql.sources import system
from holdfast_gateways.sql.sources.footers import footer_of
from holdfast_gateways.sql.sources.open_file import OpenFile
from holdfast_gateways.sql.sources.scope import Scope
from holdfast_gateways.sql.sources.source import (
    BATCH_ROWS,
    Bound,
    Divisible,
    Share,
    Source,
    plain_schema,
    plain_type,
    streamed,
)
from holdfast_gateways.sql.syntax.tokens import quoted
from holdfast_gateways.tables import VolumeFileIO, Warehouse
from holdfast_gateways.tables.corrections import Planner, deleted_positions, read_batches

Names = tuple[str, ...]
_FIELD_ID = b"PARQUET:field_id"
_UNIQUE = secrets.token_hex(8)
"""A random suffix that makes a column name differ from every name in a file."""
_PREDICATES = {
    "<": expressions.LessThan,
    "<=": expressions.LessThanOrEqual,
    ">": expressions.GreaterThan,
    ">=": expressions.GreaterThanOrEqual,
    "in": expressions.In,
    "prefix": expressions.StartsWith,
}
SUFFIX = "$snapshots"
_SCHEMA = pa.schema(
    {
        "committed_at": pa.timestamp("ms", "UTC"),
        "snapshot_id": pa.int64(),
        "parent_id": pa.int64(),
        "operation": pa.string(),
        "manifest_list": pa.string(),
        "summary": pa.map_(pa.string(), pa.string()),
        "is_current": pa.bool_(),
    }
)


def arrow_schema(schema: Schema) -> pa.Schema:
    """Returns the columns of a table as queries see them."""
    return plain_schema(schema_to_pyarrow(schema))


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

    return Source(reader.arrow, reader.frame, files=files)


class TableReader:
    """Reads the rows of one snapshot of an Iceberg table."""

    def __init__(self, scope: Scope, scan: DataScan, schema: Schema, share: Share | None) -> None:
        self._scope, self._scan, self._schema, self._share = scope, scan, schema, share
        self._with_ids = schema_to_pyarrow(schema)
        self.arrow = arrow_schema(schema)

    def tasks(self, bounds: Sequence[Bound]) -> list[FileScanTask]:
        scan, current = self._scan, self._scan.table_metadata.schema()
        # Prune only if the scan uses the current schema. pyiceberg resolves a filter's names in
        # that schema, and a name may have meant another column in an older one.
        for column, operator, value in bounds if current == self._schema else ():
            with suppress(TypeError, ValueError):  # Iceberg has no such comparison.
                predicate = _PREDICATES[operator](column, value)
                bind(current, predicate, True)
                if "." not in column:  # Iceberg would take it for a nested field.
                    scan = scan.filter(predicate)
        self._refuse_equality_deletes()
        planner = Planner(scan.table_metadata, scan.io, scan.row_filter)
        snapshot = scan.snapshot()
        tasks = list(planner.plan_files(snapshot.manifests(scan.io) if snapshot else []))
        if self._share is None:
            return tasks
        wanted = {location for location, _ in self._share.files}
        return [task for task in tasks if task.file.file_path in wanted]

    def _refuse_equality_deletes(self) -> None:
        """Raises if the table has equality deletes. This check precedes the planning of the scan,
        because the planner could wrongly prune the delete files, and they would go unnoticed."""
        snapshot, io = self._scan.snapshot(), self._scan.io
        if snapshot is not None and any(
            entry.data_file.content == DataFileContent.EQUALITY_DELETES
            for manifest in snapshot.manifests(io)
            if manifest.content == ManifestContent.DELETES
            for entry in manifest.fetch_manifest_entry(io)
        ):
            raise Unsupported(
                "the table has equality deletes, which this gateway cannot apply: query it with "
                "Spark, or rewrite its data files there"
            )

    def frame(self, bounds: Sequence[Bound]) -> DataFrame:
        tasks, scope = self.tasks(bounds), self._scope
        groups: dict[Names, list[OpenFile]] = defaultdict(list)
        others = []
        for task, (file, names) in zip(tasks, scope.in_threads(self._open, tasks), strict=True):
            if names is None:
                others.append(task)
            else:
                groups[names].append(file)
        frames = [self._native(files, names) for names, files in groups.items()]
        if others or not frames:
            frames.append(streamed(scope, self.arrow, lambda names: self.batches(others, names)))
        return reduce(DataFrame.union, frames)

    def _open(self, task: FileScanTask) -> tuple[OpenFile, Names | None]:
        """Opens a data file. Also returns the names that the table's columns have in it, or None if
        only pyiceberg can read the file."""
        io = self._scan.io
        assert isinstance(io, VolumeFileIO)
        file = OpenFile(self._scope, io.volume, io.path_of(task.file.file_path))
        if task.delete_files or task.file.file_format != FileFormat.PARQUET:
            return file, None
        stored = {_id_of(it): it for it in footer_of(file).schema}
        spec = self._scan.table_metadata.specs()[task.file.spec_id]
        names = []
        for field, wanted in zip(self._schema.fields, self._with_ids, strict=True):
            if (found := stored.get(field.field_id)) is None:
                has_value = field.initial_default is not None
                if None in stored or has_value or spec.fields_by_source_id(field.field_id):
                    return file, None
                names.append(f"absent {_UNIQUE} {field.field_id}")
            elif field.field_type.is_primitive or _is_same_nesting(found.type, wanted.type):
                names.append(found.name)
            else:
                return file, None
        return file, tuple(names)

    def _native(self, files: Sequence[OpenFile], names: Names) -> DataFrame:
        stored = pa.schema(zip(names, self.arrow.types, strict=True))
        pairs = zip(names, self.arrow.names, strict=True)
        columns = [col(quoted(old)).alias(new) for old, new in pairs]
        return self._scope.read_parquet(files, stored).select(*columns)

    def batches(self, tasks: list[FileScanTask], names: Sequence[str]) -> Iterator[pa.RecordBatch]:
        """Yields the live rows of files, in the same order whichever columns are named."""
        fields = [it for it in self._schema.fields if it.name in names] or self._schema.fields
        metadata, io = self._scan.table_metadata, self._scan.io
        scan = ArrowScan(metadata, io, Schema(*fields), expressions.AlwaysTrue())
        for task in tasks:
            self._scope.count(sum(it.file_size_in_bytes for it in (task.file, *task.delete_files)))
            for batch in read_batches(scan, task.file, deleted_positions(io, task)):
                yield from (batch.slice(at, BATCH_ROWS) for at in range(0, len(batch), BATCH_ROWS))


def _id_of(field: pa.Field) -> int | None:
    number = (field.metadata or {}).get(_FIELD_ID)
    return None if number is None else int(number)


def _nested_ids(kind: pa.DataType) -> list[int | None]:
    children = [kind.field(number) for number in range(kind.num_fields)]
    return [each for child in children for each in (_id_of(child), *_nested_ids(child.type))]


def _is_same_nesting(one: pa.DataType, other: pa.DataType) -> bool:
    return plain_type(one) == plain_type(other) and _nested_ids(one) == _nested_ids(other)


def snapshots_source(scope: Scope, table: Table) -> Source:
    """Returns a row for each snapshot that has not expired."""

    def row(it: Snapshot) -> dict[str, object]:
        return {
            "committed_at": it.timestamp_ms,
            "snapshot_id": it.snapshot_id,
            "parent_id": it.parent_snapshot_id,
            "operation": it.summary.operation.value if it.summary is not None else None,
            "manifest_list": it.manifest_list,
            "summary": it.summary.additional_properties if it.summary is not None else None,
            "is_current": it.snapshot_id == table.metadata.current_snapshot_id,
        }

    return system.row_source(scope, _SCHEMA, lambda _: map(row, table.snapshots()))


def snapshot_of(table: Table, version: str) -> int:
    """Returns the id of the snapshot with that tag, branch or id, or at that ISO 8601 time."""
    snapshot = table.snapshot_by_name(version)
    if snapshot is None and version.isdecimal():
        snapshot = table.snapshot_by_id(int(version))
    elif snapshot is None and (time := _time_of(version)):
        snapshot = table.snapshot_as_of_timestamp(datetime_to_millis(time))
        if snapshot is None:
            raise NotFound(
                f"table {table.name()[-1]} has no snapshot of {version}: it had no rows yet, or "
                f'the snapshot has expired. "{table.name()[-1]}{SUFFIX}" lists the others.'
            )
    if snapshot is None:
        raise NotFound(f"table {table.name()[-1]} has no snapshot, tag or branch {version!r}")
    return snapshot.snapshot_id


def _time_of(text: str) -> datetime | None:
    with suppress(ValueError):
        return datetime.fromisoformat(text)
    return None
