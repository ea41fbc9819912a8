"""Reads DataFusion's logical plans: the bounds of scans, and the types of parameters."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import pyarrow as pa
from datafusion import LogicalPlan, expr

from holdfast_gateways.sql.sources.source import Bound

_ROW_BY_ROW = (expr.Projection, expr.Filter, expr.SubqueryAlias, expr.TableScan)
_HOLDING_ROWS = (expr.Sort, expr.Aggregate, expr.Distinct, expr.WindowExpr, expr.Join)
_PREFIX_PATTERN = re.compile(r"[^%_\\]*")
_EXACT = ("int", "string", "date32", "decimal", "timestamp[us", "timestamp[ms")
"""The starts of the names of types that Python and Iceberg compare as DataFusion does."""


def _nodes(plan: LogicalPlan, parent: Any = None) -> Iterator[tuple[Any, Any]]:
    """Yields each node with its parent, but not the subqueries within expressions."""
    node = None
    with suppress(Exception):  # The binding lacks some kinds of node.
        node = plan.to_variant()
    yield node, parent
    for child in plan.inputs():
        yield from _nodes(child, node)


def bounds_of_scans(plan: LogicalPlan) -> dict[str, set[Bound]]:
    """Returns, by table, the bounds that all its scans have. It is empty if any scan is hidden."""
    scans = [pair for pair in _nodes(plan) if isinstance(pair[0], expr.TableScan)]
    if len(scans) != plan.display_indent().count("TableScan: "):
        return {}
    found: dict[str, set[Bound]] = {}
    for scan, parent in scans:
        is_filtered = isinstance(parent, expr.Filter) and scan.fetch() is None
        bounds = _bounds(parent.predicate()) if is_filtered else set()
        found[scan.table_name()] = found.get(scan.table_name(), bounds) & bounds
    return found


def _bounds(condition: Any) -> set[Bound]:
    kind = condition.variant_name()
    if kind not in ("BinaryExpr", "InList", "Like"):
        return set()
    node = condition.to_variant()
    left, *others = condition.rex_call_operands()
    operator = node.op() if kind == "BinaryExpr" else "NOT" if node.negated() else kind
    if operator == "AND":
        return _bounds(left) | _bounds(others[0])
    if operator == "OR":  # DataFusion writes short lists like this.
        lists = [{it for it in _bounds(side) if it.operator == "in"} for side in (left, others[0])]
        return {
            one._replace(value=one.value | other.value)
            for one in lists[0]
            for other in lists[1]
            if one.column == other.column
        }
    values = [_exact_value(each) for each in others]
    if left.variant_name() != "Column" or None in values:
        return set()
    column = left.to_variant().name()
    if operator in ("=", "InList"):
        return {Bound(column, "in", frozenset(values))}
    if operator in ("<", "<=", ">", ">="):
        return {Bound(column, operator, values[0])}
    if operator == "Like" and node.escape_char() is None and "ILIKE" not in repr(condition):
        prefix = _PREFIX_PATTERN.findall(values[0])[0]
        return {Bound(column, "prefix", prefix)} if prefix else set()
    return set()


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
    """Returns whether the result is that of each file on its own, in any order."""
    is_row_by_row = all(isinstance(node, _ROW_BY_ROW) for node, _ in _nodes(optimized))
    return is_row_by_row and bounds_of_scans(optimized).keys() in ({"source_0"}, {"?table?"})


def parameter_types(plan: LogicalPlan) -> dict[str, pa.DataType]:
    """Returns the types that DataFusion has inferred for parameters such as `$1`."""
    found: dict[str, pa.DataType] = {}

    def visit(expression: Any) -> None:
        with suppress(Exception):  # The binding cannot look into some expressions.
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
