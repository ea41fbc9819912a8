"""Turns records and the JSON text of their values into the rows of a table."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Any, NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from pyiceberg import types as t
from pyiceberg.io.pyarrow import schema_to_pyarrow

from holdfast_gateways.tables.table_state import TableState
from holdfast_gateways.tables.topics import marks
from holdfast_gateways.tables.topics.arrays import Column, array_of
from holdfast_gateways.tables.topics.columns import MISFITS_COLUMN, OWN_COLUMNS, RECORD_SCHEMA
from holdfast_gateways.tables.topics.decoding import Decoded
from holdfast_gateways.tables.topics.inference import lacking_fields, widened
from holdfast_gateways.tables.topics.layout import Layout, children, descendants
from holdfast_gateways.tables.topics.shapes import BIG_INTEGER, JSON_TYPES, Shape
from holdfast_native import split_json

UNWRITABLE = "the value cannot be written"
_SAMPLE_ROWS = 1000
"""Most new fields occur in the first rows. With those added, the rest is parsed only once."""


class Field(NamedTuple):
    """A column as `split_json` takes it."""

    name: str
    path: str
    id: int
    kind: str
    digits: tuple[int, int]
    is_required: bool
    is_inferred: bool
    children: list[Any]


class Split(NamedTuple):
    """What `split_json` has made of some values. It stops when it has no more room."""

    fields: Column
    extra: Column
    errors: Column
    misfits: Column
    shapes: dict[int, Shape]


def described(
    field: t.NestedField,
    json_text: Collection[int],
    inferred: Collection[int] = (),
    untyped: Collection[int] = (),
    parent: str = "",
) -> Field:
    """Describes a field for the parser. The collections have field ids, as in `Layout`."""
    kind, number, path = field.field_type, field.field_id, parent + field.name
    name = str(kind).partition("<")[0].partition("(")[0]
    return Field(
        field.name,
        path,
        number,
        "json" if number in json_text else "unknown" if number in untyped else name,
        (kind.precision, kind.scale) if isinstance(kind, t.DecimalType) else (0, 0),
        field.required,
        # A logical type follows the schemas of a registry, and not the values.
        number in inferred and (not kind.is_primitive or kind in (*JSON_TYPES, BIG_INTEGER)),
        [described(it, json_text, inferred, untyped, f"{path}.") for it in children(kind)],
    )


def split(fields: Sequence[Field], texts: pa.Array, bytes_max: int) -> Split:
    """Splits JSON objects into columns of about `bytes_max`."""
    texts = texts.cast(pa.large_binary()).fill_null(b"")
    _, offsets, data = texts.buffers()
    starts = np.frombuffer(offsets, np.int64)[texts.offset :][: len(texts) + 1]
    columns, shapes = split_json(fields, starts, np.frombuffer(data, np.uint8), bytes_max)
    values, extra, errors, misfits = map(Column._make, columns)
    found = {number: Shape.exported(it) for number, it in shapes.items()}
    return Split(values, extra, errors, misfits, found)


def rows_of(layout: Layout, decoded: Decoded, bytes_max: int) -> tuple[Layout, pa.Table]:
    """Returns the layout that the records need, and the rows of as many as fit in `bytes_max`."""
    layout = layout.with_columns(RECORD_SCHEMA.fields)
    for known in decoded.types:
        layout = widened(layout, lacking_fields(layout, known))
    if len(decoded.texts) > _SAMPLE_ROWS:
        layout, _ = _split_all(layout, decoded.texts[:_SAMPLE_ROWS], bytes_max)
    layout, parsed = _split_all(layout, decoded.texts, bytes_max)
    if 1 in parsed.misfits.valid:
        layout = layout.with_columns([MISFITS_COLUMN])
    records = decoded.records.slice(0, len(parsed.fields.valid))
    found = {it.name: it for it in map(Column._make, parsed.fields.children)}
    found |= {marks.EXTRA: parsed.extra, marks.MISFITS: parsed.misfits}
    arrow = schema_to_pyarrow(layout.columns, {}, False)
    arrays = {it.name: array_of(found[it.name], it.type) for it in arrow if it.name in found}
    errors = pc.coalesce(records[marks.ERROR], array_of(parsed.errors, pa.large_string()))
    is_split = pc.and_(pa.array(np.frombuffer(parsed.fields.valid, np.bool_)), errors.is_null())
    kept = pa.array(np.arange(len(records)), mask=is_split.to_numpy())
    arrays |= {marks.ERROR: errors, marks.VALUE: records[marks.VALUE].take(kept)}
    columns = [arrays[it] if it in arrays else records[it] for it in arrow.names]
    return layout, pa.Table.from_arrays(columns, schema=arrow)


def without_partition_values(
    state: TableState, layout: Layout, row: pa.Table, value: pa.Scalar, reason: str
) -> tuple[Layout, pa.Table]:
    """Makes an error row of one that no partition can take, and returns its layout too."""
    sources = {it.source_id for it in state.metadata.spec().fields}
    names = [
        field.name
        for field in layout.columns.fields
        if field.name not in OWN_COLUMNS
        and any(it.field_id in sources for it in descendants([field]))
    ]
    layout, cells = layout.with_columns([MISFITS_COLUMN]), row.to_pylist()[0]
    cells |= dict.fromkeys(names) | {marks.MISFITS: [*names, *(cells.get(marks.MISFITS) or ())]}
    cells |= {marks.ERROR: f"{UNWRITABLE}: {reason}"[:1000], marks.VALUE: value.as_py()}
    return layout, pa.Table.from_pylist([cells], schema_to_pyarrow(layout.columns, {}, False))


def _split_all(layout: Layout, texts: pa.Array, bytes_max: int) -> tuple[Layout, Split]:
    """The loop ends because types only widen, and the number of columns has a limit."""
    while True:
        sets = layout.json_text, layout.inferred, layout.untyped
        fields = [
            described(it, *sets) for it in layout.columns.fields if it.name not in OWN_COLUMNS
        ]
        parsed = split(fields, texts, bytes_max)
        if (wider := widened(layout, parsed.shapes)) == layout:
            return layout, parsed
        layout = wider
