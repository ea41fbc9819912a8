"""Walks an expression from its leaves upwards, and corrects each part by its operands' types."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from decimal import Decimal
from itertools import takewhile
from typing import Any

import pyarrow as pa

from holdfast.errors import Unsupported
from holdfast_gateways.sql.rewriting import conditions, numbers, times
from holdfast_gateways.sql.rewriting.calls import Call
from holdfast_gateways.sql.rewriting.context import Context
from holdfast_gateways.sql.rewriting.conversions import NULL, sort_key
from holdfast_gateways.sql.rewriting.expression import (
    BOOLEAN,
    Expression,
    Trait,
    composed,
    field_of,
    hidden,
)
from holdfast_gateways.sql.rewriting.numbers import Operands
from holdfast_gateways.sql.rewriting.scopes import Level, Relation, Scope
from holdfast_gateways.sql.rewriting.subqueries import Place, Subquery
from holdfast_gateways.sql.sources.source import plain_type
from holdfast_gateways.sql.syntax.precedence import TESTS, Operation, regrouped
from holdfast_gateways.sql.syntax.tree import (
    Node,
    escaped,
    expression_sql,
    name_of,
    outline,
    replaced,
    string_literal,
    variant,
    verbatim,
)

_COMPARISONS = {
    "Eq": "=",
    "NotEq": "<>",
    "Lt": "<",
    "LtEq": "<=",
    "Gt": ">",
    "GtEq": ">=",
    "IsDistinctFrom": "IS DISTINCT FROM",
    "IsNotDistinctFrom": "IS NOT DISTINCT FROM",
    "Spaceship": "<=>",
}
_ARITHMETIC = {"Plus": "+", "Minus": "-", "Multiply": "*", "Divide": "/", "Modulo": "%"}
_BITWISE = ("BitwiseAnd", "BitwiseOr", "BitwiseXor", "PGBitwiseXor")
_CONTAINERS = ("Tuple", "Struct", "Dictionary", "Map", "Array")


def python_value(scalar: pa.Scalar) -> Any:
    """Returns a parameter's value, a null scalar for null, or None if Python has no such value."""
    with suppress(OverflowError, ValueError):
        return scalar.as_py() if scalar.is_valid else pa.scalar(None)
    return None


def _is_column(node: Node) -> bool:
    """Whether the node is a column named `user`, which the parser mistakes for a function call."""
    call = node.get("Function")
    return bool(call) and call["args"] == "None" and name_of(call["name"][0]) == "user"


