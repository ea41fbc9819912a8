"""Converts stored rows to the types of a newer schema."""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from decimal import Decimal
from typing import Any

import pyarrow as pa
from pydantic_core import from_json
from pyiceberg import types as t
from pyiceberg.io.pyarrow import schema_to_pyarrow
from pyiceberg.schema import Schema

from holdfast_gateways.tables.topics.arrays import Column, array_of
from holdfast_gateways.tables.topics.columns import arrow_type
from holdfast_gateways.tables.topics.layout import children
from holdfast_gateways.tables.topics.rows import described, split
from holdfast_gateways.tables.topics.shapes import BIG_INTEGER

_PARSED_BYTES_MAX = 128 << 20
_EXACT_DOUBLE_MAX = 1 << 53
_ENCODER = json.JSONEncoder(ensure_ascii=False, default=str)
_Fields = Sequence[t.NestedField]


class StoredMisfitError(Exception):
    """A stored value does not fit the new type of its field."""

    def __init__(self, field_id: int, reason: str) -> None:
        super().__init__(f"a stored value cannot be converted: {reason}")
        self.field_id = field_id


class Conversion:
    """Converts rows of the schema `old` to the schema `new`. Fields pair by id, or else by name.

    Args:
        old: The schema of the rows.
        new: The schema to convert them to.
        json_ids: The fields of both schemas that hold JSON text.
        origins: For a field that has replaced another, the id by which it pairs.
        declared_ids: The declared fields of `old`. Their strings hold arrays and objects as JSON.
    """

    def __init__(
        self,
        old: Schema,
        new: Schema,
        json_ids: Collection[int],
        origins: Mapping[int, int] | None = None,
        declared_ids: Collection[int] = (),
    ) -> None:
        self._old, self._new, self._json_ids = old, new, json_ids
        self._origins, self._declared_ids = origins or {}, declared_ids

    def of(self, rows: pa.RecordBatch) -> pa.RecordBatch:
        """Raises StoredMisfitError."""
        columns = [rows[it.name].cast(arrow_type(it)) for it in self._old.fields]
        arrays = self._members(columns, self._old.fields, self._new.fields)
        return pa.record_batch(arrays, schema_to_pyarrow(self._new, {}, False))

    def _origin(self, field: t.NestedField) -> int:
        return self._origins.get(field.field_id, field.field_id)

    def _members(self, arrays: Sequence[pa.Array], old: _Fields, new: _Fields) -> list[pa.Array]:
        ids = {*map(self._origin, new)}
        stored = {
            self._origin(it) if self._origin(it) in ids else it.name: (array, it)
            for array, it in zip(arrays, old, strict=True)
        }
        return [
            self._array(*pair, it)
            if (pair := stored.get(self._origin(it)) or stored.get(it.name))
            else pa.nulls(len(arrays[0]), arrow_type(it))
            for it in new
        ]

    def _array(self, values: pa.Array, old: t.NestedField, new: t.NestedField) -> pa.Array:
        before, after, kind = old.field_type, new.field_type, arrow_type(new)
        inner, is_json = (children(before), children(after)), new.field_id in self._json_ids
        if before == after and (old.field_id in self._json_ids) == is_json:
            return values
        if values.null_count == len(values):
            return pa.nulls(len(values), kind)
        keeps_fields = {it.name for it in inner[0]} <= {it.name for it in inner[1]}
        is_same = self._origin(old) == self._origin(new)
        is_alike = type(before) is type(after) and (keeps_fields or is_same)
        if is_alike and isinstance(after, t.StructType):
            fields = self._members([*map(values.field, range(len(inner[0])))], *inner)
            return pa.StructArray.from_arrays(fields, fields=[*kind], mask=values.is_null())
        if is_alike and isinstance(after, t.ListType | t.MapType):
            is_map = isinstance(after, t.MapType)
            parts = self._members(values.values.flatten() if is_map else [values.values], *inner)
            if is_map:
                parts = [pa.StructArray.from_arrays(parts, fields=[*kind.field(0).type])]
            buffers = values.buffers()[:2]
            return pa.Array.from_buffers(kind, len(values), buffers, -1, values.offset, parts)
        if before == t.LongType() and after in (t.DoubleType(), BIG_INTEGER):
            with suppress(pa.ArrowInvalid):  # The parser names the value that does not fit.
                return values.cast(kind)
        texts = [self._text(it, old) for it in values.to_pylist()]
        if is_json:
            return pa.array(texts, kind, mask=values.is_null().to_numpy(zero_copy_only=False))
        return self._parsed(texts, new)

    def _parsed(self, texts: list[str], field: t.NestedField) -> pa.Array:
        """Converts values as if they came in records, so that both follow the same rules."""
        name = json.dumps(field.name)
        objects, chunks = pa.array([f"{{{name}:{it}}}" for it in texts], pa.large_string()), []
        while objects:
            parsed = split([described(field, self._json_ids)], objects, _PARSED_BYTES_MAX)
            for reason in array_of(parsed.errors, pa.string()).drop_null():
                raise StoredMisfitError(field.field_id, reason.as_py())
            chunks.append(array_of(Column._make(parsed.fields.children[0]), arrow_type(field)))
            objects = objects[len(chunks[-1]) :]
        return pa.concat_arrays(chunks)

    def _text(self, value: Any, field: t.NestedField) -> str:
        """Returns a value as JSON text. A struct's null fields are left out: most were absent."""
        if isinstance(value, str) and self._is_json(value, field.field_id):
            return value
        if not isinstance(value, list | dict):
            return _scalar_text(value)
        inner = children(field.field_type)
        if isinstance(field.field_type, t.ListType):
            return f"[{','.join(self._text(it, inner[0]) for it in value)}]"
        if isinstance(value, dict):
            items = [(it.name, value[it.name], it) for it in inner if value[it.name] is not None]
        else:
            items = [(str(key), it, inner[1]) for key, it in value]
        pairs = (f"{_scalar_text(key)}:{self._text(it, each)}" for key, it, each in items)
        return f"{{{','.join(pairs)}}}"

    def _is_json(self, text: str, field_id: int) -> bool:
        if field_id in self._json_ids:
            return True
        with suppress(ValueError):
            if field_id in self._declared_ids and text.startswith(("[", "{")):
                return from_json(text) is not None
        return False


def _scalar_text(value: Any) -> str:
    if value is None:
        return "null"
    # A whole number in a column of doubles has most likely come without a fraction.
    is_whole = isinstance(value, float) and value.is_integer() and abs(value) <= _EXACT_DOUBLE_MAX
    if is_whole or type(value) is int:
        return str(int(value))
    if isinstance(value, Decimal):
        return f"{value:f}"
    return _ENCODER.encode(rf"\x{value.hex()}" if isinstance(value, bytes) else value)
