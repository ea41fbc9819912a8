"""Corrects calls of scalar, aggregate and window functions."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import reduce
from typing import Any

import pyarrow as pa
from pyarrow.types import is_floating, is_interval

from holdfast.errors import InvalidArgument, Unsupported
from holdfast_gateways.sql.rewriting import numbers, times
from holdfast_gateways.sql.rewriting.conversions import Conversions
from holdfast_gateways.sql.rewriting.expression import (
    Expression,
    Trait,
    cast,
    composed,
    corrected,
    field_of,
    hidden,
    type_of,
)
from holdfast_gateways.sql.rewriting.functions import (
    aggregate_functions,
    constant_value,
    result_type,
)
from holdfast_gateways.sql.rewriting.numbers import Operands
from holdfast_gateways.sql.rewriting.scopes import Scope
from holdfast_gateways.sql.syntax.clauses import clauses_of
from holdfast_gateways.sql.syntax.tree import (
    Node,
    expressions_in,
    name_of,
    outline,
    variant,
    verbatim,
)

Bind = Callable[[Node, Scope], Expression]
_CLOCKS = ("now", "current_timestamp", "current_date", "current_time", "today")
_RANDOM = ("random", "rand", "uuid")
_EXTREMES = ("min", "max", "least", "greatest")
_UNIFYING = ("coalesce", "nvl", "ifnull", "nvl2", "nullif", "least", "greatest", "make_array")
_PASSING_ON = (
    *("abs", "round", "trunc", "min", "max", "any_value", "first_value", "last_value", "nth_value"),
    *("lag", "lead", "array_agg", "struct", "named_struct", "unnest", *_UNIFYING),
)
_ORDER_DEPENDENT = (
    *("row_number", "ntile", "lag", "lead", "first_value", "last_value", "nth_value"),
    *("any_value", "array_agg", "string_agg"),
)
_SUMMING = ("sum", "avg", "mean", "var", "stddev")
_NAN, _INFINITY = "CAST('NaN' AS REAL)", "CAST('inf' AS REAL)"
_CONTAINS = ("array_has", "array_contains", "list_has", "list_contains")


class Call:
    """One call of a function in a statement, with its operands bound."""

    def __init__(self, node: Node, scope: Scope, bind: Bind, conversions: Conversions) -> None:
        self._window = _whole_window(node["over"], scope.windows) if node["over"] else {}
        node = node | {"over": {"WindowSpec": self._window}} if self._window else node
        self._node, self._scope, self._bind, self._conversions = node, scope, bind, conversions
        self._name = name_of(node["name"][-1])
        self._is_aggregate = self._name in aggregate_functions() and not node["over"]
        self._clauses = clauses_of(node)
        if self._is_aggregate:
            self._scope = replace(scope, prefers_aliases=False, group_keys=frozenset())
        listed: dict[str, Any] = (variant(node["args"])[1] or {}) | {"clauses": []}
        self._arguments = [bind(it, self._scope) for it in expressions_in(listed)]
        others = self._other_nodes()
        # With DISTINCT, sort keys must equal the arguments, so bind them as plain expressions.
        if "DISTINCT" in self._clauses:
            others = [it.get("SortKey", it) for it in others]
        self._others = [bind(it, self._scope) for it in others]

    def _other_nodes(self) -> list[Node]:
        """Returns the expressions of ORDER BY, FILTER and the window."""
        return expressions_in(self._node)[len(self._arguments) :]

    def _built(self, arguments: Operands, name: str = "") -> Expression:
        """Returns this call with other arguments, and to the function `name` if that is given."""
        node = self._node | {"name": [verbatim(name)]} if name else self._node
        operands, template = [*arguments, *self._others], outline({"Function": node})[0]
        kind = pa.int32() if self._name == "grouping" else type_of(template, operands)
        return replace(composed(template, operands, pa.null()), type=kind).marked(self._traits())

    def _traits(self) -> Trait:
        name, traits = self._name, Trait.NONE
        if name in _CLOCKS:
            return Trait.CLOCK
        if name in _RANDOM:
            return Trait.VARIABLE | Trait.RANDOM | Trait.UNREPEATABLE
        if self._node["over"]:
            traits = Trait.VARIABLE | Trait.WINDOW
        elif self._is_aggregate:
            traits = Trait.VARIABLE | Trait.AGGREGATE
        elif name == "unnest":
            return Trait.VARIABLE
        is_ordered = self._window.get("order_by") or "ORDER BY" in self._clauses
        has_float = any(it.has(is_floating) for it in self._arguments)
        rounds = has_float and name not in ("min", "max", "count")
        if traits and (not is_ordered if name in _ORDER_DEPENDENT else rounds):
            traits |= Trait.UNREPEATABLE
        return traits

    def corrected(self) -> Expression:
        """Returns the call as an expression, with any corrections that its function needs."""
        name, arguments = self._name, self._arguments
        if name in _CLOCKS:
            clock, conversions = self._built(arguments), self._conversions
            return times.pinned(clock, conversions.now_ns, conversions.has_distant)
        is_part = name in ("date_part", "datepart") and len(arguments) == 2
        if is_part and (total := times.total_of(str(arguments[0].value), arguments[1])):
            return total
        is_float = len(arguments) == 1 and arguments[0].type in (pa.float32(), pa.float64())
        is_moving = self._window.get("order_by") or self._window.get("window_frame")
        if is_float and is_moving and name.startswith(_SUMMING):
            return self._moving_float(arguments[0])
        if name == "sum" and len(arguments) == 1:
            if self._node["over"] and arguments[0].type in (pa.int16(), pa.int32()):
                # No check is needed: a window's rows fit in memory, so there are too few of them to
                # overflow the 64-bit sum.
                return self._built(arguments)
            return numbers.checked_sum(self._built, arguments[0])
        if name in _EXTREMES and any(it.type == times.INTERVAL for it in arguments):
            return times.extreme(self._built, arguments)
        if name in ("min", "max") and is_float and self._is_aggregate and self._scope.is_grouped:
            return self._extreme_float(arguments[0])
        if name in ("lag", "lead") and abs(distance := self._values_ahead()) > 1:
            return self._looking_back(is_reversed=distance > 0)
        if name in _CONTAINS and arguments and not arguments[0].name:
            # The optimizer would turn the call into IN, which can yield null.
            arguments = [hidden(arguments[0]), *arguments[1:]]
        if name == "get_field" and len(arguments) > 1:
            return reduce(lambda whole, key: field_of(whole, "{0}[{1}]", key), arguments)
        if name == "nullif" and len(arguments) == 2 and _needs_comparison(arguments):
            return self._null_if(arguments)
        if is_float and name == "count" and "DISTINCT" in self._clauses:
            arguments = [numbers.without_negative_zero(numbers.ordered(arguments[0]))]
        if name in _UNIFYING:
            first = int(name == "nvl2")
            arguments = [*arguments[:first], *self._conversions.unified(arguments[first:])]
        if name in ("round", "trunc") and len(arguments) == 2:
            return numbers.passed_on(self._rounded, arguments)
        if name in _EXTREMES:
            arguments = [numbers.ordered(it) for it in arguments]
        if name in _PASSING_ON:
            return numbers.passed_on(self._built, arguments)
        return self._built(arguments)

    def _null_if(self, arguments: Operands) -> Expression:
        """Rewrites NULLIF as a CASE. DataFusion's own NULLIF compares floats and intervals by
        bits."""
        left, right = self._conversions.compared(arguments)
        unified = self._conversions.unified(arguments)
        # The ELSE is never reached. It makes the result type depend on both arguments.
        template = "CASE WHEN {} = {} THEN NULL WHEN true THEN {} ELSE {} END"
        return numbers.passed_on(lambda each: corrected(template, left, right, *each), unified)

    def _rounded(self, arguments: Operands) -> Expression:
        """Rounds a decimal, and casts it to a fixed type. The optimizer would otherwise change the
        result's type, and a join on the result would then miss rows."""
        (number, places), result = arguments, self._built(arguments)
        if not number.has(pa.types.is_decimal128) or not places.is_constant:
            return result
        count = places.value if isinstance(places.value, int) else constant_value(places.text)
        kind = result_type(f"SELECT {self._name}(c0, {count}) FROM operands", (number.type,), True)
        return hidden(cast(replace(result, type=None), kind)) if kind else result

    def _extreme_float(self, number: Expression) -> Expression:
        """Corrects a grouped min or max, which would lose infinities and mishandle NaN."""
        special = f"WHEN 2 THEN {_NAN} WHEN 1 THEN {_INFINITY} WHEN -1 THEN -{_INFINITY}"
        rank, finite = self._built([_rank(number)]), self._built([_finite(number)])
        result = corrected(f"CASE {{}} {special} ELSE {{}} END", rank, finite)
        return replace(result, is_single=number.is_single)

    def _moving_float(self, number: Expression) -> Expression:
        """Corrects a moving aggregate of floats. In DataFusion, a NaN or infinity would still
        affect the result after it has left the window."""
        least, greatest = (self._built([_rank(number)], name) for name in ("min", "max"))
        special = f"WHEN {{0}} <> 0 OR {{1}} <> 0 THEN {_NAN}"
        if not self._name.startswith(("var", "stddev")):
            special = (
                f"WHEN {{1}} = 2 OR {{0}} * {{1}} = -1 THEN {_NAN} "
                f"WHEN {{1}} = 1 THEN {_INFINITY} WHEN {{0}} = -1 THEN -{_INFINITY}"
            )
        finite = self._built([_finite(number)])
        return corrected(f"CASE {special} ELSE {{2}} END", least, greatest, finite)

    def _values_ahead(self) -> int:
        """Returns how far lag or lead with IGNORE NULLS looks ahead, or else 0."""
        offset = self._arguments[1].value if self._arguments[1:] else 1
        if "IGNORE NULLS" not in self._clauses or not isinstance(offset, int):
            return 0
        return offset if self._name == "lead" else -offset

    def _looking_back(self, is_reversed: bool) -> Expression:
        """Rewrites lag or lead with IGNORE NULLS so that it looks at earlier rows, if necessary by
        reversing the order. When DataFusion looks at later rows, it misses values that follow
        nulls."""
        keys, name = self._window.get("order_by") or [], self._name
        if is_reversed and not keys:
            raise Unsupported(f"{name}() with IGNORE NULLS needs ORDER BY in its window")
        if is_reversed:
            keys = [it | {"options": _opposite(it["options"])} for it in keys]
            name = "lag" if name == "lead" else "lead"
        over = {"WindowSpec": self._window | {"order_by": keys, "window_frame": None}}
        self._node = self._node | {"over": over}
        self._others = [self._bind(it, self._scope) for it in self._other_nodes()]
        # Hide the sort key. Otherwise the optimizer would reverse this call again, to reuse the
        # sort of another window.
        if keys:
            at, is_descending = -len(keys), keys[0]["options"]["asc"] is False
            first = hidden(hidden(self._others[at]))
            self._others[at] = hidden(first) if is_descending else first
        return self._built(self._arguments, name).marked(Trait.CORRECTED)


