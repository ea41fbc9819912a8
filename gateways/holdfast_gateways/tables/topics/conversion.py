"""Converts stored rows to the types of a newer schema."""

from __future__ import annotations

import json
from collections.abc import Collection, Sequence
from contextlib import suppress
from decimal import Decimal
from typing import Any

import pyarrow as pa
from pyiceberg import types as t
from pyiceberg.io.pyarrow import schema_to_pyarrow
from pyiceberg.schema import Schema

from holdfast.errors import InvalidArgument
from holdfast_gateways.tables.topics.arrays import Column, array_of
from holdfast_gateways.tables.topics.columns import arrow_type
from holdfast_gateways.tables.topics.layout import children
from holdfast_gateways.tables.topics.rows import described, split
from holdfast_gateways.tables.topics.shapes import BIG_INTEGER

_PARSED_BYTES_MAX = 128 << 20
_Fields = Sequence[t.NestedField]


class StoredMisfitError(InvalidArgument):
    """A stored value does not fit the new type of its field."""

    field_id = 0


def converted(
    rows: pa.RecordBatch, old: Schema, new: Schema, json_ids: Collection[int]
) -> pa.RecordBatch:
    """Returns rows of the schema `old` in the schema `new`. Raises StoredMisfitError.

    Fields pair by id, or else by name. `json_ids` are those of both schemas that hold JSON text.
    """
    columns = [rows[it.name].cast(arrow_type(it)) for it in old.fields]
    arrays = _members(columns, old.fields, new.fields, json_ids)
    return pa.record_batch(arrays, schema_to_pyarrow(new, {}, False))


def _members(
    arrays: Sequence[pa.Array], old: _Fields, new: _Fields, json_ids: Collection[int]
) -> list[pa.Array]:
    ids = {it.field_id for it in new}
    pairs = zip(arrays, old, strict=True)
    stored = {it.field_id if it.field_id in ids else it.name: (array, it) for array, it in pairs}
    return [
        _array(*pair, it, json_ids)
        if (pair := stored.get(it.field_id) or stored.get(it.name))
        else pa.nulls(len(arrays[0]), arrow_type(it))
        for it in new
    ]


def _array(
    values: pa.Array, old: t.NestedField, new: t.NestedField, json_ids: Collection[int]
) -> pa.Array:
    before, after, kind = old.field_type, new.field_type, arrow_type(new)
    inner = children(before), children(after)
    if before == after and (old.field_id in json_ids) == (new.field_id in json_ids):
        return values
    if values.null_count == len(values):
        return pa.nulls(len(values), kind)
    keeps_fields = {it.name for it in inner[0]} <= {it.name for it in inner[1]}
    is_alike = type(before) is type(after) and (keeps_fields or old.field_id == new.field_id)
    if is_alike and isinstance(after, t.StructType):
        fields = _members([*map(values.field, range(len(inner[0])))], *inner, json_ids)
        return pa.StructArray.from_arrays(fields, fields=[*kind], mask=values.is_null())
    if is_alike and isinstance(after, t.ListType | t.MapType):
        is_map = isinstance(after, t.MapType)
        parts = _members(values.values.flatten() if is_map else [values.values], *inner, json_ids)
        if is_map:
            parts = [pa.StructArray.from_arrays(parts, fields=[kind.key_field, kind.item_field])]
        return pa.Array.from_buffers(
            kind, len(values), values.buffers()[:2], -1, values.offset, parts
        )
    if before == t.LongType() and after in (t.DoubleType(), BIG_INTEGER):
        with suppress(pa.ArrowInvalid):  # The parser names the value that does not fit.
            return values.cast(kind)
    texts = [_text(it, old, json_ids) for it in values.to_pylist()]
    if new.field_id in json_ids:
        return pa.array(texts, kind, mask=values.is_null().to_numpy(zero_copy_only=False))
    return _parsed(texts, new, json_ids)


def _parsed(texts: list[str], field: t.NestedField, json_ids: Collection[int]) -> pa.Array:
    """Converts values as if they came in records, so that both follow the same rules."""
    name = json.dumps(field.name)
    objects, chunks = pa.array([f"{{{name}:{it}}}" for it in texts], pa.large_string()), []
    while objects:
        parsed = split([described(field, json_ids)], objects, _PARSED_BYTES_MAX)
        for reason in array_of(parsed.errors, pa.string()).drop_null():
            error = StoredMisfitError(f"a stored value cannot be converted: {reason}")
            error.field_id = field.field_id
            raise error
        chunks.append(array_of(Column._make(parsed.fields.children[0]), arrow_type(field)))
        objects = objects[len(chunks[-1]) :]
    return pa.concat_arrays(chunks)


def _text(value: Any, field: t.NestedField, json_ids: Collection[int]) -> str:
    """Returns a value as JSON text. A struct's null fields are left out, as most were absent."""
    if not isinstance(value, list | dict):
        return str(value) if value and field.field_id in json_ids else _scalar_text(value)
    kind = field.field_type
    if isinstance(kind, t.ListType):
        return f"[{','.join(_text(it, kind.element_field, json_ids) for it in value)}]"
    if isinstance(value, dict):
        items = [
            (it.name, value[it.name], it) for it in children(kind) if value[it.name] is not None
        ]
    else:
        items = [(str(key), it, children(kind)[1]) for key, it in value]
    pairs = (f"{_scalar_text(key)}:{_text(it, inner, json_ids)}" for key, it, inner in items)
    return f"{{{','.join(pairs)}}}"


_encode = json.JSONEncoder(ensure_ascii=False, default=str).encode


def _scalar_text(value: object) -> str:
    if value is None or type(value) is int:
        return "null" if value is None else str(value)
    if isinstance(value, Decimal):
        return f"{value:f}"
    return _encode(rf"\x{value.hex()}" if isinstance(value, bytes) else value)
