"""Decides which numbers with a point are exact decimals, and which are doubles.

DataFusion can only make all of them one or the other. As a double, 1.1 is wrong in a DECIMAL. As a
decimal, it would cut `n / 3.0` to four places, and turn the doubles that it meets into decimals.
So a number takes after the rest of the smallest expression around it that has either type. A
division counts as a double, and so does a factor with so many places that a product would overflow.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from decimal import Decimal

from holdfast_gateways.sql.syntax.tokens import NUMBER, Tokens

DECIMAL, FLOAT = "Decimal", "Float"
_FACTOR_PLACES_MAX = 12
_DIGITS_MAX = 38
_TYPE_NAMES = {
    **dict.fromkeys(("DECIMAL", "NUMERIC"), DECIMAL),
    **dict.fromkeys(("DOUBLE", "FLOAT", "FLOAT4", "FLOAT8", "REAL"), FLOAT),
}
_SEPARATORS = frozenset(
    ", AND OR WHEN THEN ELSE SELECT FROM WHERE BY HAVING QUALIFY ON JOIN SET LIMIT UNION EXCEPT "  # noqa: SIM905
    "INTERSECT".split()
)


@dataclass(slots=True)
class _Expression:
    """The tokens between two separators, or the content of a pair of brackets or a CASE."""

    parent: _Expression | None
    passes_on: bool = True
    """False for the condition of a WHEN and the argument of count, which give no type."""
    found: set[str] = field(default_factory=set)
    awaits_and: bool = False

    def add(self, kind: str) -> None:
        expression: _Expression | None = self
        while expression is not None and kind not in expression.found:
            expression.found.add(kind)
            expression = expression.parent if expression.passes_on else None


def decimal_constant(text: str) -> str | None:
    """Returns SQL for a number as an exact decimal, unless it has too many digits."""
    whole, _, fraction = text.partition(".")
    digits = max(len(whole.lstrip("-0")) + len(fraction), 1)
    constant = f"CAST('{Decimal(text):f}' AS DECIMAL({digits}, {len(fraction)}))"
    return constant if digits <= _DIGITS_MAX else None


def is_read_as_double(tokens: Tokens, at: int) -> bool:
    """Returns whether a token is a number without an exponent that is no integer of 64 bits."""
    text = tokens.texts[at]
    if tokens.words[at] != NUMBER or "e" in text.lower() or len(text) > 2 * _DIGITS_MAX:
        return False
    is_frame = tokens.word(at + 1) in ("PRECEDING", "FOLLOWING")  # That must be a literal.
    return not is_frame and ("." in text or int(text) >= 2**64)


def exact_numbers(tokens: Tokens, kinds: Mapping[str, str], stores_decimals: bool) -> list[int]:
    """Returns the positions of the numbers that are to be decimals.

    Args:
        tokens: The statement.
        kinds: DECIMAL or FLOAT for the columns and parameters that have such a type.
        stores_decimals: Whether the statement inserts into a DECIMAL column.
    """
    exact = []
    types = {DECIMAL, FLOAT}
    for at, innermost in _expressions_of_numbers(tokens, kinds).items():
        expression = innermost
        while not expression.found & types and expression.passes_on and expression.parent:
            expression = expression.parent
        if expression.found & types:
            is_exact = FLOAT not in expression.found
        else:
            is_long = Decimal(repr(float(tokens.texts[at]))) != Decimal(tokens.texts[at])
            is_exact = stores_decimals or is_long
        if is_exact:
            exact.append(at)
    return exact


def _expressions_of_numbers(tokens: Tokens, kinds: Mapping[str, str]) -> dict[int, _Expression]:
    numbers, current = {}, _Expression(None)
    for at, word in enumerate(tokens.words):
        if word in ("(", "[", "CASE"):
            current = _Expression(_Expression(current, tokens.word(at - 1) != "COUNT"))
        elif word in (")", "]", "END") and current.parent and current.parent.parent:
            current = current.parent.parent
        elif word == "BETWEEN" or (word == "AND" and current.awaits_and):
            current.awaits_and = word == "BETWEEN"
        elif word in _SEPARATORS:
            is_condition = word == "WHEN" or (word in ("AND", "OR") and not current.passes_on)
            current = _Expression(current.parent, not is_condition)
        elif is_read_as_double(tokens, at):
            numbers[at] = current
            is_factor = "*" in (tokens.word(at - 1), tokens.word(at + 1))
            if is_factor and len(tokens.texts[at].partition(".")[2]) > _FACTOR_PLACES_MAX:
                current.add(FLOAT)
        elif kind := _kind_of(tokens, at, kinds):
            current.add(kind)
    return numbers


def _kind_of(tokens: Tokens, at: int, kinds: Mapping[str, str]) -> str | None:
    word = tokens.words[at]
    if tokens.word(at - 1) in ("AS", "::"):
        return _TYPE_NAMES.get(word)
    if word in ("/", "VECTOR_SEARCH") or (word == NUMBER and "e" in tokens.texts[at].lower()):
        return FLOAT
    if tokens.word(at + 1) in ("(", "."):
        return None
    return kinds.get(tokens.name(at))
