"""Runs the statements that change tables, namespaces or files. Each statement is one commit."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress

import pyarrow as pa
from pyiceberg import exceptions as iceberg
from pyiceberg.table import Transaction
from pyiceberg.table.update import SetPropertiesUpdate

from holdfast.errors import ConditionFailed, InvalidArgument
from holdfast_gateways.sql.sources.catalog import Name, table_name
from holdfast_gateways.sql.sources.scope import Scope
from holdfast_gateways.sql.syntax.statements import COLUMN_CHANGES, ROW_CHANGES, Statement
from holdfast_gateways.sql.worker.altering import alter_columns
from holdfast_gateways.sql.worker.commits import Outcome, commit, outcome_of
from holdfast_gateways.sql.worker.definitions import declared_schema, redefine
from holdfast_gateways.sql.worker.exports import copy_to_file
from holdfast_gateways.sql.worker.inserts import inserted_batches
from holdfast_gateways.sql.worker.json_fields import mark_json, with_strings
from holdfast_gateways.sql.worker.query import Query
from holdfast_gateways.sql.worker.restoring import restore
from holdfast_gateways.sql.worker.row_changes import change_rows
from holdfast_gateways.sql.worker.storing import storable_schema
from holdfast_gateways.sql.worker.writing import FileWriter
from holdfast_gateways.tables import Warehouse
from holdfast_gateways.tables.corrections import table_of
from holdfast_gateways.tables.maintenance import maintain_table

_NOTHING_TO_DO: dict[str, type[Exception]] = {
    "create": iceberg.TableAlreadyExistsError,
    "create_as": iceberg.TableAlreadyExistsError,
    "create_schema": iceberg.NamespaceAlreadyExistsError,
    "drop": iceberg.NoSuchTableError,
    "drop_schema": iceberg.NoSuchNamespaceError,
}
"""The error that IF EXISTS or IF NOT EXISTS suppresses, for each kind of statement."""


def run_change(scope: Scope, statement: Statement, rows: Sequence[Sequence[pa.Scalar]]) -> Outcome:
    """Runs a statement for each row of parameters."""
    kind = statement.kind
    if len(rows) != 1 and kind not in ("insert", *ROW_CHANGES):
        raise InvalidArgument(
            "only INSERT INTO, DELETE, UPDATE and MERGE take several rows of parameters"
        )
    if kind == "copy":
        query = Query(scope, statement, rows[0])
        return Outcome(copy_to_file(scope, query, statement.options))
    name = table_name(scope, statement.target)
    if kind in ROW_CHANGES:
        outcomes = [change_rows(scope, name, statement, row) for row in rows]
        first = next(filter(None, (it.previous_snapshot_id for it in outcomes)), None)
        return Outcome(sum(it.rows for it in outcomes), first)
    if kind in COLUMN_CHANGES:
        alter_columns(scope, name, statement)
        return Outcome(0)
    if kind == "restore":
        return restore(scope, name, statement, rows[0])
    if kind == "optimize":
        warehouse, limits = Warehouse(scope.volume(name.volume)), scope.limits
        report = maintain_table(
            warehouse,
            name.identifier,
            memory_bytes=limits.memory_bytes,
            rewrite_s=limits.time_s / 2,
        )
        return Outcome(report.files_rewritten)
    if kind in ("insert", "overwrite"):
        transaction = scope.table(name.volume, name.identifier).transaction()
        batches = inserted_batches(scope, statement, rows)
        return _store(scope, transaction, batches, replaces=kind == "overwrite")
    with suppress(*[_NOTHING_TO_DO[kind]] if "optional" in statement.clauses else []):
        if kind in ("create", "create_as"):
            return Outcome(_create(scope, name, statement, rows[0]).rows)
        _change_catalog(Warehouse(scope.volume(name.volume)), name, statement)
    return Outcome(0)


def ingest(
    scope: Scope, name: Name, rows: pa.RecordBatchReader, create: bool, existing: str
) -> int:
    """Adds rows to a table, and returns their number.

    Args:
        scope: The call's scope.
        name: The table's full name.
        rows: The rows. Their columns are matched with the table's by name.
        create: Whether to create a missing table, and its namespace.
        existing: What to do with an existing table: "fail", "append" or "replace".
    """
    schema = storable_schema(rows.schema, null_type=pa.string())
    transaction = _open(scope, name, schema, create, existing, {})
    if existing == "replace":
        redefine(transaction, schema, None)
    return _store(scope, transaction, rows, existing == "replace", existing == "fail").rows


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


def _create(scope: Scope, name: Name, statement: Statement, values: Sequence[pa.Scalar]) -> Outcome:
    batches: Iterable[pa.RecordBatch] = ()
    if statement.kind == "create":
        schema = declared_schema(scope, statement.sql)
    else:
        query = Query(scope, statement, values)
        batches = query.batches(result := query.schema())
        schema = storable_schema(result)
    replaces = "replace" in statement.clauses
    existing = "replace" if replaces else "fail"
    transaction = _open(scope, name, schema, True, existing, statement.options)
    redefine(transaction, schema, statement.partitioning)
    return _store(scope, transaction, batches, replaces, must_be_new=not replaces)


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
    transaction = warehouse.create_table_transaction(
        identifier, with_strings(schema), properties=dict(properties)
    )
    mark_json(transaction, schema)
    return transaction


def _store(
    scope: Scope,
    transaction: Transaction,
    batches: Iterable[pa.RecordBatch],
    replaces: bool,
    must_be_new: bool = False,
) -> Outcome:
    with FileWriter(scope, transaction) as writer:
        writer.write(batches, are_new=True)
        files = writer.flush()
    if committed := commit(transaction, files, None if replaces else ()):
        count = sum(file.record_count for file in files)
        return outcome_of(count, committed) if replaces else Outcome(count)
    writer.discard()
    if must_be_new:
        name = ".".join(table_of(transaction).name())
        raise iceberg.TableAlreadyExistsError(f"Table already exists: {name}")
    raise ConditionFailed("another writer changed the table, and nothing was stored: try again")
