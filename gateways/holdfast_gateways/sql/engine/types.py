"""Translates between Arrow's types and DuckDB's."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache, lru_cache, partial

import duckdb
import pyarrow as pa
from duckdb.sqltypes import DuckDBPyType

from holdfast_gateways.sql.syntax.tokens import distinct_names, quoted

JSON = pa.json_()
_AS_TEXT = ("bignum", "bit", "enum", "geometry", "time with time zone", "union", "variant")
_RESULT_TYPES = {
    # DuckDB sums integers in 128 bits, which Arrow lacks. A sum beyond 64 bits is an error.
    "hugeint": pa.int64(),
    "uhugeint": pa.uint64(),
    "uuid": pa.uuid(),
    "null": pa.null(),
} | dict.fromkeys(_AS_TEXT, pa.string())


@cache
def _connection() -> duckdb.DuckDBPyConnection:
    """Returns a database for questions about types, which a call's statements cannot disturb."""
    connection = duckdb.connect(config={"threads": 1, "enable_external_access": False})
    return connection.execute("SET TimeZone = 'UTC'")


def plain_type(
    kind: pa.DataType,
    leaf: Callable[[pa.DataType], pa.DataType] | None = None,
    keeps_json: bool = False,
) -> pa.DataType:
    """Returns a type without views, dictionaries, metadata or extensions other than UUID."""
    types, inner = pa.types, partial(plain_type, leaf=leaf, keeps_json=keeps_json)
    if types.is_dictionary(kind) or types.is_run_end_encoded(kind):
        return inner(kind.value_type)
    if isinstance(kind, pa.BaseExtensionType) and kind != pa.uuid():
        return JSON if keeps_json and isinstance(kind, pa.JsonType) else inner(kind.storage_type)
    if types.is_map(kind):
        return pa.map_(inner(kind.key_type), inner(kind.item_type))
    if types.is_struct(kind):
        return pa.struct([(field.name, inner(field.type)) for field in kind])
    if hasattr(kind, "value_type"):
        return pa.list_(inner(kind.value_type))
    if kind in (pa.string_view(), pa.large_string()):
        return pa.string()
    if kind in (pa.binary_view(), pa.large_binary()):
        return pa.binary()
    return leaf(kind) if leaf else kind


def has_json(kind: pa.DataType) -> bool:
    """Returns whether a type is JSON, or has a field that is."""
    return bool(plain_type(kind) != plain_type(kind, keeps_json=True))


def client_schema(schema: pa.Schema, keeps_json: bool = False) -> pa.Schema:
    """Returns nullable columns that every client can read: a UUID is its 16 bytes."""
    leaf = {pa.uuid(): pa.binary(16)}
    return pa.schema(
        [(it.name, plain_type(it.type, lambda t: leaf.get(t, t), keeps_json)) for it in schema]
    )


def renamed(kind: pa.DataType) -> pa.DataType:
    """Numbers the fields of structs whose names are empty, or differ from another only in case."""
    if pa.types.is_map(kind):
        return pa.map_(renamed(kind.key_type), renamed(kind.item_type))
    if not pa.types.is_struct(kind):
        return pa.list_(renamed(kind.value_type)) if pa.types.is_list(kind) else kind
    fields = (renamed(it.type) for it in kind)
    return pa.struct(zip(distinct_names(kind.names), fields, strict=True))


def conformed(column: pa.Array, before: pa.DataType, after: pa.DataType) -> pa.Array:
    """Casts a column to `before`, and gives the fields of its structs the names in `after`."""
    column = column if column.type == before else column.cast(before)
    return column if before == after else column.view(after)


def sql_type(kind: pa.DataType, uuid: str = "UUID") -> str:
    """Returns the name of DuckDB's type for a plain type."""
    if pa.types.is_map(kind):
        return f"MAP({sql_type(kind.key_type, uuid)}, {sql_type(kind.item_type, uuid)})"
    if pa.types.is_struct(kind):
        fields = (f"{quoted(it.name)} {sql_type(it.type, uuid)}" for it in renamed(kind))
        return f"STRUCT({', '.join(fields)})"
    if pa.types.is_list(kind):
        return f"{sql_type(kind.value_type, uuid)}[]"
    return uuid if kind == pa.uuid() else _sql_leaf(kind)


@lru_cache(1024)
def _sql_leaf(kind: pa.DataType) -> str:
    return str(_connection().from_arrow(pa.schema({"c": kind}).empty_table()).types[0])


def arrow_type(kind: DuckDBPyType, is_wide: bool = False) -> pa.DataType:
    """Returns the plain type in which a result holds the values of one of DuckDB's types.

    An integer of 128 bits becomes a decimal if `is_wide`, and else an integer of 64 bits.
    """
    if is_wide and kind.id in ("hugeint", "uhugeint"):
        return pa.decimal128(38, 0)
    if kind.id in _RESULT_TYPES:
        return _RESULT_TYPES[kind.id]
    if kind.id not in ("list", "array", "map", "struct", "tuple"):
        return JSON if str(kind) == "JSON" else arrow_leaf(str(kind))
    children = ((name, it) for name, it in kind.children if isinstance(it, DuckDBPyType))
    inner = [(name, arrow_type(it, is_wide)) for name, it in children]
    if kind.id in ("struct", "tuple"):
        return pa.struct([(name or f"c{at}", it) for at, (name, it) in enumerate(inner)])
    return pa.map_(inner[0][1], inner[1][1]) if kind.id == "map" else pa.list_(inner[0][1])


@lru_cache(1024)
def arrow_leaf(name: str) -> pa.DataType:
    """Returns Arrow's type for the name of one of DuckDB's types that is not nested."""
    return _connection().sql(f"SELECT CAST(NULL AS {name})").to_arrow_table().schema.types[0]
