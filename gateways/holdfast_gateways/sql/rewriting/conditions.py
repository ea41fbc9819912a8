"""Keeps the optimizer from simplifying conditions without regard to nulls."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

from holdfast.errors import Unsupported
from holdfast_gateways.sql.rewriting.conversions import is_null
from holdfast_gateways.sql.rewriting.expression import BOOLEAN, Expression, Trait, composed, hidden
from holdfast_gateways.sql.rewriting.numbers import Operands, without_negative_zero


def comparison(sign: str, left: Expression, right: Expression) -> Expression:
    """Returns the comparison `left sign right`.

    In an equality, a constant is moved to the right. DataFusion would otherwise simplify `n = 1 AND
    1 = n` to false.
    """
    if sign == "=" and left.is_constant and not right.is_constant:
        left, right = right, left.marked(Trait.CORRECTED)
    result = composed(f"({{}} {sign} {{}})", [left, right], BOOLEAN)
    return replace(result, listed=left.leaves) if sign == "=" else result


def between(operands: Operands, is_negated: bool) -> Expression:
    """Returns `value BETWEEN low AND high`."""
    _refuse_random(operands[0], "BETWEEN")
    return composed(f"({{}} {'NOT ' * is_negated}BETWEEN {{}} AND {{}})", operands, BOOLEAN)


def in_list(operands: Operands, is_negated: bool) -> Expression:
    """Returns `value IN (items)`."""
    _refuse_random(operands[0], "IN")
    value, *items = map(without_negative_zero, operands)
    constants = [it for it in items if it.is_constant]
    # DataFusion mistakes a CASE in an IN list for a constant, so test variable items with `=`.
    if len(constants) < len(items):
        tests = [in_list([operands[0], *constants], False)] if constants else []
        tests += (comparison("=", value, it) for it in items if not it.is_constant)
        result = connected("OR", [hidden(it) for it in tests])
        return negation(result) if is_negated else result
    template = f"({{}} {'NOT ' * is_negated}IN ({', '.join(['{}'] * len(items))}))"
    result = composed(template, [value, *items], BOOLEAN)
    if any(map(is_null, items)):
        return hidden(result)
    return replace(result, listed=value.leaves, is_negated=is_negated)


def _refuse_random(operand: Expression, operator: str) -> None:
    if Trait.RANDOM in operand.traits and Trait.SUBQUERY not in operand.traits:
        raise Unsupported(
            f"a random value before {operator} is not supported, because it would be drawn again "
            "for each comparison: select it in a subquery, and compare that column"
        )


def negation(condition: Expression) -> Expression:
    """Returns `NOT condition`."""
    result = composed("(NOT {})", [condition], BOOLEAN)
    return replace(result, listed=condition.listed, is_negated=not condition.is_negated)


def connected(word: str, conditions: Operands) -> Expression:
    """Joins conditions by AND or OR, and keeps the optimizer from merging IN lists of a column."""
    counts = Counter(it.listed for it in conditions if it.listed is not None)
    seen: set[frozenset[str] | None] = set()
    parts = []
    for condition in conditions:
        is_repeated = condition.listed is not None and counts[condition.listed] > 1
        is_unsafe = condition.listed in seen if word == "AND" else condition.is_negated
        parts.append(hidden(condition) if is_repeated and is_unsafe else condition)
        seen.add(condition.listed)
    result = composed(f"({f' {word} '.join(['{}'] * len(parts))})", parts, BOOLEAN)
    is_list = word == "OR" and len({it.listed for it in parts}) == 1
    return replace(result, listed=parts[0].listed) if is_list else result
