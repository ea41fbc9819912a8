"""The columns of a topic's table that describe the record itself."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
from pyiceberg import types as t
from pyiceberg.io.pyarrow import schema_to_pyarrow
from pyiceberg.schema import Schema, assign_fresh_schema_ids

from holdfast.errors import FailedPrecondition
from holdfast_gateways.tables.topics import marks
from holdfast_gateways.tables.topics.arrays import Column, array_of

_TIMESTAMP_MS_END = 253_402_300_800_000
"""The start of the year 10000, which Python's readers cannot represent."""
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
            t.NestedField(at, marks.PREFIX + name, kind)
            for at, (name, kind) in enumerate(_OF_RECORDS.items(), 4)
        )
    )
)
"""The schema with which a topic's table is created."""
MISFITS_COLUMN = t.NestedField(1, marks.MISFITS, t.ListType(2, t.StringType(), False))
EXTRA_COLUMN = t.NestedField(3, marks.EXTRA, t.MapType(4, t.StringType(), 5, t.StringType(), False))
OWN_COLUMNS = {it.name: it for it in (*RECORD_SCHEMA.fields, MISFITS_COLUMN, EXTRA_COLUMN)}
"""All columns that take no field of the value. The last two are added when they are needed."""


def check_schema(schema: Schema) -> None:
    """Raises FailedPrecondition if a table with this schema could not take every record."""
    for field in schema.fields:
        if field.required:
            raise FailedPrecondition(
                f"the table's column {field.name!r} is NOT NULL, so a record that does not fit "
                "could not be kept: make it optional"
            )
        if (own := OWN_COLUMNS.get(field.name)) and arrow_type(field) != arrow_type(own):
            raise FailedPrecondition(
                f"the table's column {field.name!r} must have the type {own.field_type}"
            )


def arrow_type(field: t.NestedField) -> pa.DataType:
    """Returns the type in which pyiceberg writes a field."""
    return schema_to_pyarrow(Schema(field), {}, False).types[0]


def records_of(topic: str, gathered: Sequence[Any]) -> pa.Table:
    """Returns what `RecordColumns` has gathered, in the columns of `RECORD_SCHEMA`."""
    found = {marks.PREFIX + it.name: it for it in map(Column._make, gathered)}
    arrow, arrays = schema_to_pyarrow(RECORD_SCHEMA, {}, False), []
    for field in arrow:
        if field.name == marks.TOPIC:
            arrays.append(pa.repeat(pa.scalar(topic, field.type), len(found[marks.OFFSET].valid)))
        elif field.name == marks.TIMESTAMP:
            times = array_of(found[field.name], pa.int64())
            is_time = pc.and_(pc.greater_equal(times, 0), pc.less(times, _TIMESTAMP_MS_END))
            arrays.append(pc.if_else(is_time, pc.multiply(times, 1000), None).cast(field.type))
        else:
            arrays.append(array_of(found[field.name], field.type))
    return pa.Table.from_arrays(arrays, schema=arrow)
