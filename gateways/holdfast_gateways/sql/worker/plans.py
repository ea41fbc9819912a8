"""Reads DuckDB's logical plans: what each scan needs, and the types of parameters."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from functools import reduce
from itertools import product
from typing import Any

import pyarrow as pa

from holdfast_gateways.sql.engine.session import Node
from holdfast_gateways.sql.engine.types import arrow_leaf
from holdfast_gateways.sql.sources.source import Bound, Scan
from holdfast_gateways.sql.syntax.references import walk
from holdfast_gateways.sql.syntax.tokens import quoted

_NO_LIMIT = 2**62 - 1
_ROW_BY_ROW = ("LOGICAL_PROJECTION", "LOGICAL_FILTER", "LOGICAL_GET", "LOGICAL_UNNEST")
_OPERATORS = {
    "COMPARE_LESSTHAN": "<",
    "COMPARE_LESSTHANOREQUALTO": "<=",
    "COMPARE_GREATERTHAN": ">",
    "COMPARE_GREATERTHANOREQUALTO": ">=",
    "COMPARE_EQUAL": "in",
    "COMPARE_IN": "in",
}
_BETWEEN = (">=", "<=")
_DIRECTIONS = {"<": "<=", "<=": "<=", ">": ">=", ">=": ">=", "in": "in"}
_WIDEST: dict[str, Callable[[Any, Any], Any]] = {"<=": max, ">=": min, "in": frozenset.union}
_EPOCH = datetime(1970, 1, 1)  # noqa: DTZ001
_INSTANT = "TIMESTAMP WITH TIME ZONE"
_VALUES: dict[str, Callable[[Any], Any]] = {
    # The types that Python and Iceberg compare just as DuckDB does. Floats differ for NaN.
    **dict.fromkeys(("TINYINT", "SMALLINT", "INTEGER", "BIGINT"), int),
    "VARCHAR": str,
    "DATE": lambda days: date(1970, 1, 1) + timedelta(days),
    "TIMESTAMP": lambda us: _EPOCH + timedelta(microseconds=us),
    _INSTANT: lambda us: _EPOCH.replace(tzinfo=UTC) + timedelta(microseconds=us),
}


def whole(table: str) -> str:
    """Returns a FROM item for a plan. Its LIMIT limits nothing, and only keeps filters out of the
    table's scan, so that they all have the form of expressions."""
    return f"(FROM {quoted(table)} LIMIT {_NO_LIMIT})"


def scans_of(plan: Node, schemas: Mapping[str, pa.Schema]) -> dict[str, Scan]:
    """Returns, for each of the named tables that an optimized plan reads, what covers its scans."""
    bounds: dict[str, set[Bound]] = {}
    columns: dict[str, set[str]] = {}
    operators = _operators(plan)
    parents = {id(child): it for it in operators for child in it["children"]}
    for node in operators:
        if (table := node.get("function_data", {}).get("table")) in schemas:
            names = dict(enumerate(schemas[table].names))  # A row's id has another index.
            read = [names.get(it["index"], "") for it in node["column_indexes"]]
            columns.setdefault(table, set()).update(read)
            pairs = zip(read, node["column_indexes"], strict=True)
            read = [name if it["index_type"] == "FULL_READ" else "" for name, it in pairs]
            own = set(_bounds_above(node, parents, read))
            bounds[table] = _either(bounds[table], own) if table in bounds else own
    return {table: Scan([*bounds[table]], columns[table]) for table in bounds}


def _operators(plan: Node) -> list[Node]:
    return [it for it in walk(plan) if str(it.get("type")).startswith("LOGICAL_")]


def _is_no_limit(node: Node) -> bool:
    return bool(node.get("limit_val", {}).get("constant_integer") == _NO_LIMIT)


def _bounds_above(scan: Node, parents: Mapping[int, Node], columns: list[str]) -> Iterator[Bound]:
    """Yields the bounds of the filters that a scan's rows meet before any other operator.

    `columns` has the name of each of the scan's outputs, or "" if it is not a whole column.
    """
    node, columns = scan, [columns[it] for it in scan["projection_ids"]] or columns
    while node := parents.get(id(node)):
        if node["type"] == "LOGICAL_FILTER":
            yield from (each for it in node["expressions"] for each in _bounds(it, columns))
            columns = [columns[it] for it in node["projection_map"]] or columns
        elif node["type"] == "LOGICAL_PROJECTION":
            columns = [_column(it, columns) for it in node["expressions"]]
        elif not _is_no_limit(node):
            return


def _column(expression: Node, columns: Sequence[str]) -> str:
    return columns[expression["index"]] if expression["type"] == "BOUND_REF" else ""


