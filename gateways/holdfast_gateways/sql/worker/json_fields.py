"""Stores JSON as Iceberg strings, whose field ids a table property lists."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pyarrow as pa
from pydantic import TypeAdapter, ValidationError
from pyiceberg.io.pyarrow import schema_to_pyarrow
from pyiceberg.schema import Schema
from pyiceberg.table import Transaction

from holdfast.errors import InvalidArgument
from holdfast_gateways.sql.engine.types import JSON, has_json, plain_type
from holdfast_gateways.sql.sources.iceberg import id_of
from holdfast_gateways.tables.corrections import iceberg_schema
from holdfast_gateways.tables.topics import marks

_ANY: TypeAdapter[Any] = TypeAdapter(Any)


def with_strings(columns: pa.Schema) -> Schema:
    """Converts storable columns to Iceberg's. Their fields have no ids yet."""
    return iceberg_schema(pa.schema(it.with_type(plain_type(it.type)) for it in columns))


def json_ids(columns: pa.Schema, schema: Schema) -> set[int]:
    """Returns the ids that the JSON fields of `columns` have in `schema`."""

    def found(kind: pa.DataType, field: pa.Field) -> Iterator[int]:
        if kind == JSON:
            yield id_of(field) or 0
        for at in range(kind.num_fields):
            yield from found(kind.field(at).type, field.type.field(at))

    stored = schema_to_pyarrow(schema)
    return {each for it in columns for each in found(it.type, stored.field(it.name))}


def mark_json(transaction: Transaction, columns: pa.Schema) -> None:
    """Records the JSON fields of columns that a transaction has just created."""
    metadata = transaction.table_metadata
    if ids := json_ids(columns, metadata.schema()):
        ids |= marks.field_ids(metadata, marks.JSON_FIELDS)
        transaction.set_properties({marks.JSON_FIELDS: marks.listed(ids)})


def check_json(values: pa.Array, kind: pa.DataType, column: str) -> None:
    """Raises if a JSON field has other text. DuckDB's cast would accept `[1,]`, for example."""
    if kind == JSON:
        try:
            for text in values.drop_null().to_pylist():
                _ANY.validate_json(text)
        except ValidationError:
            raise InvalidArgument(
                f"column {column!r} holds JSON, and {text[:60]!r} is not valid JSON"
            ) from None
    elif has_json(kind) and pa.types.is_struct(kind):
        for child, field in zip(values.flatten(), kind, strict=True):
            check_json(child, field.type, column)
    elif has_json(kind):  # A map is a list of structs.
        check_json(
            values.cast(pa.large_list(values.type.field(0))).flatten(), kind.field(0).type, column
        )
