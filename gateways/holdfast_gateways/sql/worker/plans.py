"""Reads DataFusion's logical plans: the bounds of scans, and the types of parameters."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from datetime import UTC, date, datetime, time
from functools import cache
from itertools import product
from typing import Any

import pyarrow as pa
from datafusion import DataFrame, LogicalPlan, SessionConfig, SessionContext, expr

from holdfast_gateways.sql.sources.source import Bound

_ROW_BY_ROW = (expr.Projection, expr.Filter, expr.SubqueryAlias, expr.TableScan)
_HOLDING_ROWS = (expr.Sort, expr.Aggregate, expr.Distinct, expr.WindowExpr, expr.Join)
_PREFIX_PATTERN = re.compile(r"[^%_\\]*")
_EXACT = ("int", "string", "date32", "decimal", "timestamp[us", "timestamp[ms")
"""The name prefixes of the types that Python and Iceberg compare just as DataFusion does."""
_DIRECTIONS = {"<": "<=", "<=": "<=", ">": ">=", ">=": ">=", "in": "in"}
_WIDEST: dict[str, Callable[[Any, Any], Any]] = {"<=": max, ">=": min, "in": frozenset.union}
_MILLISECONDS = pa.timestamp("ms", "UTC")
_DAYS = "Date32"
_ORDERED_CASTS = (_DAYS, 'Timestamp(µs, "UTC")')
"""The casts that preserve the order of a `_MILLISECONDS` column. A bound on such a cast can be
turned into a bound on the column."""
_Column = tuple[str, str]
"""The name of a scan's column, and the type to which it is cast, or "" without a cast."""


def _nodes(plan: LogicalPlan, parent: Any = None) -> Iterator[tuple[Any, Any]]:
    """Yields each node with its parent, but not the subqueries within expressions."""
    node = None
    with suppress(Exception):  # DataFusion's Python binding lacks some kinds of node.
        node = plan.to_variant()
    yield node, parent
    for child in plan.inputs():
        yield from _nodes(child, node)


@cache
def _joining_session() -> SessionContext:
    setting = "datafusion.optimizer.enable_physical_uncorrelated_scalar_subquery"
    return SessionContext(SessionConfig().set(setting, "false"))


def bounds_of_query(frame: DataFrame, schemas: Mapping[str, pa.Schema]) -> dict[str, set[Bound]]:
    """Like `bounds_of_scans`, but first turns scalar subqueries into joins to see their scans."""
    plan = frame.optimized_logical_plan()
    if "Subquery:" in plan.display_indent():
        with suppress(Exception):  # Not every subquery can become a join.
            joined = _joining_session().create_dataframe_from_logical_plan(frame.logical_plan())
            plan = joined.optimized_logical_plan()
    return bounds_of_scans(plan, schemas)


def bounds_of_scans(
    plan: LogicalPlan, schemas: Mapping[str, pa.Schema] | None = None
) -> dict[str, set[Bound]]:
    """Returns the bounds common to all scans of each table, or {} if a scan cannot be inspected.

    With a table's schema, it also finds the bounds of times that are cast.
    """
    nodes = list(_nodes(plan))
    scans = [pair for pair in nodes if isinstance(pair[0], expr.TableScan)]
    parents = {id(node): parent for node, parent in nodes}
    if len(scans) != plan.display_indent().count("TableScan: "):
        return {}
    found: dict[str, set[Bound]] = {}
    for scan, parent in scans:
        name, above, computed, bounds = scan.table_name(), parent, None, set()
        # The optimizer may put a projection between a scan and its filter, to compute the filter's
        # common subexpressions.
        if isinstance(parent, expr.Projection):
            above, computed = parents[id(parent)], _computed_columns(parent)
        if isinstance(above, expr.Filter) and scan.fetch() is None:
            times = {it.name for it in (schemas or {}).get(name, ()) if it.type == _MILLISECONDS}
            bounds = _bounds(above.predicate(), computed, times)
        found[name] = _either(found[name], bounds) if name in found else bounds
    return found


def _computed_columns(projection: Any) -> dict[str, _Column | None]:
    found = {}
    for each in projection.projections():
        if each.variant_name() == "Alias":
            found[each.to_variant().alias()] = _column(each.to_variant().expr())
        elif each.variant_name() == "Column":
            found[each.to_variant().name()] = _column(each)
    return found


def _column(operand: Any) -> _Column | None:
    """Returns the column that an expression reads, looking through one cast and through `least`."""
    kind = operand.variant_name()
    if kind == "Column":
        return operand.to_variant().name(), ""
    if kind == "ScalarFunction" and operand.rex_call_operator() == "least":
        inner, *others = operand.rex_call_operands()
        return None if others else _column(inner)
    if kind == "Cast" and (found := _column(operand.to_variant().expr())) and not found[1]:
        return found[0], operand.canonical_name().rpartition(" AS ")[2].removesuffix(")")
    return None


