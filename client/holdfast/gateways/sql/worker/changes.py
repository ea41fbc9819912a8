"""Creates, fills and drops Iceberg tables. Each statement is one commit."""

from __future__ import annotations

import re
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress

import pyarrow as pa
import pyarrow.compute as pc
from datafusion import SQLOptions
from pyiceberg import exceptions as iceberg
from pyiceberg.expressions import AlwaysTrue
from pyiceberg.io import pyarrow as iceberg_io
from pyiceberg.manifest import DataFile
from pyiceberg.schema import assign_fresh_schema_ids
from pyiceberg.table import TableProperties, Transaction
from pyiceberg.table.metadata import TableMetadata
from pyiceberg.table.update import AssertCurrentSchemaId, AssertDefaultSpecId, AssertRefSnapshotId

from holdfast.errors import ConditionFailed, HoldfastError, InvalidArgument
from holdfast.gateways._server.tables import Warehouse
from holdfast.gateways._server.tables.data_files import write_data_files
from holdfast.gateways.sql.sources.catalog import Name, table_name
from holdfast.gateways.sql.sources.iceberg import arrow_schema
from holdfast.gateways.sql.sources.scope import Scope
from holdfast.gateways.sql.sources.source import plain_type
from holdfast.gateways.sql.worker.query import Query
from holdfast.gateways.sql.worker.statements import Statement
from holdfast_kvstore.randomness import RANDOM

_FILE_BYTES = 128 << 20
"""Rows are gathered in memory up to this size, and then written as a file."""
_COMMIT_ATTEMPTS = 20
_UNENFORCED = re.compile(r"\b(AS|CHECK|DEFAULT|PRIMARY|REFERENCES|UNIQUE)\b", re.IGNORECASE)
_NOTHING_TO_DO: dict[str, type[Exception]] = {
    "create": iceberg.TableAlreadyExistsError,
    "create_as": iceberg.TableAlreadyExistsError,
    "create_schema": iceberg.NamespaceAlreadyExistsError,
    "drop": iceberg.NoSuchTableError,
    "drop_schema": iceberg.NoSuchNamespaceError,
}
"""What IF EXISTS and IF NOT EXISTS ignore."""


def run_change(scope: Scope, statement: Statement, rows: Sequence[Sequence[pa.Scalar]]) -> int:
    """Runs a statement, an INSERT for each row of parameters, and returns the rows added."""
    name, clauses = table_name(scope, statement.target), statement.clauses
    warehouse = Warehouse(scope.volume(name.volume))
    query = Query(scope, statement)
    if statement.kind == "insert":
        schema = query.bind(rows[0]).schema()
        batches = (batch for row in rows for batch in query.bind(row).batches(schema))
        return write_table(scope, name, schema, batches, create=False, existing="append")
    if len(rows) != 1:
        raise InvalidArgument("only INSERT takes several rows of parameters")
    with suppress(*[_NOTHING_TO_DO[statement.kind]] if "optional" in clauses else []):
        if statement.kind == "create_as":
            schema = query.bind(rows[0]).schema()
            existing = "replace" if "replace" in clauses else "fail"
            return write_table(scope, name, schema, query.batches(schema), True, existing)
        if statement.kind == "create":
            return write_table(scope, name, _declared(scope, statement.sql), (), True, "fail")
        if statement.kind == "drop":
            (warehouse.purge_table if "purge" in clauses else warehouse.drop_table)(name.identifier)
        elif statement.kind == "create_schema":
            warehouse.create_namespace(name.identifier[:-1])
        else:
            warehouse.drop_namespace(name.identifier[:-1])
    return 0


def _declared(scope: Scope, columns: str) -> pa.Schema:
    """Returns the schema of a list of column definitions, by way of a table in memory."""
    if found := _UNENFORCED.search(re.sub(r'"[^"]*"', "", columns)):
        raise InvalidArgument(
            f"CREATE TABLE takes names, types and NOT NULL, but not {found[0].upper()}"
        )
    options = SQLOptions().with_allow_dml(False).with_allow_statements(False)
    scope.context.sql(f"CREATE TABLE declared {columns}", options)
    return scope.context.table("declared").schema()


