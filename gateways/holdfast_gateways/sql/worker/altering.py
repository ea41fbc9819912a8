"""ALTER TABLE's changes of columns. No file is rewritten, because files know columns by id."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from pyiceberg import types as t
from pyiceberg.exceptions import CommitFailedException
from pyiceberg.table.metadata import TableMetadata
from pyiceberg.table.update.schema import UpdateSchema

from holdfast.errors import AlreadyExists, InvalidArgument, NotFound
from holdfast_gateways.sql.sources.catalog import Name
from holdfast_gateways.sql.sources.scope import Scope
from holdfast_gateways.sql.syntax.statements import Statement
from holdfast_gateways.sql.worker.definitions import declared_schema
from holdfast_gateways.sql.worker.row_changes import attempts, kept_changing
from holdfast_gateways.tables.corrections import iceberg_schema
from holdfast_gateways.tables.topics.columns import check_schema

_Fields = Sequence[t.NestedField]
_WIDER = ((t.IntegerType(), t.LongType()), (t.FloatType(), t.DoubleType()))
_REWRITE = "write the table again with CREATE OR REPLACE TABLE ... AS SELECT"


def alter_columns(scope: Scope, name: Name, statement: Statement) -> None:
    """Adds, renames, widens or drops columns, and repeats that after a conflict."""
    declared: _Fields = ()
    if statement.kind in ("add_columns", "widen_column"):
        is_added = statement.kind == "add_columns"
        declared = iceberg_schema(declared_schema(scope, statement.sql, is_added)).fields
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
            _change(update, metadata, statement, declared)
        new = transaction.table_metadata
        _check_mapping(metadata, new)
        if any(it.startswith("holdfast.topic.") for it in metadata.properties):
            check_schema(new.schema())
        with suppress(CommitFailedException):
            transaction.commit_transaction()
            return
    raise kept_changing()


def _change(
    update: UpdateSchema, metadata: TableMetadata, statement: Statement, declared: _Fields
) -> None:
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
            _check_wider(path, field.field_type, declared[0].field_type)
            update.update_column(path, declared[0].field_type)
        else:
            dropped.add(field.field_id)
            if dropped >= {it.field_id for it in siblings}:
                whole = "struct" if parts[1:] else "table"
                raise InvalidArgument(f"{path!r} is the last column of its {whole}: drop that")
            update.delete_column(path)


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


def _check_wider(path: str, old: t.IcebergType, new: t.IcebergType) -> None:
    """Allows what Iceberg's specification does. pyiceberg would also change a decimal's scale."""
    if isinstance(old, t.DecimalType) and isinstance(new, t.DecimalType):
        is_wider = new.scale == old.scale and new.precision >= old.precision
    else:
        is_wider = (old, new) in _WIDER or (old.is_primitive and old == new)
    if not is_wider:
        raise InvalidArgument(
            f"column {path!r} cannot change from {old} to {new}. Only INT widens to BIGINT, REAL "
            f"to DOUBLE, and a DECIMAL to more digits of the same scale: {_REWRITE}"
        )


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