class ExpressionBinder:
    """Binds and corrects the expressions of one statement. `bind_query` does so for subqueries."""

    def __init__(self, context: Context, bind_query: Callable[[Node, Level], Relation]) -> None:
        self.context, self.bind_query = context, bind_query
        self._conversions, self._values = context.conversions, context.values

    def rewritten(self, node: Node, scope: Scope, place: Place = Place.VALUE) -> Node:
        return replaced(node, lambda each: verbatim(self.bind(each, scope, place).text))

    def bind(self, node: Node, scope: Scope, place: Place = Place.VALUE) -> Expression:
        node = node if isinstance(node, Operation) else regrouped(node)
        if isinstance(node, Operation):
            result = self._operation(node, scope, place)
        else:
            result = self._operand(node, scope, place)
        if result.leaves in scope.group_keys:
            result = replace(result, exact=None, wide=None, visible=None)
        scope.level.include(result.traits, result.depth)
        return result

    def _typed(self, nodes: list[Node], scope: Scope) -> list[Expression]:
        """Binds operands, and raises Unsupported if the type of one cannot be determined."""
        operands = [self.bind(it, scope) for it in nodes]
        for operand in operands:
            if operand.type is None and self._values is not None:
                raise Unsupported(
                    f"the type of {operand.text[:80]} cannot be found, and its use cannot be "
                    "checked: CAST it"
                )
        return operands

    def _operand(self, node: Node, scope: Scope, place: Place) -> Expression:
        kind, content = variant(node)
        match kind:
            case "Value":
                return self._literal(node)
            case "Identifier" | "CompoundIdentifier":
                parts = [content] if kind == "Identifier" else content
                return scope.find([name_of(it) for it in parts], expression_sql(node))
            case "CompoundFieldAccess":
                return self._accessed(content, scope)
            case "Nested":
                return replace(self.bind(content, scope, place), was_double=False)
            case "SortKey":
                return sort_key(self.bind(content, scope))
            case "Interval":
                text = f"({expression_sql(node)})"
                return Expression(text, times.INTERVAL, leaves=frozenset([text]))
            case "TypedString":
                operand = self._literal({"Value": content["value"]})
                return self._conversions.cast(operand, content["data_type"], False)
            case "Cast" if not content["format"] and not content["array"]:
                is_try = content["kind"] in ("TryCast", "SafeCast")
                operand = self.bind(content["expr"], scope)
                return self._conversions.cast(operand, content["data_type"], is_try)
            case "UnaryOp" if content["op"] == "Minus":
                return self._negative(content["expr"], scope)
            case "Function" if _is_column(node):
                return self._operand(content["name"][0], scope, place)
            case "Function":
                return Call(content, scope, self.bind, self._conversions).corrected()
            case "Case":
                return self._case(content, scope)
            case "Subquery":
                return self._subquery(content, scope).scalar()
            case "Exists":
                return self._subquery(content["subquery"], scope).exists(content["negated"])
        template, nodes = outline(node)
        operands: Operands = [self.bind(it, scope) for it in nodes]
        if kind == "Extract" and (total := times.total_of(variant(content["field"])[0], *operands)):
            return total
        if kind == "AtTimeZone":
            return times.at_time_zone(template, operands, self._conversions.has_distant)
        if kind in _CONTAINERS:
            if kind == "Tuple" and any(Trait.CORRECTED in it.traits or it.exact for it in operands):
                template = f"struct{template}"  # DataFusion takes only plain values in a tuple.
            operands = self._conversions.unified(operands) if kind == "Array" else operands
            return numbers.passed_on(lambda each: composed(template, each), operands)
        return composed(f"({template})", operands)

    def _literal(self, node: Node) -> Expression:
        kind, content = variant(node["Value"]["value"])
        if kind == "Number":
            return numbers.literal(content[0])
        if kind == "Placeholder":
            return self._parameter(content)
        if kind == "Null":
            return NULL
        if kind == "SingleQuotedString":
            text = string_literal(content)
            return Expression(text, pa.string(), leaves=frozenset([text]), value=content)
        return composed(escaped(expression_sql(node)), [], BOOLEAN if kind == "Boolean" else None)

    def _parameter(self, text: str) -> Expression:
        if (scalar := (self._values or {}).get(text[1:].lstrip("0"))) is None:
            return Expression(text, None)
        value = python_value(scalar)
        result = Expression(text, plain_type(scalar.type), leaves=frozenset([text]), value=value)
        if isinstance(value, float) and scalar.type == pa.float64():
            return numbers.with_exact_form(result, Decimal(repr(value)))
        return replace(result, limits=(value, value)) if type(value) is int else result

    def _negative(self, node: Node, scope: Scope) -> Expression:
        if "Value" in node and variant(value := node["Value"]["value"])[0] == "Number":
            return numbers.literal(f"-{variant(value)[1][0]}")
        return numbers.negative(*self._typed([node], scope))

    def _accessed(self, content: Node, scope: Scope) -> Expression:
        """Binds `a.b[1].c`, whose first parts may be a table's name and then a column's."""
        root = content["root"]
        chain = [
            {"Dot": it["Dot"]["Function"]["name"][0]} if _is_column(it.get("Dot", {})) else it
            for it in content["access_chain"]
        ]
        if "Identifier" in root:
            dots = list(takewhile(lambda it: "Identifier" in it.get("Dot", ()), chain))
            names = [root["Identifier"], *(it["Dot"]["Identifier"] for it in dots)]
            root, chain = {"CompoundIdentifier": names}, chain[len(dots) :]
        result = self.bind(root, scope)
        for step in chain:
            access = {"root": verbatim(""), "access_chain": [step]}
            template, (_, *keys) = outline({"CompoundFieldAccess": access})
            result = field_of(result, template, *(self.bind(it, scope) for it in keys))
        return result

    def _case(self, content: Node, scope: Scope) -> Expression:
        cases, fallback = content["conditions"], content["else_result"]
        if content["operand"]:
            nodes = [content["operand"], *(it["condition"] for it in cases)]
            tests = self._conversions.compared(self._typed(nodes, scope))
        else:
            tests = [self.bind(it["condition"], scope) for it in cases]
        nodes = [it["result"] for it in cases] + ([fallback] if fallback else [])
        results = self._conversions.unified([self.bind(it, scope) for it in nodes])
        first = len(tests) - len(cases)
        parts = ["CASE {0}" if first else "CASE"]
        parts += (f"WHEN {{{first + n}}} THEN {{{len(tests) + n}}}" for n in range(len(cases)))
        parts += [f"ELSE {{{len(tests) + len(cases)}}}"] if fallback else []
        template = f"{' '.join(parts)} END"
        return numbers.passed_on(lambda each: composed(template, [*tests, *each]), results)

    def _subquery(self, query: Node, scope: Scope) -> Subquery:
        level = scope.level.nested(scope)
        level.is_in_expression = True
        return Subquery(self.bind_query(query, level), level.outermost)

    def _operation(self, operation: Operation, scope: Scope, place: Place) -> Expression:
        name, left, right = operation[:3]
        content, compared = variant(operation.original)[1], self._conversions.compared
        if name in ("And", "Or"):
            return self._connected(operation, scope, place)
        if name == "Not":
            return self._negation(right, scope, place)
        if name in TESTS:
            return composed(f"({{}} {TESTS[name]})", [self.bind(left, scope)], BOOLEAN)
        if name in ("Eq", "IsNotDistinctFrom", "Spaceship"):
            keys = self._typed([left, right], replace(scope, is_in_equality=True))
            return conditions.comparison(_COMPARISONS[name], *self._conversions.equated(keys))
        if name in _COMPARISONS:
            operands = compared(self._typed([left, right], scope))
            return conditions.comparison(_COMPARISONS[name], *operands)
        if name in _ARITHMETIC:
            operands = self._typed([left, right], scope)
            if name in ("Plus", "Minus"):
                if day := times.with_days(_ARITHMETIC[name], *operands):
                    return day
                operands = times.shifted(times.unified(operands, self._conversions.has_distant))
            return numbers.arithmetic(_ARITHMETIC[name], *operands)
        if name == "Between":
            operands = compared(self._typed([left, content["low"], right], scope))
            return conditions.between(operands, content["negated"])
        if name == "InList":
            operands = compared(self._typed([left, *content["list"]], scope))
            return conditions.in_list(operands, content["negated"])
        if name in ("InSubquery", "AnyOp", "AllOp"):
            return self._quantified(operation, scope, place)
        template = f"({outline(operation.tree(verbatim(''), verbatim('')))[0]})"
        first, second = self.bind(left, scope), self.bind(right, scope)
        if name in _BITWISE:  # The optimizer would turn `n ^ n` into 0, also where n is null.
            return hidden(composed(template, [first, hidden(second)]))
        return composed(template, [first, second], BOOLEAN if "Like" in name else None)

    def _connected(self, operation: Operation, scope: Scope, place: Place) -> Expression:
        name, nodes = operation.name, []
        rest: Node = operation
        while isinstance(rest, Operation) and rest.name == name:
            nodes.append(rest.right)
            rest = rest.left
        place = place if name == "And" else min(place, Place.FILTER)
        parts = [self.bind(it, scope, place) for it in (rest, *reversed(nodes))]
        return conditions.connected(name.upper(), parts)

    def _negation(self, node: Node, scope: Scope, place: Place) -> Expression:
        while isinstance(node, dict) and "Nested" in node:
            node = regrouped(node["Nested"])
        if isinstance(node, Operation) and node.name == "InSubquery":
            content = node.original["InSubquery"]
            opposite = {"InSubquery": content | {"negated": not content["negated"]}}
            return self.bind(node._replace(original=opposite), scope, place)
        return conditions.negation(self.bind(node, scope))

    def _quantified(self, operation: Operation, scope: Scope, place: Place) -> Expression:
        content = variant(operation.original)[1]
        (operand,) = self._typed([operation.left], scope)
        if operation.name == "InSubquery":
            query = content["subquery"]
            sign, word = ("<>", "ALL") if content["negated"] else ("=", "ANY")
        else:
            sign, word = _COMPARISONS.get(content["compare_op"], ""), operation.name[:3].upper()
            if not (query := content["right"].get("Subquery")):
                operands = [operand, self.bind(content["right"], scope)]
                return composed(f"({{}} {sign} {word} ({{}}))", operands, BOOLEAN)
        subquery = self._subquery(query, scope)
        return subquery.quantified(operand, sign, word, place, self._conversions)