def _either(left: set[Bound], right: set[Bound]) -> set[Bound]:
    """Returns bounds that hold for `left OR right`, where each side is a conjunction of bounds."""
    found = left & right
    for one, other in product(left, right):
        direction = _DIRECTIONS.get(one.operator)
        is_alike = one.column == other.column and direction == _DIRECTIONS.get(other.operator)
        if direction and is_alike:
            widest = _WIDEST[direction](one.value, other.value)
            operator = one.operator if one.operator == other.operator else direction
            found.add(Bound(one.column, operator, widest))
    return found


def _bounds(
    condition: Any, computed: Mapping[str, _Column | None] | None, times: set[str]
) -> set[Bound]:
    """Returns the bounds that a filter implies. `times` names the `_MILLISECONDS` columns."""
    kind = condition.variant_name()
    if kind not in ("BinaryExpr", "InList", "Like"):
        return set()
    node = condition.to_variant()
    left, *others = condition.rex_call_operands()
    operator = node.op() if kind == "BinaryExpr" else "NOT" if node.negated() else kind
    if operator in ("AND", "OR"):  # DataFusion turns a short IN list into a chain of ORs.
        sides = _bounds(left, computed, times), _bounds(others[0], computed, times)
        return sides[0] | sides[1] if operator == "AND" else _either(*sides)
    values, found = [_exact_value(each) for each in others], _column(left)
    if found and computed is not None:
        found = None if found[1] else computed.get(found[0])
    if not found or None in values:
        return set()
    column, cast = found
    if cast and (column not in times or cast not in _ORDERED_CASTS):
        return set()
    if cast == _DAYS:
        return _bounds_of_days(column, operator, values)
    if operator in ("=", "InList"):
        return {Bound(column, "in", frozenset(values))}
    if operator in ("<", "<=", ">", ">="):
        return {Bound(column, operator, values[0])}
    if operator == "Like" and node.escape_char() is None and "ILIKE" not in repr(condition):
        prefix = _PREFIX_PATTERN.findall(values[0])[0]
        return {Bound(column, "prefix", prefix)} if prefix else set()
    return set()


def _bounds_of_days(column: str, operator: str, days: list[date]) -> set[Bound]:
    found = set()
    if operator in ("=", "InList", ">", ">="):
        found.add(Bound(column, ">=", datetime.combine(min(days), time.min, UTC)))
    if operator in ("=", "InList", "<", "<="):
        found.add(Bound(column, "<=", datetime.combine(max(days), time.max, UTC)))
    return found


def _exact_value(operand: Any) -> Any:
    if operand.variant_name() == "Literal":
        with suppress(OverflowError, ValueError):
            scalar = operand.python_value()
            if str(scalar.type).startswith(_EXACT):
                return scalar.as_py()
    return None


def is_streaming(plan: LogicalPlan) -> bool:
    """Returns whether no part of a plan holds rows, as a sort or a join does."""
    return not any(isinstance(node, _HOLDING_ROWS) for node, _ in _nodes(plan))


def is_divisible(optimized: LogicalPlan) -> bool:
    """Returns whether a plan can run on each file separately, with results in any order."""
    is_row_by_row = all(isinstance(node, _ROW_BY_ROW) for node, _ in _nodes(optimized))
    return is_row_by_row and bounds_of_scans(optimized).keys() in ({"source_0"}, {"?table?"})


def parameter_types(plan: LogicalPlan) -> dict[str, pa.DataType]:
    """Returns the types that DataFusion has inferred for parameters such as `$1`."""
    found: dict[str, pa.DataType] = {}

    def visit(expression: Any) -> None:
        with suppress(Exception):  # The Python binding cannot inspect some expressions.
            kind = expression.variant_name()
            if kind == "Placeholder":
                field = expression.to_variant().field()
                if field is not None and field.type != pa.null():
                    found[expression.to_variant().id()] = field.type
            elif kind == "Alias":
                visit(expression.to_variant().expr())
            elif kind not in ("Column", "Literal"):
                for operand in expression.rex_call_operands():
                    visit(operand)

    for node, _ in _nodes(plan):
        if isinstance(node, expr.Filter):
            visit(node.predicate())
        elif isinstance(node, expr.Projection):
            for each in node.projections():
                visit(each)
        elif isinstance(node, expr.Join) and node.filter() is not None:
            visit(node.filter())
        elif isinstance(node, expr.Values):
            for row in node.values():
                for each in row:
                    visit(each)
    return found
