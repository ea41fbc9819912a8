"""Metadata filters, evaluated on Arrow columns. No part of a filter is ever parsed as SQL."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Protocol

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from numpy.typing import NDArray

from holdfast._vectors.values import Primitive, checked_primitive
from holdfast.errors import InvalidArgument
from holdfast_kvstore.checks import check_text

ATTRIBUTE = pa.struct(
    {"name": pa.string(), "text": pa.string(), "number": pa.float64(), "flag": pa.bool_()}
)
"""The Arrow type of one filterable metadata value. A list is stored as one such struct per item,
and an empty list as one struct that has only `name`. A large number has its double in `number`, and
its exact form in `text`."""
_LARGE = 2.0**53
"""From this magnitude on, several integers have the same double."""
_CONDITIONS_MAX = 100
_DEPTH_MAX = 32
_VALUES_MAX = 10_000
_ORDERS = {"$gt": pc.greater, "$gte": pc.greater_equal, "$lt": pc.less, "$lte": pc.less_equal}
_OPERATORS = ("$eq", "$ne", *_ORDERS, "$in", "$nin", "$exists", "$startsWith")

Mask = NDArray[np.bool_]


class Rows(Protocol):
    """What a filter is applied to."""

    size: int

    def attribute(self, name: str) -> pa.RecordBatch:
        """Returns the values of one metadata key: as `values_of` does."""


Filter = Callable[[Rows], Mask]
_Test = Callable[[pa.RecordBatch], pa.Array]


def attributes_of(metadata: dict[str, Any], non_filterable: Sequence[str]) -> list[dict[str, Any]]:
    """Returns the filterable values of checked metadata, in the form of `ATTRIBUTE`."""
    return [
        {"name": name} if item is None else {"name": name, **_stored(item)}
        for name, value in metadata.items()
        if name not in non_filterable
        for item in ((value or [None]) if isinstance(value, list) else [value])
    ]


def values_of(attributes: pa.Array, name: str) -> pa.RecordBatch:
    """Returns one key's values in lists of `ATTRIBUTE`, as `row` and the columns of `_typed`."""
    values = pa.RecordBatch.from_struct_array(attributes.flatten())
    values = values.append_column("row", pc.list_parent_indices(attributes))
    values = values.filter(pc.equal(values["name"], name))
    is_number, text = values["number"].is_valid(), values["text"]
    texts = {"text": pc.if_else(is_number, None, text), "exact": pc.if_else(is_number, text, None)}
    return pa.record_batch({it: values[it] for it in ("row", "number", "flag")} | texts)


def is_rounded(values: pa.RecordBatch) -> bool:
    """Returns whether large numbers lack their exact form, which releases up to 0.4 omit."""
    is_large = pc.greater_equal(pc.abs(values["number"]), _LARGE)
    return bool(values["exact"].filter(is_large).null_count)


def _stored(value: Primitive) -> dict[str, Primitive]:
    column, stored = _typed(value)
    return {"number": float(value), "text": stored} if column == "exact" else {column: stored}


def _typed(value: Primitive) -> tuple[str, Primitive]:
    """Returns the column in which a value is compared, and its form there."""
    if isinstance(value, str):
        return "text", value
    if abs(value) >= _LARGE:  # The forms of numbers with the same sign sort by magnitude.
        digits = str(abs(int(value)))
        return "exact", f"{'-' if value < 0 else '+'}{len(digits):03}:{digits}"
    # Arrow's `is_in` distinguishes -0.0 from 0.0. Adding zero turns the former into the latter.
    return ("flag", value) if isinstance(value, bool) else ("number", float(value) + 0.0)


