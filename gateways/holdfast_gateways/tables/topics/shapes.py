"""A summary of JSON values, from which the type of their column is chosen."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

from pyiceberg import types as t

Kind = str | t.IcebergType
"""The name that the parser gives to a kind of JSON value, "map", or a type that JSON lacks."""
BIG_INTEGER = t.DecimalType(38, 0)
JSON_TYPES: dict[t.IcebergType, Kind] = {
    t.BooleanType(): "boolean",
    # Nothing records whether a long column has integers that a double would round. The rewrite
    # finds them, and then chooses JSON text.
    t.LongType(): "integer",
    t.DoubleType(): "double",
    t.StringType(): "string",
}
_PRIMITIVES: list[tuple[set[Kind], t.IcebergType]] = [
    ({"string"}, t.StringType()),
    ({"boolean"}, t.BooleanType()),
    ({"integer", "long"}, t.LongType()),
    ({"integer", "double"}, t.DoubleType()),
    ({"integer", "long", "decimal"}, BIG_INTEGER),
]
"""The kinds that each inferred type holds, the narrowest type first."""


@dataclass(slots=True)
class Shape:
    """What some values have been, taken together. Nulls leave no trace."""

    kinds: set[Kind] = field(default_factory=set)
    fields: dict[str, Shape] = field(default_factory=dict)
    element: Shape | None = None
    """The elements of lists, or the values of maps."""
    width: int = 0
    """The most fields that one object had."""

    @classmethod
    def exported(cls, native: Any) -> Shape:
        """Converts a shape that `holdfast_native.split_json` has returned."""
        kinds, fields, element, width = native
        fields = {name: cls.exported(it) for name, it in fields.items()}
        return cls({*kinds}, fields, element and cls.exported(element), width)

    @classmethod
    def of(cls, kind: t.IcebergType) -> Shape:
        """Returns the shape of all values of a type."""
        if isinstance(kind, t.StructType):
            fields = {it.name: cls.of(it.field_type) for it in kind.fields}
            return cls({"struct"}, fields, width=len(fields))
        if isinstance(kind, t.ListType):
            return cls({"list"}, element=cls.of(kind.element_type))
        if isinstance(kind, t.MapType):
            return cls({"map"}, element=cls.of(kind.value_type))
        return cls({JSON_TYPES.get(kind, kind)})

    def primitive(self) -> t.IcebergType | None:
        """Returns the narrowest primitive type that holds all the values, if there is one."""
        if len(self.kinds) == 1 and isinstance(kind := next(iter(self.kinds)), t.IcebergType):
            return kind
        scales = [it.scale for it in self.kinds if isinstance(it, t.DecimalType)]
        if scales and len(scales) == len(self.kinds - {"integer", "long", "decimal"}):
            return t.DecimalType(38, max(scales))
        return next((kind for held, kind in _PRIMITIVES if self.kinds <= held), None)

    def typed_fields(self) -> dict[str, Shape]:
        """Returns the fields that have had a value, each under the first spelling of its name."""
        groups: dict[str, list[str]] = {}
        for name in (name for name, it in self.fields.items() if it.kinds):
            groups.setdefault(name.lower(), []).append(name)
        return {names[0]: merged(map(self.fields.get, names)) for names in groups.values()}


def merged(shapes: Iterable[Shape | None]) -> Shape:
    """Returns the shape of the values of all these shapes."""
    given = [it for it in shapes if it is not None]
    if len(given) < 2:
        return given[0] if given else Shape()
    fields: dict[str, list[Shape]] = {}
    for name, shape in (pair for it in given for pair in it.fields.items()):
        fields.setdefault(name, []).append(shape)
    return Shape(
        {kind for it in given for kind in it.kinds},
        {name: merged(each) for name, each in fields.items()},
        merged(it.element for it in given),
        max(it.width for it in given),
    )
