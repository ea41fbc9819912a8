"""Corrects type conversions: in casts, in stored values, and between operands."""

from __future__ import annotations

import re
import time
from dataclasses import replace

import pyarrow as pa
from pyarrow import types

from holdfast_gateways.sql.rewriting import numbers, times
from holdfast_gateways.sql.rewriting.expression import (
    UNCORRELATED,
    Expression,
    Trait,
    composed,
    corrected,
    hidden,
    holds,
)
from holdfast_gateways.sql.rewriting.functions import result_type
from holdfast_gateways.sql.rewriting.numbers import Operands
from holdfast_gateways.sql.syntax.tree import Node, outline, variant, verbatim, walk
from holdfast_kvstore.runtime.lru import LruCache

UUID = pa.binary(16)
_TO_UUID = "arrow_cast(decode(replace(CAST({} AS TEXT), '-', ''), 'hex'), 'FixedSizeBinary(16)')"
_UUID_TEXT = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", re.IGNORECASE)
NULL = Expression("NULL", pa.null())
_casts: LruCache[str, tuple[str, pa.DataType | None]] = LruCache(256)


class Conversions:
    """The conversions of one statement.

    Args:
        has_distant: Whether the statement has a time constant outside the range of nanoseconds.
        spills: Whether the statement runs with merge joins, which can spill to disk.
    """

    def __init__(self, has_distant: bool, spills: bool) -> None:
        self.has_distant, self._spills = has_distant, spills
        self.now_ns = time.time_ns()

    def unified(self, operands: Operands) -> Operands:
        """Prepares values that will be coerced to one type, such as the branches of CASE."""
        return numbers.unified(self._typed(operands))

    def compared(self, operands: Operands) -> Operands:
        return times.compared(numbers.compared(self._typed(operands)))

    def equated(self, operands: Operands) -> Operands:
        """Prepares two values that may be the keys of a join.

        If the keys are plain columns, DataFusion's merge join has two bugs: it reports both sides
        as sorted, and it tests the join's other conditions on the wrong columns. Wrapping the keys
        in a function call avoids both.
        """
        left, right = operands
        if UNCORRELATED != left.depth != right.depth != UNCORRELATED:
            # DataFusion can turn a correlated subquery into a join only if the key is a column or a
            # cast of one. So remove the wrappers that `hidden` has added.
            operands = self.compared([left.visible or left, right.visible or right])
            return [it.visible or it for it in operands]
        left, right = self.compared(operands)
        if self._spills and left.depth == right.depth != UNCORRELATED:
            return [hidden(left), hidden(right)]
        return [left, right]

    def _typed(self, operands: Operands) -> Operands:
        if any(it.type == UUID for it in operands):
            return [_uuid_constant(it) for it in operands]
        return times.unified(operands, self.has_distant)

    def stored(self, operand: Expression, kind: pa.DataType | None) -> Expression:
        """Prepares a value that DataFusion will cast to a type."""
        if kind == UUID:
            return _uuid_constant(operand)
        if kind is not None and types.is_timestamp(kind):
            operand = numbers.as_double(operand) if operand.was_double else operand
            operand = times.distant(operand) if self.has_distant else operand
            return operand if kind.tz else times.without_zone(operand)
        return operand.exact if operand.exact and holds(kind, types.is_decimal) else operand

    def cast(self, operand: Expression, data_type: Node, is_try: bool) -> Expression:
        name, details = variant(data_type)
        if name == "Uuid" and not is_try:
            return _as_uuid(operand).marked(Trait.UUID)
        is_zoned = name == "Timestamp" and details[1] in ("Tz", "WithTimeZone")
        if name == "Timestamp" and details[0] is None and self.has_distant:
            data_type = {name: (6, details[1])}
        template, kind = _cast_template(data_type, is_try)
        if kind == pa.string() and operand.type == UUID:
            operand = corrected("uuid_text({})", operand, kind=kind)
        elif kind and types.is_integer(kind) and operand.wide:
            operand = operand.wide
        result = composed(template, [self.stored(operand, kind)], kind)
        if is_zoned:
            result = times.in_utc(result)
        if not operand.is_constant and not _keeps_comparisons(operand.type, kind, is_try):
            result = hidden(result)
        if kind == pa.string():
            lengths = [it for field, it in walk(data_type) if field in ("length", "String")]
            return corrected(f"left({{}}, {lengths[0]})", result) if lengths else result
        if kind and types.is_integer(kind) and operand.has(types.is_integer):
            limits = operand.limits or numbers.limits_of(operand.type)
            return replace(result, limits=limits if numbers.fits(limits, kind) else None)
        return replace(result, value=operand.value) if name == "Timestamp" else result


def sort_key(operand: Expression) -> Expression:
    """Returns a key that sorts correctly: intervals by their length, and NaN above all numbers."""
    return times.length(operand) if operand.has(types.is_interval) else numbers.ordered(operand)


def _cast_template(data_type: Node, is_try: bool) -> tuple[str, pa.DataType | None]:
    """Returns a cast's format string and result type. The result is cached, because a long VALUES
    list repeats the same cast."""
    if (found := _casts.get(key := repr((data_type, is_try)))) is None:
        node = {"kind": "TryCast" if is_try else "Cast", "data_type": data_type, "array": False}
        template, _ = outline({"Cast": node | {"expr": verbatim(""), "format": None}})
        _casts.put(key, found := (template, result_type(f"SELECT {template.format('NULL')}", ())))
    return found


def _as_uuid(operand: Expression) -> Expression:
    return operand if operand.type == UUID else corrected(_TO_UUID, operand, kind=UUID)


def _uuid_constant(operand: Expression) -> Expression:
    if isinstance(operand.value, str) and _UUID_TEXT.fullmatch(operand.value):
        return _as_uuid(operand)
    return NULL if is_null(operand) else operand


def is_null(operand: Expression) -> bool:
    """Returns whether an expression is NULL, or a parameter whose value is null."""
    return operand.type == pa.null() or isinstance(operand.value, pa.NullScalar)


def _keeps_comparisons(
    source: pa.DataType | None, target: pa.DataType | None, is_try: bool
) -> bool:
    """Whether it is safe to drop a cast, as in turning `CAST(x AS INT) = 1` into `x = 1`."""
    if source is None or target is None or source == target or types.is_nested(target):
        return True
    if is_try:
        return False
    if types.is_integer(source):
        return bool(types.is_integer(target) or target == pa.float64())
    if types.is_decimal(source):
        return bool(target == pa.float64())
    if types.is_date(source):
        return bool(types.is_timestamp(target))
    if not types.is_timestamp(source) or source.tz not in (None, "UTC"):
        return False
    is_finer = types.is_timestamp(target) and (source.unit, target.unit) == ("us", "ns")
    return bool(is_finer or types.is_date(target))
