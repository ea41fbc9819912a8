"""Adds columns and widens inferred types, until a table has a place for each value.

A field whose type changes is replaced by one with the same name and a new id, because Iceberg
cannot change these types in place. `retyping` then rewrites the files.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from itertools import count

from pyiceberg import types as t
from pyiceberg.schema import make_compatible_name

from holdfast_gateways.tables.topics import marks
from holdfast_gateways.tables.topics.columns import EXTRA_COLUMN
from holdfast_gateways.tables.topics.layout import Layout, children, descendants, with_children
from holdfast_gateways.tables.topics.shapes import BIG_INTEGER, JSON_TYPES, Shape, merged

_TOP = 0
"""The id under which the parser reports new top-level fields."""
_COLUMNS_MAX = 1000
"""The most top-level columns, and also the most nested ones."""
_SPARSE_FIELDS_MAX, _SPARSE_COLUMNS_MAX = 64, 256
"""The most fields of a struct and of a table, if no object has even a quarter of them."""
_FIELD_LIMITS = (_COLUMNS_MAX, 64, 16, 4, 0, -1)
"""The limits on the fields of a growing struct, tried in turn until the nested columns are few
enough. A struct beyond the limit becomes a map. With -1, lists and maps become JSON text too."""
_DEPTH_MAX = 16
_NAME_BYTES_MAX = 255
_CONTROL = re.compile(r"[\x00-\x1f\x7f-\x9f]")
_RESERVED = re.compile(
    rf"{marks.PREFIX}.*|#.*|_(file|pos|partition|deleted|spec_id|row_id|last_updated_sequence_number)"
    "|__(filename|batch_index|fragment_index|last_in_fragment)",
    re.IGNORECASE,
)
"""Spark, pyarrow or Holdfast give these names to top-level columns of their own."""


def widened(layout: Layout, found: Mapping[int, Shape]) -> Layout:
    """Returns a layout that also takes the values which `found` describes by field id."""
    if not found:
        return layout
    allowed = max(_COLUMNS_MAX, _count_nested(layout))
    for fields_max in _FIELD_LIMITS:
        if _count_nested(wider := _Widening(layout, found, fields_max).run()) <= allowed:
            break
    return wider


def lacking_fields(layout: Layout, known: t.StructType) -> dict[int, Shape]:
    """Returns the fields and the logical types of a registry's schema that a table lacks, in the
    form for `widened`."""
    fields, may_widen = layout.columns.fields, layout.inferred - layout.json_text
    found: dict[int, Shape] = {}
    pending: list[tuple[int, t.IcebergType, t.IcebergType]] = [(_TOP, t.StructType(*fields), known)]
    while pending:
        field_id, stored, wanted = pending.pop()
        if field_id in may_widen and stored != t.StringType() and _is_logical(stored, wanted):
            shape = Shape.of(wanted)
            if merged([Shape.of(stored), shape]).primitive() != stored:
                found[field_id] = shape
        by_name = {it.name.lower(): it for it in children(stored)}
        new = {}
        for each in children(wanted) if type(stored) is type(wanted) else ():
            if field := by_name.get(each.name.lower()):
                pending.append((field.field_id, field.field_type, each.field_type))
            else:
                new[each.name] = Shape.of(each.field_type)
        if new:
            found[field_id] = Shape(fields=new, width=len(children(wanted)))
    return found


def _is_logical(*kinds: t.IcebergType) -> bool:
    """Returns whether one of these types is primitive, but does not follow from JSON values."""
    return any(it.is_primitive and it not in JSON_TYPES for it in kinds)


class _Widening:
    def __init__(self, layout: Layout, found: Mapping[int, Shape], fields_max: int) -> None:
        self._layout, self._found, self._fields_max = layout, found, fields_max
        self._ids = count(layout.last_id + 1)
        self._inferred: set[int] = set()
        self._json_text: set[int] = set()
        self._untyped: set[int] = set()

    def run(self) -> Layout:
        old, found = self._layout.columns.fields, self._found.get(_TOP, Shape())
        new = {
            name: it for name, it in found.typed_fields().items() if not _RESERVED.fullmatch(name)
        }
        layout, total = self._layout, len(old) + len(new)
        if new and total > _SPARSE_COLUMNS_MAX and found.width < total / 4:
            layout = layout.model_copy(update={"has_varying_keys": True})
        if layout.has_varying_keys:
            # The name alone decides, so that all values of one field end up in the same place.
            new = {name: it for name, it in new.items() if not re.search("[0-9]", name)}
        fields = self._members(old, new, 0)
        layout = layout.with_fields(fields, self._inferred, self._json_text, self._untyped)
        is_complete = len(fields) == len(old) + len(found.typed_fields())
        return layout if is_complete else layout.with_columns([EXTRA_COLUMN])

    def _members(
        self, old: Sequence[t.NestedField], new: Mapping[str, Shape], depth: int
    ) -> list[t.NestedField]:
        """Returns the widened fields of a struct, and those new ones that can be added to it."""
        taken, fields = {name for it in old for name in _full_names(it)}, []
        if depth == 0:
            taken |= self._layout.partition_names
        for before in old:
            after = self._widened(before, depth)
            new_names = {*_full_names(after)} - {*_full_names(before)} if after != before else set()
            if not _claim(taken, new_names):
                is_inferred = before.field_id in self._layout.inferred
                after = self._new(before.name, Shape({"json"}), depth) if is_inferred else before
            fields.append(after)
        for name, shape in new.items():
            is_usable = 0 < len(name.encode()) <= _NAME_BYTES_MAX and not _CONTROL.search(name)
            if is_usable and len(fields) < _COLUMNS_MAX:
                field = self._new(name, shape, depth)
                if _claim(taken, {*_full_names(field)}):
                    fields.append(field)
        return fields

    def _widened(self, old: t.NestedField, depth: int) -> t.NestedField:
        kind, found = old.field_type, self._found.get(old.field_id)
        is_inferred = old.field_id in self._layout.inferred
        if isinstance(kind, t.StructType) and not (found and found.kinds):
            new = found.typed_fields() if found else {}
            if not is_inferred:
                fields = self._members(kind.fields, new if self._fields_max >= 0 else {}, depth + 1)
            elif (grown := self._struct(kind.fields, found or Shape(), depth)) is None:
                return self._replaced(old, merged([self._shape_of(old), Shape({"map"})]), depth)
            else:
                fields = grown
            return old.model_copy(update={"field_type": t.StructType(*fields)})
        if not found:
            field = with_children(old, partial(self._widened, depth=depth + 1))
            ids = [[it.field_id for it in children(each.field_type)] for each in (old, field)]
            if ids[0] == ids[1] or not is_inferred:
                return field
        return self._replaced(old, self._shape_of(old), depth)

    def _replaced(self, old: t.NestedField, shape: Shape, depth: int) -> t.NestedField:
        return self._new(old.name, shape, depth).model_copy(update={"doc": old.doc})

    def _struct(
        self, old: Sequence[t.NestedField], found: Shape, depth: int
    ) -> list[t.NestedField] | None:
        """Returns the fields of an inferred struct, or None if it must become a map."""
        total = len(old) + len(new := found.typed_fields())
        is_sparse = total > _SPARSE_FIELDS_MAX and found.width < total / 4
        if not total or (new and (is_sparse or total > self._fields_max)):
            return None
        fields = self._members(old, new, depth + 1)
        return fields if len(fields) == total else None

    def _new(self, name: str, shape: Shape, depth: int) -> t.NestedField:
        field_id, kind = next(self._ids), shape.primitive()
        can_nest = depth < _DEPTH_MAX and self._fields_max >= 0
        if not shape.kinds:
            self._untyped.add(field_id)
        elif shape.kinds == {"list"} and can_nest:
            element = self._new("element", shape.element or Shape(), depth + 1)
            kind = t.ListType(element.field_id, element.field_type, element_required=False)
        elif shape.kinds <= {"struct", "map"} and can_nest:
            if fields := "map" not in shape.kinds and self._struct((), shape, depth):
                kind = t.StructType(*fields)
            else:
                value = self._new(
                    "value", merged([shape.element, *shape.fields.values()]), depth + 1
                )
                key_id = next(self._ids)
                kind = t.MapType(key_id, t.StringType(), value.field_id, value.field_type, False)
        if kind is None:
            self._json_text.add(field_id)
        # A registry's decimals come as strings, which an inferred column of integers must not take.
        if kind != BIG_INTEGER or kind not in shape.kinds:
            self._inferred.add(field_id)
        return t.NestedField(field_id, name, t.StringType() if kind is None else kind)

    def _shape_of(self, field: t.NestedField) -> Shape:
        """Returns the shape of a field's stored values, and of those that did not fit it."""
        layout, kind = self._layout, field.field_type
        inner = {it.name: self._shape_of(it) for it in children(kind)}
        if field.field_id in layout.untyped:
            shape = Shape()
        elif field.field_id in layout.json_text:
            shape = Shape({"json"})
        elif isinstance(kind, t.StructType):
            shape = Shape({"struct"}, inner, width=len(inner))
        elif isinstance(kind, t.ListType):
            shape = Shape({"list"}, element=inner["element"])
        elif isinstance(kind, t.MapType):
            is_untyped = kind.value_id in layout.untyped
            shape = Shape({"struct"}) if is_untyped else Shape({"map"}, element=inner["value"])
        else:
            is_big = kind == BIG_INTEGER and field.field_id in layout.inferred
            shape = Shape({"decimal"}) if is_big else Shape.of(kind)
        return merged([shape, self._found.get(field.field_id)])


def _count_nested(layout: Layout) -> int:
    fields = layout.columns.fields
    return sum(1 for _ in descendants(fields)) - len(fields)


def _full_names(field: t.NestedField) -> Iterator[str]:
    """Yields the dotted names of a field and of all within it, also as data files spell them."""
    inner = [f".{name}" for it in children(field.field_type) for name in _full_names(it)]
    yield from (field.name.lower() + it for it in ("", *inner))
    yield make_compatible_name(field.name).lower()


def _claim(taken: set[str], names: set[str]) -> bool:
    """Takes names if all of them are free. Iceberg cannot use a table in which two are equal."""
    if is_free := taken.isdisjoint(names):
        taken |= names
    return is_free
