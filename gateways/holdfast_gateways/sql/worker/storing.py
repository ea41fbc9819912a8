"""The types in which a table stores Arrow's values, and the conversions to them."""

from __future__ import annotations

from functools import partial

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from pyarrow import types

from holdfast.errors import InvalidArgument
from holdfast_gateways.sql.engine.types import plain_type

_WIDENED = {
    pa.uint32(): pa.int64(),
    pa.uint64(): pa.decimal128(20, 0),
    pa.float16(): pa.float32(),
    pa.date64(): pa.date32(),
}


def storable_schema(schema: pa.Schema, null_type: pa.DataType | None = None) -> pa.Schema:
    """Returns the schema in Iceberg's types. `null_type` is for columns that hold only nulls."""
    names, fields = set(), []
    for field in schema:
        if field.name.lower() in names:
            raise InvalidArgument(f"two columns have the name {field.name}: rename one")
        names.add(field.name.lower())
        metadata = field.metadata or {}
        extension = getattr(field.type, "extension_name", "").encode()
        if b"pandas.period" in (extension, metadata.get(b"ARROW:extension:name")):
            raise InvalidArgument(f"column {field.name!r} has periods: use dt.to_timestamp()")
        kind = plain_type(field.type, partial(_storable, field.name, null_type), keeps_json=True)
        _check_structs(kind, field.name)
        unit = {"doc": "microseconds"} if types.is_duration(field.type) else {}
        fields.append(pa.field(field.name, kind, field.nullable, metadata | unit))
    return pa.schema(fields)


def _check_structs(kind: pa.DataType, column: str) -> None:
    if types.is_struct(kind) and len({it.lower() for it in kind.names}) < max(1, len(kind)):
        raise InvalidArgument(
            f"column {column!r} has a struct without fields, or with two of the same name"
        )
    for at in range(kind.num_fields):
        _check_structs(kind.field(at).type, column)


def _storable(column: str, null_type: pa.DataType | None, kind: pa.DataType) -> pa.DataType:
    if types.is_null(kind):
        if null_type is None:
            raise InvalidArgument(f"column {column!r} holds only NULL, and has no type: CAST it")
        return null_type
    if types.is_timestamp(kind):
        return pa.timestamp("us", kind.tz and "UTC")
    if types.is_time(kind):
        return pa.time64("us")
    if types.is_duration(kind):
        return pa.int64()
    if types.is_decimal(kind) and 0 <= kind.scale <= kind.precision <= 38:
        return pa.decimal128(kind.precision, kind.scale)
    if types.is_decimal(kind) or types.is_interval(kind) or types.is_union(kind):
        raise InvalidArgument(f"a table cannot hold the {kind} of column {column!r}: convert it")
    return _WIDENED.get(kind, kind)


def stored(values: pa.Array, kind: pa.DataType, path: str) -> pa.Array:
    """Converts a column to a table's type. Raises InvalidArgument if a value would change.

    Fields of structs are matched by name. Times and floats are rounded to the column's precision.
    """
    given, inner = values.type, partial(stored, path=path)
    if given == kind:
        return values
    if values.null_count == len(values):
        return pa.nulls(len(values), kind)
    if isinstance(given, pa.BaseExtensionType):
        return inner(values.storage, kind)
    if types.is_run_end_encoded(given):
        return inner(pc.run_end_decode(values), kind)
    if types.is_dictionary(given):
        words, is_view = values.dictionary, given.value_type in (pa.string_view(), pa.binary_view())
        words = words.cast(plain_type(words.type)) if is_view else words
        return inner(words.take(values.indices), kind)
    mask = values.is_null() if values.null_count else None
    if types.is_struct(given) and types.is_struct(kind):
        found = {it.name: values.field(at) for at, it in enumerate(given)}
        if unknown := found.keys() - set(kind.names):
            raise InvalidArgument(f"the table's column {path!r} has no field {min(unknown)!r}")
        children = [
            inner(found.get(it.name, pa.nulls(len(values))), it.type, path=f"{path}.{it.name}")
            for it in kind
        ]
        return pa.StructArray.from_arrays(children, fields=[*kind], mask=mask)
    if types.is_map(given) and types.is_map(kind):
        start, end = (offsets := values.offsets.to_numpy())[[0, -1]]
        keys = inner(values.keys[start:end], kind.key_type)
        items = inner(values.items[start:end], kind.item_type)
        return pa.MapArray.from_arrays(offsets - start, keys, items, kind, mask=mask)
    if hasattr(given, "value_type") and types.is_large_list(kind):
        ends = np.cumsum(pc.list_value_length(values).fill_null(0).to_numpy())
        items = inner(values.flatten(), kind.value_type)
        return pa.LargeListArray.from_arrays(np.append(0, ends), items, kind, mask=mask)
    try:
        return _converted(values, kind)
    except pa.ArrowException as error:
        raise InvalidArgument(
            f"column {path!r} cannot be stored as {plain_type(kind)} without a loss ({error}): "
            "round or convert it first"
        ) from None


def _converted(values: pa.Array, kind: pa.DataType) -> pa.Array:
    given = values.type
    if types.is_duration(given) and kind == pa.int64():
        return values.cast(pa.duration("us"), safe=given.unit != "ns").cast(kind)
    if types.is_integer(given) and types.is_decimal(kind):  # Arrow wants room for any integer.
        return values.cast(pa.decimal128(20, 0)).cast(kind)
    options = pc.CastOptions(kind)
    options.allow_time_truncate = kind != pa.date32()
    result = pc.cast(values, options=options)
    if {plain_type(given), plain_type(kind)} & {pa.string(), pa.binary()}:
        return result
    if types.is_temporal(given) != types.is_temporal(kind) or types.is_duration(given):
        raise pa.ArrowTypeError(f"it has the type {given}")
    # Arrow silently rounds floats, drops the time of a day, and makes any number a boolean.
    if types.is_floating(given) and types.is_floating(kind):
        differs = pc.and_(pc.is_inf(result), pc.is_finite(values))
    elif given in (pa.float32(), pa.float64()) or kind in (pa.date32(), pa.bool_()):
        back = (result.cast(pa.string()) if types.is_decimal(kind) else result).cast(given)
        differs = pc.and_(pc.not_equal(back, values), pc.equal(values, values))
    elif types.is_decimal(given) and types.is_floating(kind):
        differs = pc.not_equal(result.cast(pa.string()).cast(given), values)
    elif types.is_timestamp(given) and types.is_time(kind):
        differs = values.is_valid()
    else:
        return result
    if pc.any(differs).as_py():
        raise pa.ArrowInvalid(f"{values.filter(differs)[0]} would change")
    return result
