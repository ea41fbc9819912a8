"""Keeps numbers exact: literals used with DECIMAL or REAL, and integers that would overflow.

DataFusion treats literals with a decimal point either all as doubles or all as decimals. Doubles
would make 1.1 inexact in a DECIMAL. Decimals would cut `n / 3.0` to four places. So such a literal
is a double by default. It becomes a decimal if it is combined with a decimal or is compared,
provided that no other float is involved.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Sequence
from dataclasses import replace
from decimal import Decimal

import pyarrow as pa
from pyarrow.types import is_decimal, is_floating, is_integer, is_string, is_unsigned_integer

from holdfast_gateways.sql.rewriting.expression import (
    Expression,
    Trait,
    cast,
    composed,
    corrected,
    holds,
)

Operands = Sequence[Expression]
_FACTOR_PLACES_MAX = 12
"""A literal factor with more decimal places stays a double, or the product would soon overflow."""
_DIGITS_MAX = 38
_SUM_DIGITS = 10
"""The number of digits by which a sum can be longer than its terms."""
_ANY_INTEGER = pa.decimal128(20, 0)
_OVERFLOWING = {"+": operator.add, "-": operator.sub, "*": operator.mul}


def literal(text: str) -> Expression:
    """Returns the expression for a numeric literal, which may have a minus sign."""
    value, leaves = Decimal(text), frozenset([text])
    sql = f"({text})" if text.startswith("-") else text
    if text.lstrip("-").isdecimal() and -(2**63) <= value < 2**64:
        kind, whole = pa.int64() if value < 2**63 else pa.uint64(), int(value)
        return Expression(sql, kind, leaves=leaves, value=whole, limits=(whole, whole))
    double = Expression(sql, pa.float64(), leaves=leaves, value=value)
    if "e" in text.lower() or not (exact := (double := with_exact_form(double, value)).exact):
        return double
    return double if Decimal(repr(float(value))) == value else replace(exact, was_double=True)


def with_exact_form(double: Expression, value: Decimal) -> Expression:
    """Returns a constant double with its decimal form as `exact`, unless that is too long."""
    whole, _, fraction = f"{value:f}".partition(".")
    digits = max(len(whole.lstrip("-0")) + len(fraction), 1)
    if digits > _DIGITS_MAX or not value.is_finite():
        return double
    text = f"CAST('{value:f}' AS DECIMAL({digits}, {len(fraction)}))"
    kind = pa.decimal128(digits, len(fraction))
    exact = Expression(text, kind, Trait.CORRECTED, leaves=double.leaves, value=value)
    return replace(double, exact=exact)


def as_double(number: Expression) -> Expression:
    """Returns a decimal expression converted to a double."""
    if isinstance(number.value, Decimal):  # A cast of the decimal might miss the nearest double.
        text = f"({float(number.value):.17e})"
        return Expression(text, pa.float64(), Trait.CORRECTED, leaves=number.leaves)
    return cast(number, pa.float64())


def _floats(operands: Operands) -> list[Expression]:
    return [it for it in operands if holds(it.type, is_floating) and not it.exact]


def _are_single(operands: Operands) -> bool:
    floats = _floats(operands)
    return bool(floats) and all(it.is_single or it.type == pa.float32() for it in floats)


def unified(operands: Operands) -> Operands:
    """Prepares numbers that will be coerced to one type. If decimals are mixed with floats, they
    become doubles, because DataFusion would turn the floats into decimals."""
    if not any(holds(it.type, is_decimal) for it in operands):
        return operands
    if _floats(operands):
        return [as_double(it) if it.has(is_decimal) else it for it in operands]
    return [it.exact or it for it in operands]


def ordered(number: Expression) -> Expression:
    """Drops the sign of a NaN, because the negative NaN of 0 / 0 would sort below all numbers."""
    if number.type not in (pa.float32(), pa.float64()) or number.wide or number.value is not None:
        return number
    result = corrected("nanvl({}, CAST('NaN' AS REAL))", number, kind=number.type)
    return replace(
        result, exact=number.exact, is_single=number.is_single, wide=number, visible=number
    )


def without_negative_zero(number: Expression) -> Expression:
    """Turns -0.0 into 0.0, because IN lists and DISTINCT aggregates treat the two as different."""
    if not number.has(is_floating) or number.value:
        return number
    return corrected("({} + 0)", number, kind=number.type)


def compared(operands: Operands) -> Operands:
    """Prepares numbers for a comparison. If one is a REAL, the decimals and floats are cast to
    REAL, so that a stored 0.7 equals the literal 0.7."""
    if _are_single(operands):
        return [
            cast(it, pa.float32()) if it.has(is_decimal) or it.has(is_floating) else it
            for it in map(ordered, operands)
        ]
    if _floats(operands) or any(it.type is None or is_string(it.type) for it in operands):
        return unified([ordered(it) for it in operands])
    return [it.exact or _unchecked(it) for it in operands]


def _unchecked(number: Expression) -> Expression:
    return number.wide if number.wide and number.wide.has(is_integer) else number


def passed_on(build: Callable[[Operands], Expression], operands: Operands) -> Expression:
    """Returns `build(operands)`, with `exact` or `is_single` carried over from the operands."""
    result = build(operands)
    if result.type == pa.float64() and _floats(operands):
        return replace(result, is_single=_are_single(operands))
    if any(it.exact for it in operands):
        exact = build([it.exact or it for it in operands])
        if holds(exact.type, is_decimal):
            return replace(result, exact=exact)
    return result


def arithmetic(sign: str, left: Expression, right: Expression) -> Expression:
    """Returns `left sign right`."""
    template, operands = f"({{}} {sign} {{}})", [left, right]
    if sign == "*":
        operands = [as_double(it) if _is_long_factor(it) else it for it in operands]
    traits = Trait.QUOTIENT if sign == "/" else Trait.NONE
    is_inexact = Trait.QUOTIENT in traits | left.traits | right.traits or _floats(operands)
    if is_inexact and not all(it.has(is_integer) for it in operands):
        operands = [as_double(it) if it.was_double else replace(it, exact=None) for it in operands]
        operands = [it.wide if it.wide and it.has(is_floating) else it for it in operands]
        result = composed(template, operands).marked(traits)
        return ordered(replace(result, is_single=_are_single([left, right])))
    exact = unified(operands)
    result = passed_on(lambda each: composed(template, each), exact)
    if result.has(is_decimal):
        return replace(result, was_double=any(it.exact or it.was_double for it in operands))
    if sign in _OVERFLOWING and all(it.has(is_integer) for it in (left, right, result)):
        return _checked(sign, left, right, result)
    return result.marked(traits)


def _is_long_factor(number: Expression) -> bool:
    value = number.exact.value if number.exact else number.was_double and number.value
    return isinstance(value, Decimal) and -int(value.as_tuple().exponent) > _FACTOR_PLACES_MAX


def negative(number: Expression) -> Expression:
    """Returns `-number`. For an integer it writes `0 - number`, because the optimizer mistakes a
    unary minus for NOT."""
    if not number.has(pa.types.is_signed_integer):
        result = passed_on(lambda each: composed("(- {})", each), [number])
        return result if result.exact else ordered(result)
    zero = replace(cast(literal("0"), number.type), limits=(0, 0), leaves=frozenset())
    return arithmetic("-", zero.marked(Trait.CORRECTED), number)


def limits_of(kind: pa.DataType) -> tuple[int, int]:
    """Returns the least and the greatest value of a type of integers."""
    bits = kind.bit_width
    return (0, 2**bits - 1) if is_unsigned_integer(kind) else (-(2**bits) // 2, 2**bits // 2 - 1)


def fits(limits: Sequence[int], kind: pa.DataType) -> bool:
    """Returns whether a type of integers holds these values."""
    least, greatest = limits_of(kind)
    return least <= min(limits) and max(limits) <= greatest


def _checked(sign: str, left: Expression, right: Expression, plain: Expression) -> Expression:
    """Computes in a wider type that cannot overflow, and casts only the final result back."""
    operands = [left.wide or left, right.wide or right]
    first, second = (it.limits or limits_of(it.type) for it in operands)
    results = [_OVERFLOWING[sign](one, other) for one in first for other in second]
    limits = min(results), max(results)
    if fits(limits, plain.type) and not (left.wide or right.wide):
        return replace(plain, limits=limits)
    if fits([*first, *second, *limits], pa.int64()):
        operands = [cast(it, pa.int64()) for it in operands]
    else:
        operands = [it if it.has(is_decimal) else cast(it, _ANY_INTEGER) for it in operands]
    wide = replace(corrected(f"({{}} {sign} {{}})", *operands), limits=limits)
    kind = pa.int64() if sign == "-" and plain.has(is_unsigned_integer) else plain.type
    return replace(cast(wide, kind), wide=wide)


def checked_sum(build: Callable[[Operands], Expression], operand: Expression) -> Expression:
    """Sums in a wider decimal and casts back, so that an overflow fails instead of wrapping."""
    plain, kind = passed_on(build, [operand]), operand.type
    # Widen by adding a decimal 0. With a plain cast, DataFusion would confuse two different sums.
    if plain.has(is_integer):
        wide = corrected("({} + CAST(0 AS DECIMAL(1, 0)))", _unchecked(operand))
    elif kind and pa.types.is_decimal128(kind) and kind.precision > _DIGITS_MAX - _SUM_DIGITS:
        wide = cast(operand, pa.decimal256(2 * _DIGITS_MAX, kind.scale))
    else:
        return replace(plain, is_single=False)
    return cast(build([wide]), plain.type) if plain.type else plain