def write_table(
    scope: Scope,
    name: Name,
    schema: pa.Schema,
    batches: Iterable[pa.RecordBatch],
    create: bool,
    existing: str,
) -> int:
    """Adds rows to a table, and returns their number.

    Args:
        scope: The call.
        name: The table's full name.
        schema: The rows' columns, which are matched with the table's by name.
        batches: The rows.
        create: Whether to create a missing table, and its namespace.
        existing: What to do with an existing table: "fail", "append" or "replace".
    """
    warehouse, identifier = Warehouse(scope.volume(name.volume)), name.identifier
    if len(set(schema.names)) < len(schema):
        raise InvalidArgument("two columns have the same name: rename one with AS")
    storable = pa.schema(it.with_type(plain_type(it.type, _storable)) for it in schema)
    if existing != "fail" and (not create or warehouse.table_exists(identifier)):
        transaction = warehouse.load_table(identifier).transaction()
    elif create:
        for depth in range(1, len(identifier)):
            if not warehouse.namespace_exists(identifier[:depth]):
                warehouse.create_namespace_if_not_exists(identifier[:depth])
        transaction = warehouse.create_table_transaction(identifier, storable)
    else:
        raise InvalidArgument("the options allow neither an existing table nor a new one")
    if existing == "replace":
        _replace_content(transaction, storable)
    files: list[DataFile] = []
    file_bytes = min(_FILE_BYTES, scope.limits.memory_bytes // 16)
    try:
        for rows in _gathered(transaction, batches, file_bytes):
            metadata, io = transaction.table_metadata, transaction._table.io
            files += write_data_files(metadata, io, rows)
    except Exception:
        _discard(transaction, files)
        raise
    is_new = not transaction._table.metadata_location
    if _commit(transaction, files, may_rebase=existing == "append" and not is_new):
        return sum(file.record_count for file in files)
    _discard(transaction, files)
    if is_new and existing == "fail":
        raise iceberg.TableAlreadyExistsError(f"Table already exists: {'.'.join(identifier)}")
    raise ConditionFailed("another writer changed the table, and nothing was stored: try again")


def _discard(transaction: Transaction, files: list[DataFile]) -> None:
    with suppress(HoldfastError):
        for file in files:
            transaction._table.io.delete(file.file_path)


def _storable(kind: pa.DataType) -> pa.DataType:
    if pa.types.is_null(kind):
        raise InvalidArgument("a column that holds only NULL has no type: CAST it")
    if pa.types.is_timestamp(kind):
        return pa.timestamp("us", kind.tz and "UTC")
    if pa.types.is_time(kind):
        return pa.time64("us")
    widened = {pa.uint32(): pa.int64(), pa.float16(): pa.float32(), pa.date64(): pa.date32()}
    return widened.get(kind, kind)


def _replace_content(transaction: Transaction, schema: pa.Schema) -> None:
    """Empties a table, and gives it new columns unless it has these. Its history stays."""
    if transaction.table_metadata.current_snapshot():
        transaction.delete(AlwaysTrue())
    old = transaction.table_metadata.schema()
    new = Warehouse._convert_schema_if_needed(schema)
    if arrow_schema(old) != arrow_schema(assign_fresh_schema_ids(new)):
        with transaction.update_schema(allow_incompatible_changes=True) as update:
            for field in old.fields:
                update.delete_column((field.name,))
            for field in new.fields:
                update.add_column((field.name,), field.field_type)


def _gathered(
    transaction: Transaction, batches: Iterable[pa.RecordBatch], file_bytes: int
) -> Iterator[pa.Table]:
    """Yields the rows of one file at a time, in the table's types."""
    schema = iceberg_io.schema_to_pyarrow(transaction.table_metadata.schema(), {}, False)
    held, nbytes = [], 0
    for batch in batches:
        if unknown := set(batch.schema.names) - set(schema.names):
            raise InvalidArgument(f"the table has no column {min(unknown)!r}")
        if batch.num_rows:
            held.append(pa.record_batch([_column(batch, field) for field in schema], schema))
            nbytes += batch.nbytes
        if nbytes >= file_bytes:
            yield pa.Table.from_batches(held)
            held, nbytes = [], 0
    if held:
        yield pa.Table.from_batches(held)


def _column(batch: pa.RecordBatch, field: pa.Field) -> pa.Array:
    values = batch[field.name] if field.name in batch.schema.names else pa.nulls(batch.num_rows)
    if values.null_count and not field.nullable:
        raise InvalidArgument(f"column {field.name!r} is NOT NULL, and a row has no value for it")
    options = pc.CastOptions(field.type)
    options.allow_time_truncate = field.type != pa.date32()  # Iceberg has microseconds.
    return pc.cast(values, options=options)


def _commit(transaction: Transaction, files: list[DataFile], may_rebase: bool) -> bool:
    """Returns False if another writer's change keeps the files from being added."""
    table = transaction._table
    base = table.metadata
    # In other columns the rows would be nulls, and in other partitions they would be pruned.
    transaction._requirements += (required := _layout_of(base))
    if not may_rebase:  # pyiceberg must not rebase either.
        properties = base.properties | {TableProperties.COMMIT_NUM_RETRIES: "0"}
        table.metadata = base.model_copy(update={"properties": properties})
        main = AssertRefSnapshotId.model_validate(
            {"ref": "main", "snapshot-id": base.current_snapshot_id}
        )
        transaction._requirements += (main,)
    for attempt in range(1, _COMMIT_ATTEMPTS + 1):
        if files:
            with transaction.update_snapshot().fast_append() as snapshot:
                for file in files:
                    snapshot.append_data_file(file)
        with suppress(iceberg.CommitFailedException, iceberg.ValidationException):
            transaction.commit_transaction()
            return True
        if not may_rebase:
            break
        time.sleep(RANDOM.uniform(0, 0.02 * attempt))
        table = table.catalog.load_table(table.name())
        if table.metadata.table_uuid != base.table_uuid or _layout_of(table.metadata) != required:
            break
        transaction = table.transaction()
        transaction._requirements += required
    return False


def _layout_of(metadata: TableMetadata) -> tuple[AssertCurrentSchemaId, AssertDefaultSpecId]:
    return (
        AssertCurrentSchemaId.model_validate({"current-schema-id": metadata.current_schema_id}),
        AssertDefaultSpecId.model_validate({"default-spec-id": metadata.default_spec_id}),
    )
