"""Turns the columns that `holdfast_native` has built into Arrow arrays."""

from __future__ import annotations

from typing import Any, NamedTuple

import numpy as np
import pyarrow as pa


class Column(NamedTuple):
    """The buffers of one column, as `RecordColumns.finish` and `split_json` return them."""

    name: str
    kind: str
    valid: bytes
    offsets: bytes
    values: memoryview
    children: list[Any]


def array_of(column: Column, kind: pa.DataType) -> pa.Array:
    """Returns a column as the type that it was read for. Fields that `kind` lacks are left out."""
    rows, children = len(column.valid), list(map(Column._make, column.children))
    valid = _bits(column.valid) if 0 in column.valid else None
    offsets = pa.py_buffer(column.offsets)
    if column.kind == "unknown" or not rows:
        return pa.nulls(rows, kind)
    if pa.types.is_struct(kind):
        by_name = {it.name: it for it in children}
        fields = [_field(by_name[it.name], it) for it in kind]
        return pa.Array.from_buffers(kind, rows, [valid], children=fields)
    if pa.types.is_map(kind):
        pair = [kind.key_field, kind.item_field]
        entries = pa.StructArray.from_arrays(list(map(_field, children, pair)), fields=pair)
        return pa.Array.from_buffers(kind, rows, [valid, offsets], children=[entries])
    if column.kind == "list":
        elements = [_field(children[0], kind.value_field)]
        small = pa.list_(kind.value_field)
        return pa.Array.from_buffers(small, rows, [valid, offsets], children=elements).cast(kind)
    values = _bits(column.values) if column.kind == "boolean" else pa.py_buffer(column.values)
    if column.kind in ("string", "json", "binary"):
        small = pa.binary() if column.kind == "binary" else pa.string()
        return pa.Array.from_buffers(small, rows, [valid, offsets, values]).cast(kind)
    return pa.Array.from_buffers(kind, rows, [valid, values])


def _field(column: Column, field: pa.Field) -> pa.Array:
    """Returns a child array. A required field is marked valid in every row, because Arrow demands
    that even where the parent is null."""
    if not field.nullable:
        column = column._replace(valid=b"\1" * len(column.valid))
    return array_of(column, field.type)


def _bits(flags: bytes | memoryview) -> pa.Buffer:
    return pa.py_buffer(np.packbits(np.frombuffer(flags, np.uint8), bitorder="little"))
