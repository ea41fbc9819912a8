"""ALTER TABLE's changes of columns. Files know columns by id, so only retyping rewrites them."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

import pyarrow as pa
from pyiceberg import types as t
from pyiceberg.exceptions import CommitFailedException
from pyiceberg.table.metadata import TableMetadata
from pyiceberg.table.update.schema import UpdateSchema

from holdfast.errors import AlreadyExists, InvalidArgument, NotFound
from holdfast_gateways.sql.engine.types import JSON, has_json
from holdfast_gateways.sql.sources.catalog import Name
from holdfast_gateways.sql.sources.scope import Scope
from holdfast_gateways.sql.syntax.statements import Statement
from holdfast_gateways.sql.worker.definitions import declared_schema
from holdfast_gateways.sql.worker.json_fields import mark_json, with_strings
from holdfast_gateways.sql.worker.row_changes import attempts, kept_changing
from holdfast_gateways.tables import Warehouse
from holdfast_gateways.tables.topics import marks
from holdfast_gateways.tables.topics.columns import check_schema
from holdfast_gateways.tables.topics.retyping import change_type

_Fields = Sequence[t.NestedField]
_WIDER = ((t.IntegerType(), t.LongType()), (t.FloatType(), t.DoubleType()))
_REWRITE = "write the table again with CREATE OR REPLACE TABLE ... AS SELECT"


def alter_columns(scope: Scope, name: Name, statement: Statement) -> None:
    """Adds, renames, widens or drops columns, and repeats that after a conflict."""
    columns = pa.schema([])
    if statement.kind in ("add_columns", "widen_column"):
        columns = declared_schema(scope, statement.sql, statement.kind == "add_columns")
    declared = with_strings(columns).fields
    if statement.kind == "widen_column" and len(declared) > 1:
        raise InvalidArgument("ALTER COLUMN changes one column at a time")
    for table in attempts(scope, name):
        metadata, transaction = table.metadata, table.transaction()
        with transaction.update_schema() as update:
            for field in declared if statement.kind == "add_columns" else ():
                is_taken = _named(metadata.schema().fields, field.name)
                if not (is_taken and "optional" in statement.clauses):
                    _check_free(metadata.schema().fields, field.name)
                    update.add_column((field.name,), field.field_type, field.doc)
            retyped = _change(update, metadata, statement, columns)
        if retyped:
            warehouse, is_json = Warehouse(scope.volume(name.volume)), columns.types == [JSON]
            change_type(warehouse, name.identifier, retyped, declared[0].field_type, is_json)
            return
        if statement.kind == "add_columns":
            added = (it for it in columns if not _named(metadata.schema().fields, it.name))
            mark_json(transaction, pa.schema(added))
        new = transaction.table_metadata
        _check_mapping(metadata, new)
        if marks.topics_of(metadata):
            check_schema(new.schema())
        with suppress(CommitFailedException):
            transaction.commit_transaction()
            return
    raise kept_changing()


def _change(
    update: UpdateSchema, metadata: TableMetadata, statement: Statement, columns: pa.Schema
) -> int | None:
    """Stages a change, or returns the id of a field of a topic's table that must be retyped."""
    schema, dropped = metadata.schema(), set()
    partitions = {it.source_id for spec in metadata.partition_specs for it in spec.fields}
    for parts in statement.columns:
        siblings: _Fields = schema.fields
        for part in parts[:-1]:
            siblings = _inner(parent.field_type) if (parent := _named(siblings, part)) else ()
        if (field := _named(siblings, parts[-1])) is None:
            if "optional" in statement.clauses:
                continue
            raise NotFound(f"the table has no column {'.'.join(parts)!r}")
        path = schema.find_column_name(field.field_id) or ""
        if any(f"{schema.find_column_name(it)}.".startswith(f"{path}.") for it in partitions):
            raise InvalidArgument(
                f"the table is or was partitioned by {path!r}, so that column cannot change: copy "
                "the rows to a new table with CREATE TABLE ... AS SELECT"
            )
        if statement.kind == "rename_column":
            _check_free([it for it in siblings if it is not field], statement.options["to"])
            update.rename_column(path, statement.options["to"])
        elif statement.kind == "widen_column":
            old, new = field.field_type, with_strings(columns).fields[0].field_type
            is_json = columns.types == [JSON]
            if has_json(columns.types[0]) and not is_json:
                raise InvalidArgument("ALTER COLUMN takes JSON only as the whole type of a field")
            was_json = field.field_id in marks.field_ids(metadata, marks.JSON_FIELDS)
            is_wider = was_json == is_json and _is_wider(old, new)
            is_from_value = marks.topics_of(metadata) and not path.startswith(marks.PREFIX)
            if is_from_value and (old == new or not is_wider):
                return field.field_id
            if not is_wider:
                raise InvalidArgument(
                    f"column {path!r} cannot change from {'JSON' if was_json else old} to "
                    f"{'JSON' if is_json else new}. Only INT widens to BIGINT, REAL to DOUBLE, and "
                    f"a DECIMAL to more digits of the same scale: {_REWRITE}"
                )
            update.update_column(path, new)
        else:
            dropped.add(field.field_id)
            if dropped >= {it.field_id for it in siblings}:
                whole = "struct" if parts[1:] else "table"
                raise InvalidArgument(f"{path!r} is the last column of its {whole}: drop that")
            update.delete_column(path)
    return None


def _named(fields: _Fields, name: str) -> t.NestedField | None:
    """Returns the field with a name. As in a query, case matters only if two fields need it."""
    alike = [it for it in fields if it.name.lower() == name.lower()]
    return min(alike, key=lambda it: it.name != name, default=None)


def _inner(kind: t.IcebergType) -> _Fields:
    """Returns the fields of a struct, or of the structs in a list or a map."""
    if isinstance(kind, t.ListType | t.MapType):
        return _inner(kind.element_type if isinstance(kind, t.ListType) else kind.value_type)
    return kind.fields if isinstance(kind, t.StructType) else ()


def _check_free(siblings: _Fields, name: str) -> None:
    if name[:1] in ("", "#"):
        raise InvalidArgument(f"a column's name cannot be empty or start with #: {name!r}")
    if _named(siblings, name):
        raise AlreadyExists(f"the table already has a column {name!r}")


def _is_wider(old: t.IcebergType, new: t.IcebergType) -> bool:
    """Allows what Iceberg's specification does. pyiceberg would also change a decimal's scale."""
    if isinstance(old, t.DecimalType) and isinstance(new, t.DecimalType):
        return new.scale == old.scale and new.precision >= old.precision
    return (old, new) in _WIDER or (old.is_primitive and old == new)


def _check_mapping(old: TableMetadata, new: TableMetadata) -> None:
    """Raises if a name would pass to another column, although added files know columns by name."""
    pending = [([*(old.name_mapping() or ())], [*(new.name_mapping() or ())])]
    while pending:
        before, after = pending.pop()
        by_id = {it.field_id: it for it in after}
        for field in before:
            kept = by_id.get(field.field_id)
            if kept is None or not set(field.names) <= set(kept.names):
                raise InvalidArgument(
                    "files that were added to the table have used that name for their column "
                    f"{field.names[-1]!r}: choose a new name"
                )
            pending.append((field.fields, kept.fields))
