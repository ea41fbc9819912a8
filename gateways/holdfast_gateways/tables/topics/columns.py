"""The columns of a topic's table: those of the record, and those of its value's fields."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import count
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
from pyiceberg import types as t
from pyiceberg.io.pyarrow import schema_to_pyarrow
from pyiceberg.schema import Schema, assign_fresh_schema_ids
from pyiceberg.table.metadata import TableMetadata

from holdfast.errors import FailedPrecondition
from holdfast_gateways.tables.topics.arrays import Column, array_of

_TIMESTAMP_MS_END = 253_402_300_800_000
"""The start of the year 10000, which Python's readers cannot represent."""
_PREFIX = "_record_"
_HEADER = t.StructType(
    t.NestedField(1, "key", t.StringType()), t.NestedField(2, "value", t.BinaryType())
)
_OF_RECORDS: dict[str, t.IcebergType] = {
    "topic": t.StringType(),
    "partition": t.IntegerType(),
    "offset": t.LongType(),
    "timestamp": t.TimestamptzType(),
    "key": t.BinaryType(),
    "headers": t.ListType(3, _HEADER, element_required=False),
    "value": t.BinaryType(),
    "error": t.StringType(),
}
RECORD_SCHEMA = assign_fresh_schema_ids(
    Schema(
        *(
            t.NestedField(at, _PREFIX + name, kind)
            for at, (name, kind) in enumerate(_OF_RECORDS.items(), 4)
        )
    )
)
"""The schema with which a topic's table is created."""
_INFERRED: dict[str, t.IcebergType] = {
    "boolean": t.BooleanType(),
    "long": t.LongType(),
    "double": t.DoubleType(),
    "string": t.StringType(),
}


def value_fields(schema: Schema) -> Any:
    """Returns the columns into which values go, as `RecordColumns` takes them.

    Raises FailedPrecondition if the table could not take every record.
    """
    own = {it.name: it for it in RECORD_SCHEMA.fields}
    for field in schema.fields:
        if field.required:
            raise FailedPrecondition(
                f"the table's column {field.name!r} is NOT NULL, so a record that does not fit "
                "could not be kept: make it optional"
            )
        if field.name in own and _described(field)[1:] != _described(own[field.name])[1:]:
            raise FailedPrecondition(
                f"the table's column {field.name!r} must have the type {own[field.name].field_type}"
            )
    others = [_described(it) for it in schema.fields if it.name not in own]
    return "", "struct", 0, 0, False, others


def _described(field: t.NestedField) -> Any:
    kind = field.field_type
    name = str(kind).partition("<")[0].partition("(")[0]
    digits = (kind.precision, kind.scale) if isinstance(kind, t.DecimalType) else (0, 0)
    return field.name, name, *digits, field.required, list(map(_described, _children(kind)))


def _children(kind: t.IcebergType) -> Sequence[t.NestedField]:
    if isinstance(kind, t.ListType):
        return [kind.element_field]
    if isinstance(kind, t.MapType):
        return [kind.key_field, kind.value_field]
    return kind.fields if isinstance(kind, t.StructType) else ()


def extended_schema(metadata: TableMetadata, fields: Column) -> Schema:
    """Returns the table's schema with the record's columns, and with those of new fields."""
    old, ids = metadata.schema(), count(metadata.last_column_id + 1)
    lacking = Schema(*(it for it in RECORD_SCHEMA.fields if it.name not in old.column_names))
    own = assign_fresh_schema_ids(lacking, lambda: next(ids)).fields
    columns = _extended_fields([*old.fields, *own], fields, ids)
    return Schema(*columns, schema_id=old.schema_id, identifier_field_ids=old.identifier_field_ids)


def _extended_fields(
    old: Sequence[t.NestedField], parent: Column, ids: Iterator[int]
) -> list[t.NestedField]:
    fields = {it.name: it for it in old}
    for column in map(Column._make, parent.children):
        field = fields.get(column.name)
        if (kind := _extended(field.field_type if field else None, column, ids)) is not None:
            field = field or t.NestedField(next(ids), column.name, kind)
            fields[column.name] = field.model_copy(update={"field_type": kind})
    return list(fields.values())


def _extended(old: Any, column: Column, ids: Iterator[int]) -> t.IcebergType | None:
    """Returns a column's type with its new fields, or None if it is new and has no typed value."""
    if column.kind == "struct":
        fields = _extended_fields(old.fields if old is not None else (), column, ids)
        return t.StructType(*fields) if fields else old
    if column.kind == "map":
        value = _extended(old.value_type, Column._make(column.children[1]), ids)
        return t.MapType(old.key_id, old.key_type, old.value_id, value, old.value_required)
    if column.kind != "list":
        return _INFERRED.get(column.kind) if old is None else old
    element = _extended(old and old.element_type, Column._make(column.children[0]), ids)
    if old is not None:
        return t.ListType(old.element_id, element, old.element_required)
    return None if element is None else t.ListType(next(ids), element, element_required=False)


def rows_of(schema: Schema, topic: str, columns: Sequence[Column]) -> pa.Table:
    """Returns what `RecordColumns` has gathered, in the schema that was extended for it."""
    *of_records, fields = columns
    found = {_PREFIX + it.name: it for it in of_records}
    found |= {it.name: it for it in map(Column._make, fields.children)}
    arrow, arrays = schema_to_pyarrow(schema, {}, False), []
    for field in arrow:
        if field.name == f"{_PREFIX}topic":
            arrays.append(pa.repeat(pa.scalar(topic, field.type), len(fields.valid)))
        elif field.name == f"{_PREFIX}timestamp":
            times = array_of(found[field.name], pa.int64())
            is_time = pc.and_(pc.greater_equal(times, 0), pc.less(times, _TIMESTAMP_MS_END))
            arrays.append(pc.if_else(is_time, pc.multiply(times, 1000), None).cast(field.type))
        else:
            arrays.append(array_of(found[field.name], field.type))
    return pa.Table.from_arrays(arrays, schema=arrow)