class FilterParser:
    """Parses one filter in the syntax of Amazon S3 Vectors. Raises InvalidArgument."""

    def __init__(self, non_filterable: Sequence[str]) -> None:
        self._non_filterable = non_filterable
        self._conditions = 0

    def parse(self, document: Any, depth: int = 0) -> Filter:
        if not isinstance(document, Mapping) or not document or depth > _DEPTH_MAX:
            raise InvalidArgument(
                f"a filter must be an object with at least one key, at most {_DEPTH_MAX} deep"
            )
        parts: list[Filter] = []
        for name, value in document.items():
            check_text("a filter's key", name)
            if name in ("$and", "$or"):
                operands = [self.parse(each, depth + 1) for each in _checked_list(name, value)]
                parts.append(partial(_joined, np.all if name == "$and" else np.any, operands))
            elif name.startswith("$"):
                raise InvalidArgument(f"unknown operator {name!r}: expected $and, $or or a key")
            elif name in self._non_filterable:
                raise InvalidArgument(f"the metadata key {name!r} is non-filterable in this index")
            else:
                conditions = value if isinstance(value, Mapping) and value else {"$eq": value}
                parts += [self._condition(name, *each) for each in conditions.items()]
        return partial(_joined, np.all, parts)

    def _condition(self, name: str, operator: str, operand: Any) -> Filter:
        self._conditions += 1
        if self._conditions > _CONDITIONS_MAX:
            raise InvalidArgument(f"a filter may have at most {_CONDITIONS_MAX} conditions")
        if operator not in _OPERATORS:
            raise InvalidArgument(f"unknown operator {operator!r}: use {', '.join(_OPERATORS)}")
        what = f"the operand of {operator} on {name!r}"
        operands = _checked_list(what, operand) if operator in ("$in", "$nin") else [operand]
        typed = [_typed(checked_primitive(what, each)) for each in operands]
        column, value = typed[0]
        tests: list[_Test]
        if operator in _ORDERS:
            _require(what, column in ("number", "exact"), "a number")
            tests = [partial(_is_ordered, _ORDERS[operator], checked_primitive(what, operand))]
        elif operator == "$startsWith":
            _require(what, column == "text", "a string")
            tests = [lambda values: pc.starts_with(values[column], value)]
        elif operator == "$exists":
            _require(what, column == "flag", "true or false")
            tests = [lambda values: values["row"].is_valid()]
        else:
            tests = [
                partial(_is_in, kind, pa.array([item for of, item in typed if of == kind]))
                for kind in dict(typed)
            ]
        is_negated = operator in ("$ne", "$nin") or (operator == "$exists" and not value)
        return partial(_matching, name, tests, is_negated)


def _require(what: str, is_met: bool, expected: str) -> None:
    if not is_met:
        raise InvalidArgument(f"{what} must be {expected}")


def _checked_list(what: str, value: Any) -> list[Any]:
    is_list = isinstance(value, list | tuple) and 0 < len(value) <= _VALUES_MAX
    _require(what, is_list, f"a list of 1 to {_VALUES_MAX} items")
    return list(value)


def _is_ordered(compare: Any, operand: Primitive, values: pa.RecordBatch) -> pa.Array:
    """Rounding keeps the order of numbers, so only equal doubles need their exact forms."""
    number, (column, exact) = float(operand), _typed(operand)
    rough = compare(values["number"], number)
    if column != "exact":
        return rough
    fine = compare(values["exact"], exact) if number > 0 else compare(exact, values["exact"])
    return pc.if_else(pc.equal(values["number"], number), fine, rough)


def _is_in(column: str, wanted: pa.Array, values: pa.RecordBatch) -> pa.Array:
    if len(wanted) == 1:
        return pc.equal(values[column], wanted[0])
    return pc.is_in(values[column], wanted)


def _matching(name: str, tests: list[_Test], is_negated: bool, rows: Rows) -> Mask:
    values, mask = rows.attribute(name), np.full(rows.size, is_negated)
    for test in tests:
        mask[values["row"].filter(test(values)).to_numpy()] = not is_negated
    return mask


def _joined(join: Callable[..., Mask], operands: list[Filter], rows: Rows) -> Mask:
    masks = [operand(rows) for operand in operands]
    return masks[0] if len(masks) == 1 else join(masks, axis=0)
