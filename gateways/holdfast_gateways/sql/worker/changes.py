"""Runs the statements that change tables, namespaces or files. Each statement is one commit."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import IO

import pyarrow as pa
import pyarrow.parquet as pq
from pyiceberg import exceptions as iceberg
from pyiceberg.table import Transaction
from pyiceberg.table.update import SetPropertiesUpdate
from pyiceberg.types import FixedType, UUIDType

from holdfast.errors import AlreadyExists, ConditionFailed, InvalidArgument
from holdfast_gateways.sql.sources.catalog import Name, table_name
from holdfast_gateways.sql.sources.files import SCHEME
from holdfast_gateways.sql.sources.scope import Scope
from holdfast_gateways.sql.syntax.statements import ROW_CHANGES, Statement
from holdfast_gateways.sql.worker.commits import Outcome, commit, outcome_of
from holdfast_gateways.sql.worker.definitions import declared_schema, redefine, storable_schema
from holdfast_gateways.sql.worker.query import Query
from holdfast_gateways.sql.worker.restoring import restore
from holdfast_gateways.sql.worker.row_changes import attempts, change_rows, kept_changing
from holdfast_gateways.sql.worker.writing import FileWriter
from holdfast_gateways.tables import Warehouse
from holdfast_gateways.tables.corrections import iceberg_schema, table_of
from holdfast_gateways.tables.maintenance import maintain_table
from holdfast_kvstore.runtime.grouping import grouped
from holdfast_kvstore.sql.sql_values import rows_of, text_of

_NOTHING_TO_DO: dict[str, type[Exception]] = {
    "create": iceberg.TableAlreadyExistsError,
    "create_as": iceberg.TableAlreadyExistsError,
    "create_schema": iceberg.NamespaceAlreadyExistsError,
    "drop": iceberg.NoSuchTableError,
    "drop_schema": iceberg.NoSuchNamespaceError,
}
"""The error that IF EXISTS or IF NOT EXISTS suppresses, for each kind of statement."""
_ROW_GROUP_BYTES = 64 << 20


def run_change(scope: Scope, statement: Statement, rows: Sequence[Sequence[pa.Scalar]]) -> Outcome:
    """Runs a statement for each row of parameters."""
    kind = statement.kind
    if len(rows) != 1 and kind not in ("insert", *ROW_CHANGES):
        raise InvalidArgument(
            "only INSERT INTO, DELETE, UPDATE and MERGE take several rows of parameters"
        )
    if kind == "copy":
        query = Query(scope, statement).bind(rows[0])
        return Outcome(copy_to_file(scope, query, statement.options))
    name = table_name(scope, statement.target)
    if kind in ROW_CHANGES:
        outcomes = [change_rows(scope, name, statement, row) for row in rows]
        first = next(filter(None, (it.previous_snapshot_id for it in outcomes)), None)
        return Outcome(sum(it.rows for it in outcomes), first)
    if kind == "add_columns":
        _add_columns(scope, name, statement)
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
        query = Query(scope, statement)
        batches = (batch for row in rows for batch in query.bind(row).batches(query.schema()))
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
    schema = storable_schema(rows.schema, [it.name for it in rows.schema if it.type == pa.uuid()])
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


def _add_columns(scope: Scope, name: Name, statement: Statement) -> None:
    """Adds columns to the schema. No file is rewritten, because a missing column reads as null."""
    fields = iceberg_schema(declared_schema(scope, statement.sql, is_added=True)).fields
    if reserved := [it.name for it in fields if it.name[:1] in ("", "#")]:
        raise InvalidArgument(f"a column's name cannot be empty or start with #: {reserved[0]!r}")
    for table in attempts(scope, name):
        update, names = table.update_schema(), {it.name for it in table.schema().fields}
        for field in fields:
            if field.name not in names:
                update.add_column((field.name,), field.field_type, field.doc)
            elif "optional" not in statement.clauses:
                raise AlreadyExists(f"table {name.table} already has a column {field.name!r}")
        scope.begin_commit()
        with suppress(iceberg.CommitFailedException):
            return update.commit()
    raise kept_changing()


def _create(scope: Scope, name: Name, statement: Statement, values: Sequence[pa.Scalar]) -> Outcome:
    batches: Iterable[pa.RecordBatch] = ()
    if statement.kind == "create":
        schema = declared_schema(scope, statement.sql)
    else:
        query = Query(scope, statement).bind(values)
        batches = query.batches(result := query.schema())
        schema = storable_schema(result, _uuid_columns(scope, query, result))
    replaces = "replace" in statement.clauses
    existing = "replace" if replaces else "fail"
    transaction = _open(scope, name, schema, True, existing, statement.options)
    redefine(transaction, schema, statement.partitioning)
    return _store(scope, transaction, batches, replaces, must_be_new=not replaces)


def _uuid_columns(scope: Scope, query: Query, result: pa.Schema) -> set[str]:
    """Returns the columns whose 16-byte values count as UUIDs, if the query involves any UUID."""
    fields = [field for table in scope.tables.values() for field in table.schema().fields]
    if query.casts_to_uuid or any(it.field_type == UUIDType() for it in fields):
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
) -> Outcome:
    with FileWriter(scope, transaction) as writer:
        writer.write(batches)
        files = writer.flush()
    scope.begin_commit()
    if committed := commit(transaction, files, None if replaces else ()):
        count = sum(file.record_count for file in files)
        return outcome_of(count, committed) if replaces else Outcome(count)
    writer.discard()
    if must_be_new:
        name = ".".join(table_of(transaction).name())
        raise iceberg.TableAlreadyExistsError(f"Table already exists: {name}")
    raise ConditionFailed("another writer changed the table, and nothing was stored: try again")


def copy_to_file(scope: Scope, query: Query, options: Mapping[str, str]) -> int:
    """Runs COPY TO, whose file appears whole or not at all. Returns the number of rows."""
    volume, _, path = (url := options["url"]).removeprefix(SCHEME).partition("/")
    if not path or path.endswith("/") or "*" in path or "?" in path:
        raise InvalidArgument(f"COPY writes one file: {url} must be '{SCHEME}VOLUME/PATH.parquet'")
    if not (write := _WRITERS.get(options.get("format") or path.rpartition(".")[2].lower())):
        raise InvalidArgument(f"COPY cannot write {url}: its formats are {', '.join(_WRITERS)}")
    schema, count = query.schema(), 0
    if len(set(schema.names)) < len(schema):
        raise InvalidArgument("two columns have the same name: rename one with AS")
    for field in schema if write is not _write_parquet else ():
        if re.search(r"(^|[<,:] ?)(fixed_size_)?binary\b", str(field.type)):
            raise InvalidArgument(
                f"column {field.name!r} holds bytes, which only Parquet keeps: CAST a UUID to "
                "TEXT, and use encode(COLUMN, 'hex') for others"
            )

    def groups() -> Iterator[pa.Table]:
        nonlocal count
        group_bytes = min(_ROW_GROUP_BYTES, scope.limits.memory_bytes // 16)
        for batches in grouped(query.batches(schema), group_bytes, lambda it: it.nbytes):
            count += sum(map(len, batches))
            yield pa.Table.from_batches(batches)

    with scope.volume(volume).open(path, "wb") as file:
        write(file, schema, groups())
        scope.begin_commit()
    return count


def _write_parquet(file: IO[bytes], schema: pa.Schema, groups: Iterator[pa.Table]) -> None:
    with pq.ParquetWriter(file, schema, compression="zstd") as writer:
        for rows in groups:
            if rows.num_rows:
                writer.write_table(rows)


def _write_csv(file: IO[bytes], schema: pa.Schema, groups: Iterator[pa.Table]) -> None:
    """Writes CSV with every value in quotes, so that a null differs from an empty string."""

    def line(values: tuple[object, ...]) -> bytes:
        cells = (
            "" if it is None else text_of(it, "").replace('"', '""').join('""') for it in values
        )
        return f"{','.join(cells)}\n".encode()

    file.write(line(tuple(schema.names)))
    for rows in groups:
        file.write(b"".join(map(line, rows_of(rows))))


def _write_json(file: IO[bytes], schema: pa.Schema, groups: Iterator[pa.Table]) -> None:
    for rows in groups:
        objects = (dict(zip(schema.names, row, strict=True)) for row in rows_of(rows))
        file.write("".join(f"{json.dumps(it, ensure_ascii=False)}\n" for it in objects).encode())


_WRITERS = {"parquet": _write_parquet, "csv": _write_csv, "jsonl": _write_json, "json": _write_json}
