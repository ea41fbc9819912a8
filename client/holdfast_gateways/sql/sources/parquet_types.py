"""Finds the type that holds the values of two Parquet files' columns."""

from __future__ import annotations

import pyarrow as pa
from pyarrow import types

_UNITS = ("s", "ms", "us", "ns")
_INTEGER_DIGITS = {8: 3, 16: 5, 32: 10, 64: 20}


def widened(one: pa.DataType, other: pa.DataType) -> pa.DataType:
    """Takes and returns plain types. Raises TypeError if no type holds both.

    Some values do not fit the result, if `may_lose` says so.
    """
    if one == other or types.is_null(other):
        return one
    if types.is_null(one):
        return other
    if types.is_struct(one) and types.is_struct(other):
        fields = {field.name: field.type for field in one}
        for field in other:
            fields[field.name] = widened(fields.get(field.name, pa.null()), field.type)
        return pa.struct(fields)
    if types.is_list(one) and types.is_list(other):
        return pa.list_(widened(one.value_type, other.value_type))
    if types.is_map(one) and types.is_map(other):
        key = widened(one.key_type, other.key_type)
        return pa.map_(key, widened(one.item_type, other.item_type))
    if types.is_timestamp(one) and types.is_timestamp(other) and bool(one.tz) == bool(other.tz):
        unit = max(one.unit, other.unit, key=_UNITS.index)
        return pa.timestamp(unit, one.tz if one.tz == other.tz else "UTC")
    if any(map(types.is_decimal, (one, other))):
        return _decimal(one, other)
    if any(map(types.is_floating, (one, other))) and any(map(types.is_integer, (one, other))):
        return pa.float64()  # Also for a float, so that the order of the files does not matter.
    schemas = [pa.schema([("", kind)]) for kind in (one, other)]
    return pa.unify_schemas(schemas, promote_options="permissive").types[0]


def _decimal(*kinds: pa.DataType) -> pa.DataType:
    whole = scale = 0
    for kind in kinds:
        if types.is_decimal(kind):
            whole, scale = max(whole, kind.precision - kind.scale), max(scale, kind.scale)
        elif types.is_integer(kind):
            whole = max(whole, _INTEGER_DIGITS[kind.bit_width])
        else:
            raise TypeError
    if whole + scale > 76:
        raise TypeError
    return (pa.decimal128 if whole + scale <= 38 else pa.decimal256)(whole + scale, scale)


def _pairs(stored: pa.DataType, wide: pa.DataType) -> list[tuple[pa.DataType, pa.DataType]]:
    """Returns the types directly within `stored`, each with the type that it becomes."""
    if types.is_struct(stored):
        return [(field.type, wide.field(field.name).type) for field in stored]
    if types.is_map(stored):
        return [(stored.key_type, wide.key_type), (stored.item_type, wide.item_type)]
    return [(stored.value_type, wide.value_type)] if types.is_nested(stored) else []


def may_lose(stored: pa.DataType, wide: pa.DataType) -> bool:
    """Returns whether a plain type has values that its widened type rounds or cannot hold."""
    if types.is_nested(stored):
        return any(may_lose(*pair) for pair in _pairs(stored, wide))
    if types.is_timestamp(stored) or types.is_duration(stored):
        return bool(stored.unit != wide.unit)
    return stored in (pa.int64(), pa.uint64()) and stored != wide and not types.is_decimal(wide)


def is_castable(stored: pa.DataType, wide: pa.DataType, may_add: bool = True) -> bool:
    """DataFusion adds missing fields only to structs within structs and plain lists."""
    if types.is_struct(stored) and stored.num_fields < wide.num_fields and not may_add:
        return False
    may_add &= types.is_struct(stored) or types.is_list(stored)
    return all(is_castable(*pair, may_add) for pair in _pairs(stored, wide))
