"""An expression as SQL text, with its type and what else the corrections need to know about it."""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from enum import Flag, auto
from typing import Any

import pyarrow as pa
from pyarrow.types import is_map, is_struct

from holdfast_gateways.sql.rewriting.functions import result_type
from holdfast_gateways.sql.syntax.tree import escaped, string_literal

BOOLEAN = pa.bool_()
UNCORRELATED = sys.maxsize
_TYPE_NAMES = {
    pa.int8(): "TINYINT",
    pa.int16(): "SMALLINT",
    pa.int32(): "INT",
    pa.int64(): "BIGINT",
    pa.uint8(): "TINYINT UNSIGNED",
    pa.uint16(): "SMALLINT UNSIGNED",
    pa.uint32(): "INT UNSIGNED",
    pa.uint64(): "BIGINT UNSIGNED",
    pa.float32(): "REAL",
    pa.float64(): "DOUBLE",
}


class Trait(Flag):
    """Properties that an expression or a query inherits from any of its parts."""

    NONE = 0
    CORRECTED = auto()
    VARIABLE = auto()
    """The value can differ from row to row."""
    AGGREGATE = auto()
    SUBQUERY = auto()
    CLOCK = auto()
    RANDOM = auto()
    UNREPEATABLE = auto()
    """A second run over the same rows may give another result."""
    QUOTIENT = auto()
    WINDOW = auto()
    CORRELATED_TOTAL = auto()
    """The query's FROM has a correlated subquery that aggregates without GROUP BY."""
    LIMITED = auto()
    LOCAL_TIME = auto()
    """The value is a result of AT TIME ZONE. It is an instant, but means the local time in that
    zone."""
    UUID = auto()


@dataclass(frozen=True, slots=True)
class Expression:
    """A bound expression. Its text can be embedded in other SQL without parentheses."""

    text: str
    type: pa.DataType | None
    """The Arrow type, or None if it is not known, as for a parameter without a value."""
    traits: Trait = Trait.NONE
    depth: int = UNCORRELATED
    """The nesting depth of the outermost query whose columns the expression uses."""
    leaves: frozenset[str] = frozenset()
    """The columns and literals in the expression. Rewriting does not change them, so they serve to
    recognize the same expression in different forms."""
    value: Any = None
    name: tuple[str, ...] = ()
    """For a column: its table's name, and then its own."""
    exact: Expression | None = None
    """The decimal form of an expression that is a double only because of literals such as 1.1."""
    was_double: bool = False
    """Whether this is arithmetic in which a literal such as 1.1 has been made a decimal."""
    is_single: bool = False
    """Whether the expression is a double that has only the precision of a REAL."""
    wide: Expression | None = None
    """The expression without its last step, for use as an operand of further arithmetic.

    That step is the cast that checks an integer for overflow, or the removal of a NaN's sign. Only
    the final result of a calculation needs it.
    """
    visible: Expression | None = None
    """The original expression, if this one wraps it in a call to hide it from the optimizer."""
    is_read_by_field: bool = False
    """Whether this is a struct in Parquet files, of which a scan can safely read single fields."""
    limits: tuple[int, int] | None = None
    """The least and the greatest value of an integer, if they are narrower than its type's."""
    listed: frozenset[str] | None = None
    """For `x = ...` or `x IN (...)`, which the optimizer may merge into one IN list: the `leaves`
    of x."""
    is_negated: bool = False

    @property
    def is_constant(self) -> bool:
        return Trait.VARIABLE not in self.traits

    def has(self, is_kind: Callable[[pa.DataType], bool]) -> bool:
        """Returns whether the type is known and passes a test such as `types.is_integer`."""
        return self.type is not None and is_kind(self.type)

    def marked(self, traits: Trait) -> Expression:
        return replace(self, traits=self.traits | traits)


def composed(
    template: str, operands: Sequence[Expression], kind: pa.DataType | None = None
) -> Expression:
    """Fills a format string with operands. Without `kind`, DataFusion determines the type."""
    traits, depth = Trait.NONE, UNCORRELATED
    for operand in operands:
        traits, depth = traits | operand.traits, min(depth, operand.depth)
    text = template.format(*(it.text for it in operands))
    leaves = frozenset[str]().union(*(it.leaves for it in operands))
    return Expression(text, kind or type_of(template, operands), traits, depth, leaves)


def corrected(template: str, *operands: Expression, kind: pa.DataType | None = None) -> Expression:
    """Like `composed`, for an expression that the user did not write."""
    return composed(template, operands, kind).marked(Trait.CORRECTED)


def type_of(template: str, operands: Sequence[Expression]) -> pa.DataType | None:
    """Asks DataFusion for the result type of a template. It first fills the template with columns
    of the operands' types. If that fails, it uses the literal values of constant operands."""
    if any(it.type is None for it in operands):
        return None
    kinds = tuple(dict.fromkeys(it.type for it in operands))
    columns = [f"c{kinds.index(it.type)}" for it in operands]
    literals = [_literal(it) or column for it, column in zip(operands, columns, strict=True)]
    for texts in (columns, literals):
        if kind := result_type(f"SELECT {template.format(*texts)} FROM operands", kinds):
            return kind
    return None


def _literal(operand: Expression) -> str | None:
    if isinstance(operand.value, str) and operand.type == pa.string():
        return string_literal(operand.value)
    return operand.text if operand.is_constant and "$" not in operand.text else None


def cast(operand: Expression, kind: pa.DataType) -> Expression:
    """Converts to a number or a timestamp. The query fails if a value does not fit."""
    if operand.type == kind:
        return operand
    if pa.types.is_timestamp(kind):
        zone = f', "{kind.tz}"' if kind.tz else ""
        name = string_literal(f"Timestamp({kind.unit.replace('us', 'µs')}{zone})")
        return corrected(f"arrow_cast({{}}, {escaped(name)})", operand, kind=kind)
    name = _TYPE_NAMES.get(kind) or f"DECIMAL({kind.precision}, {kind.scale})"
    return corrected(f"CAST({{}} AS {name})", operand, kind=kind)


def hidden(operand: Expression) -> Expression:
    """Wraps an expression in `least`, which returns it unchanged but is opaque to the optimizer."""
    return replace(corrected("least({})", operand, kind=operand.type), visible=operand)


def field_of(whole: Expression, template: str, *keys: Expression) -> Expression:
    """Returns a struct's field, or an item of a map or list. In `template`, `{0}` is `whole`.

    The SQL reads the whole struct instead of just the field, for two reasons. The optimizer would
    move a plain field access into a subquery, and lose or repeat that subquery's work. And a
    required field of a null struct would read as 0.
    """
    if not (whole.has(is_struct) or whole.has(is_map)) or whole.is_read_by_field:
        result = composed(f"({template.replace('{0}', '({0})')})", [whole, *keys])
        return replace(result, is_read_by_field=whole.is_read_by_field)
    access = template.replace("{0}", "least({0})")
    return corrected(f"CASE WHEN {{0}} IS NOT NULL THEN {access} END", whole, *keys)


def holds(kind: pa.DataType | None, is_kind: Callable[[pa.DataType], bool]) -> bool:
    """Returns whether a type, or any type nested within it, passes the test `is_kind`."""
    if kind is None:
        return False
    return is_kind(kind) or any(holds(kind.field(n).type, is_kind) for n in range(kind.num_fields))
