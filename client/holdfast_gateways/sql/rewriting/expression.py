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
    """What an expression or a query has, if any of its parts has it."""

    NONE = 0
    CORRECTED = auto()
    VARIABLE = auto()
    """It is no constant."""
    AGGREGATE = auto()
    SUBQUERY = auto()
    CLOCK = auto()
    RANDOM = auto()
    UNREPEATABLE = auto()
    """A second run over the same rows may give another result."""
    QUOTIENT = auto()
    WINDOW = auto()
    CORRELATED_TOTAL = auto()
    """Its FROM has a correlated query that aggregates without GROUP BY."""
    LIMITED = auto()
    LOCAL_TIME = auto()
    """An instant after AT TIME ZONE, which stands for the time of day there."""
    UUID = auto()


@dataclass(frozen=True, slots=True)
class Expression:
    """An expression. Its text needs no brackets around it."""

    text: str
    type: pa.DataType | None
    """None if it is not known, as for a parameter without a value."""
    traits: Trait = Trait.NONE
    depth: int = UNCORRELATED
    """How deeply the outermost query whose columns it uses is nested."""
    leaves: frozenset[str] = frozenset()
    """Its columns and literals. They are the same however it is spelled or corrected."""
    value: Any = None
    """The value of a literal or parameter."""
    name: tuple[str, ...] = ()
    """For a column: its table's name, and then its own."""
    exact: Expression | None = None
    """The same with decimals, if it is a double only because of numbers such as 1.1."""
    was_double: bool = False
    """Whether it is arithmetic in which such a number has become a decimal."""
    is_single: bool = False
    """Whether it is a double that has only the precision of a REAL."""
    wide: Expression | None = None
    """The same before its last step, which a calculation needs only at its end.

    That is the cast that checks an integer for an overflow, or what drops the sign of a NaN.
    """
    visible: Expression | None = None
    """The same without the call around it that only matters beside a constant."""
    is_read_by_field: bool = False
    """Whether it is a struct in Parquet files, of which a scan can safely read single fields."""
    limits: tuple[int, int] | None = None
    """The least and the greatest value of an integer, if they are narrower than its type's."""
    listed: frozenset[str] | None = None
    """For a condition that the optimizer takes for an IN list: the `leaves` of its operand."""
    is_negated: bool = False

    @property
    def is_constant(self) -> bool:
        """Whether it has the same value for all rows."""
        return Trait.VARIABLE not in self.traits

    def has(self, is_kind: Callable[[pa.DataType], bool]) -> bool:
        """Returns whether its type is known, and of a kind such as `pyarrow.types.is_integer`."""
        return self.type is not None and is_kind(self.type)

    def marked(self, traits: Trait) -> Expression:
        """Returns it with more traits."""
        return replace(self, traits=self.traits | traits)


def composed(
    template: str, operands: Sequence[Expression], kind: pa.DataType | None = None
) -> Expression:
    """Returns the expression that a format string makes of others. DataFusion gives its type."""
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
    """Asks DataFusion, with columns in the place of the operands unless it needs literals."""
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
    """Hides an expression from the optimizer. `least` returns its only argument unchanged."""
    return replace(corrected("least({})", operand, kind=operand.type), visible=operand)


def field_of(whole: Expression, template: str, *keys: Expression) -> Expression:
    """Returns the field of a struct, or an item of a map or list. `{0}` stands for the whole.

    The optimizer moves the access into a subquery, and loses or repeats what that computes. And a
    required field of a null struct would be 0. Both need the whole struct to be read.
    """
    if not (whole.has(is_struct) or whole.has(is_map)) or whole.is_read_by_field:
        result = composed(f"({template.replace('{0}', '({0})')})", [whole, *keys])
        return replace(result, is_read_by_field=whole.is_read_by_field)
    access = template.replace("{0}", "least({0})")
    return corrected(f"CASE WHEN {{0}} IS NOT NULL THEN {access} END", whole, *keys)


def holds(kind: pa.DataType | None, is_kind: Callable[[pa.DataType], bool]) -> bool:
    """Returns whether a type, or one within it, is of a kind."""
    if kind is None:
        return False
    return is_kind(kind) or any(holds(kind.field(n).type, is_kind) for n in range(kind.num_fields))