def _whole_window(window: Node, named: Mapping[str, Node]) -> Node:
    """Merges a window with the named window that it extends. DataFusion would ignore the latter."""
    kind, content = variant(window)
    name = content if kind == "NamedWindow" else content["window_name"]
    if not name:
        return content
    others = dict(named)
    if (definition := others.pop(name_of(name), None)) is None:
        raise InvalidArgument(f"the window {name['value']} is not defined")
    own = {clause: it for clause, it in content.items() if it and kind == "WindowSpec"}
    return _whole_window(definition, others) | own | {"window_name": None}


def _rank(number: Expression) -> Expression:
    """Returns 2 for NaN, 1 for infinity, -1 for its negative, and 0 for all other numbers."""
    infinite = f"WHEN {{0}} = {_INFINITY} THEN 1 WHEN {{0}} = -{_INFINITY} THEN -1"
    return corrected(
        f"CASE WHEN isnan({{0}}) THEN 2 {infinite} WHEN {{0}} IS NOT NULL THEN 0 END", number
    )


def _finite(number: Expression) -> Expression:
    return corrected(f"CASE WHEN abs({{0}}) < {_INFINITY} THEN {{0}} END", number)


def _needs_comparison(arguments: Operands) -> bool:
    if Trait.RANDOM in arguments[0].traits:
        return False
    return any((it.has(is_floating) and not it.exact) or it.has(is_interval) for it in arguments)


def _opposite(options: Node) -> Node:
    is_descending = options["asc"] is False
    nulls_first = is_descending if options["nulls_first"] is None else options["nulls_first"]
    return {"asc": is_descending, "nulls_first": not nulls_first}
