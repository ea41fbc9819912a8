"""Runs the statements that change something. Each one is one commit."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress

import pyarrow as pa
from pyiceberg import exceptions as iceberg
from pyiceberg.table import Transaction
from pyiceberg.table.update import SetPropertiesUpdate
from pyiceberg.types import FixedType, UUIDType

from holdfast.errors import ConditionFailed, InvalidArgument
from holdfast_gateways.sql.sources.catalog import Name, table_name
from holdfast_gateways.sql.sources.scope import Scope
from holdfast_gateways.sql.syntax.statements import Statement
from holdfast_gateways.sql.worker.commits import commit
from holdfast_gateways.sql.worker.copying import copy_to_file
from holdfast_gateways.sql.worker.definitions import declared_schema, redefine, storable_schema
from holdfast_gateways.sql.worker.query import Query
from holdfast_gateways.sql.worker.row_changes import change_rows
from holdfast_gateways.sql.worker.writing import FileWriter
from holdfast_gateways.tables import Warehouse
from holdfast_gateways.tables.maintenance import maintain_table

_NOTHING_TO_DO: dict[str, type[Exception]] = {
    "create": iceberg.TableAlreadyExistsError,
    "create_as": iceberg.TableAlreadyExistsError,
    "create_schema": iceberg.NamespaceAlreadyExistsError,
    "drop": iceberg.NoSuchTableError,
    "drop_schema": iceberg.NoSuchNamespaceError,
}
"""What IF EXISTS and IF NOT EXISTS ignore."""


def run_change(scope: Scope, statement: Statement, rows: Sequence[Sequence[pa.Scalar]]) -> int:
    """Runs a statement for each row of parameters, and returns how many rows it has changed."""
    kind = statement.kind
    if len(rows) != 1 and kind not in ("insert", "delete", "update"):
        raise InvalidArgument("only INSERT INTO, DELETE and UPDATE take several rows of parameters")
    if kind == "copy":
        return copy_to_file(scope, Query(scope, statement).bind(rows[0]), statement.options)
    name = table_name(scope, statement.target)
    if kind in ("delete", "update"):
        return sum(change_rows(scope, name, statement, row) for row in rows)
    if kind == "optimize":
        warehouse, limits = Warehouse(scope.volume(name.volume)), scope.limits
        return maintain_table(
            warehouse,
            name.identifier,
            memory_bytes=limits.memory_bytes,
            rewrite_s=limits.time_s / 2,
        ).files_rewritten
    if kind in ("insert", "overwrite"):
        transaction = scope.table(name.volume, name.identifier).transaction()
        query = Query(scope, statement)
        batches = (batch for row in rows for batch in query.bind(row).batches(query.schema()))
        return _store(scope, transaction, batches, replaces=kind == "overwrite")
    with suppress(*[_NOTHING_TO_DO[kind]] if "optional" in statement.clauses else []):
        if kind in ("create", "create_as"):
            return _create(scope, name, statement, rows[0])
        _change_catalog(Warehouse(scope.volume(name.volume)), name, statement)
    return 0


def ingest(
    scope: Scope, name: Name, rows: pa.RecordBatchReader, create: bool, existing: str
) -> int:
    """Adds rows to a table, and returns their number.

    Args:
        scope: The call.
        name: The table's full name.
        rows: Their columns are matched with the table's by name.
        create: Whether to create a missing table, and its namespace.
        existing: What to do with an existing table: "fail", "append" or "replace".
    """
    schema = storable_schema(rows.schema, [it.name for it in rows.schema if it.type == pa.uuid()])
    transaction = _open(scope, name, schema, create, existing, {})
    if existing == "replace":
        redefine(transaction, schema, None)
    return _store(scope, transaction, rows, existing == "replace", must_be_new=existing == "fail")


def _change_catalog(warehouse: Warehouse, name: Name, statement: Statement) -> None:
    match statement.kind:
        case "drop" if "purge" in statement.clauses:
            warehouse.purge_table(name.identifier)
        case "drop":
            warehouse.drop_table(name.identifier)
        case "create_schema":
            warehouse.create_namespace(name.identifier[:-1])
        case "drop_schema":
            warehouse.drop_namespace(name.identifier[:-1])
        case _:
            update = SetPropertiesUpdate(updates=dict(statement.options))
            warehouse.commit(name.identifier, (), (update,))


def _create(scope: Scope, name: Name, statement: Statement, values: Sequence[pa.Scalar]) -> int:
    batches: Iterable[pa.RecordBatch] = ()
    if statement.kind == "create":
        schema = declared_schema(scope, statement.sql)
    else:
        query = Query(scope, statement).bind(values)
        batches = query.batches(result := query.schema())
        schema = storable_schema(result, _uuid_columns(scope, statement, result))
    replaces = "replace" in statement.clauses
    existing = "replace" if replaces else "fail"
    transaction = _open(scope, name, schema, True, existing, statement.options)
    redefine(transaction, schema, statement.partitioning)
    return _store(scope, transaction, batches, replaces, must_be_new=not replaces)


def _uuid_columns(scope: Scope, statement: Statement, result: pa.Schema) -> set[str]:
    """Where a query meets UUIDs, 16 bytes are one, unless a table has such a column as bytes."""
    fields = [field for table in scope.tables.values() for field in table.schema().fields]
    if "'FixedSizeBinary(16)')" in statement.sql or any(
        it.field_type == UUIDType() for it in fields
    ):
        return set(result.names) - {it.name for it in fields if it.field_type == FixedType(16)}
    return set()


def _open(
    scope: Scope,
    name: Name,
    schema: pa.Schema,
    create: bool,
    existing: str,
    properties: Mapping[str, str],
) -> Transaction:
    warehouse, identifier = Warehouse(scope.volume(name.volume)), name.identifier
    if existing != "fail" and (not create or warehouse.table_exists(identifier)):
        transaction = scope.table(name.volume, identifier).transaction()
        return transaction.set_properties(dict(properties)) if properties else transaction
    if not create:
        raise InvalidArgument("the options allow neither an existing table nor a new one")
    for depth in range(1, len(identifier)):
        if not warehouse.namespace_exists(identifier[:depth]):
            warehouse.create_namespace_if_not_exists(identifier[:depth])
    return warehouse.create_table_transaction(identifier, schema, properties=dict(properties))


def _store(
    scope: Scope,
    transaction: Transaction,
    batches: Iterable[pa.RecordBatch],
    replaces: bool,
    must_be_new: bool = False,
) -> int:
    with FileWriter(scope, transaction) as writer:
        writer.write(batches)
        files = writer.flush()
    scope.begin_commit()
    if commit(transaction, files, None if replaces else ()):
        return sum(file.record_count for file in files)
    writer.discard()
    if must_be_new:
        name = ".".join(transaction._table.name())
        raise iceberg.TableAlreadyExistsError(f"Table already exists: {name}")
    raise ConditionFailed("another writer changed the table, and nothing was stored: try again")