def _bounds(condition: Node, columns: Sequence[str]) -> set[Bound]:
    """Returns the bounds that a condition implies."""
    kind, operands = condition["type"], condition.get("children", ())
    if kind in ("CONJUNCTION_AND", "CONJUNCTION_OR"):
        sides = (_bounds(it, columns) for it in operands)
        return reduce(set.union if kind == "CONJUNCTION_AND" else _either, sides)
    values = [_exact_value(it["value"]) if "value" in it else None for it in operands[1:]]
    if not values or None in values:
        return set()
    if kind == "COMPARE_BETWEEN":
        found = [*zip(_BETWEEN, values, strict=True)]
    elif kind in _OPERATORS:
        found = [(_OPERATORS[kind], frozenset(values) if _OPERATORS[kind] == "in" else values[0])]
    else:
        is_prefix = condition.get("qname", {}).get("path", [""])[-1] == "prefix"
        found = [("prefix", values[0])] * is_prefix
    if _is_day_of_instant(operand := operands[0]):
        operand, found = operand["children"][0], [each for it in found for each in _instants(*it)]
    column = _column(operand, columns)
    return {Bound(column, *it) for it in found if column}


def _is_day_of_instant(operand: Node) -> bool:
    return operand["type"] == "OPERATOR_CAST" and (
        (_return_type(operand["children"][0])["id"], operand["return_type"]["id"])
        == (_INSTANT, "DATE")
    )


def _instants(operator: str, value: Any) -> Iterator[tuple[str, datetime]]:
    """Turns a bound on days into bounds on their instants."""
    days = value if operator == "in" else [value]
    if operator in ("in", ">", ">="):
        yield ">=", datetime.combine(min(days), time.min, UTC)
    if operator in ("in", "<", "<="):
        yield "<=", datetime.combine(max(days), time.max, UTC)


def _exact_value(constant: Node) -> Any:
    kind, value = constant["type"], constant.get("value")
    if isinstance(value, dict) and value.keys() == {"upper", "lower"}:
        value = (value["upper"] << 64) + value["lower"]
    if kind["id"] == "DECIMAL" and isinstance(value, int):
        return Decimal(f"{value}e-{kind['type_info'].get('scale', 0)}")
    if kind["id"] in _VALUES and value is not None and not kind.get("type_info"):
        with suppress(OverflowError):
            return _VALUES[kind["id"]](value)
    return None


def _either(left: set[Bound], right: set[Bound]) -> set[Bound]:
    """Returns bounds that hold for `left OR right`, where each side is a conjunction of bounds."""
    found = left & right
    for one, other in product(left, right):
        direction = _DIRECTIONS.get(one.operator)
        if (
            direction
            and one.column == other.column
            and direction == _DIRECTIONS.get(other.operator)
        ):
            widest = _WIDEST[direction](one.value, other.value)
            operator = one.operator if one.operator == other.operator else direction
            found.add(Bound(one.column, operator, widest))
    return found


def is_divisible(plan: Node) -> bool:
    """Returns whether a plan can run on each file separately, with results in any order."""
    is_sampled = any("sample_options" in it for it in walk(plan))
    return not is_sampled and all(
        it["type"] in _ROW_BY_ROW or _is_no_limit(it) for it in _operators(plan)
    )


def dropped_fields(plan: Node) -> Iterator[str]:
    """Yields the fields of structs that a plan's casts leave out."""
    casts = (it for it in walk(plan) if it.get("type") == "OPERATOR_CAST" and "children" in it)
    pairs = [(_return_type(it["children"][0]), it["return_type"]) for it in casts]
    while pairs:
        given, wanted = map(_inner_types, pairs.pop())
        pairs += [(given[name], wanted[name]) for name in given.keys() & wanted.keys()]
        yield from (name for name in given if wanted and name and name not in wanted)


def _return_type(expression: Node) -> Node:
    return expression.get("return_type") or expression["value"]["type"]


def _inner_types(kind: Node) -> dict[str, Node]:
    details = kind.get("type_info", {})
    fields = {it["first"].lower(): it["second"] for it in details.get("child_types", ())}
    return {"": details["child_type"]} if "child_type" in details else fields


def parameter_types(plan: Node) -> dict[int, pa.DataType]:
    """Returns the types that DuckDB has inferred for parameters, by their numbers."""
    parameters = (it for it in walk(plan) if it.get("expression_class") == "BOUND_PARAMETER")
    return {int(it["identifier"]): _type_of(it["return_type"]) for it in parameters}


def _type_of(kind: Node) -> pa.DataType:
    details = kind.get("type_info", {})
    match kind["id"]:
        case "LIST" | "ARRAY":
            return pa.list_(_type_of(details["child_type"]))
        case "DECIMAL":
            return pa.decimal128(details["width"], details.get("scale", 0))
        case "HUGEINT":
            return pa.int64()
        case "STRUCT" | "TUPLE" | "MAP" | "UNION" | "ENUM" | "NULL" | "UNKNOWN" | "VARIANT":
            return pa.string()
    return arrow_leaf(kind["id"])
