"""Reads DuckDB's logical plans: what each scan needs, and the types of parameters."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from functools import reduce
from itertools import product
from typing import Any

import pyarrow as pa

from holdfast_gateways.sql.engine.session import Node
from holdfast_gateways.sql.engine.types import arrow_leaf
from holdfast_gateways.sql.sources.source import Bound, Scan
from holdfast_gateways.sql.syntax.references import walk

_ROW_BY_ROW = ("LOGICAL_PROJECTION", "LOGICAL_FILTER", "LOGICAL_GET", "LOGICAL_UNNEST")
_OPERATORS = {
    "COMPARE_LESSTHAN": "<",
    "COMPARE_LESSTHANOREQUALTO": "<=",
    "COMPARE_GREATERTHAN": ">",
    "COMPARE_GREATERTHANOREQUALTO": ">=",
    "COMPARE_EQUAL": "in",
}
_DIRECTIONS = {"<": "<=", "<=": "<=", ">": ">=", ">=": ">=", "in": "in"}
_WIDEST: dict[str, Callable[[Any, Any], Any]] = {"<=": max, ">=": min, "in": frozenset.union}
_EPOCH = datetime(1970, 1, 1)  # noqa: DTZ001
_VALUES: dict[str, Callable[[Any], Any]] = {
    # The types that Python and Iceberg compare just as DuckDB does. Floats differ for NaN.
    **dict.fromkeys(("TINYINT", "SMALLINT", "INTEGER", "BIGINT"), int),
    "VARCHAR": str,
    "DATE": lambda days: date(1970, 1, 1) + timedelta(days),
    "TIMESTAMP": lambda us: _EPOCH + timedelta(microseconds=us),
    "TIMESTAMP WITH TIME ZONE": lambda us: _EPOCH.replace(tzinfo=UTC) + timedelta(microseconds=us),
}


def scans_of(plan: Node, schemas: Mapping[str, pa.Schema]) -> dict[str, Scan]:
    """Returns, for each of the named tables that an optimized plan reads, what covers its scans."""
    bounds: dict[str, set[Bound]] = {}
    columns: dict[str, set[str]] = {}
    for node in _operators(plan):
        if (table := node.get("function_data", {}).get("table")) not in schemas:
            continue
        names = schemas[table].names
        # A filter's key counts the columns that the scan reads. A row's id has no name.
        read = [
            names[it["index"]] if it["index"] < len(names) else "" for it in node["column_indexes"]
        ]
        fields = [it["index_type"] != "FULL_READ" for it in node["column_indexes"]]
        filters = [it for it in node["table_filters"].get("filters", ()) if not fields[it["key"]]]
        own = {each for it in filters for each in _bounds(read[it["key"]], it["value"])}
        bounds[table] = _either(bounds[table], own) if table in bounds else own
        columns.setdefault(table, set()).update(read)
    return {table: Scan([*bounds[table]], columns[table]) for table in bounds}


def _operators(plan: Node) -> list[Node]:
    return [it for it in walk(plan) if str(it.get("type")).startswith("LOGICAL_")]


def _bounds(column: str, condition: Node) -> set[Bound]:
    """Returns the bounds that one of a scan's filters implies."""
    children = (_bounds(column, it) for it in condition.get("child_filters", ()))
    match condition["filter_type"].removeprefix("LEGACY_"):
        case "OPTIONAL_FILTER" if "child_filter" in condition:  # A later filter repeats it.
            return _bounds(column, condition["child_filter"])
        case "CONJUNCTION_AND":
            return set().union(*children)
        case "CONJUNCTION_OR":
            return reduce(_either, children)
        case "IN_FILTER":
            operator, constants = "in", condition["values"]
        case "CONSTANT_COMPARISON" if condition["comparison_type"] in _OPERATORS:
            operator, constants = _OPERATORS[condition["comparison_type"]], [condition["constant"]]
        case _:
            return set()
    if None in (values := [*map(_exact_value, constants)]):
        return set()
    return {Bound(column, operator, frozenset(values) if operator == "in" else values[0])}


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
        direction = _DIRECTIONS[one.operator]
        if one.column == other.column and direction == _DIRECTIONS[other.operator]:
            widest = _WIDEST[direction](one.value, other.value)
            operator = one.operator if one.operator == other.operator else direction
            found.add(Bound(one.column, operator, widest))
    return found


def is_divisible(plan: Node) -> bool:
    """Returns whether a plan can run on each file separately, with results in any order."""
    is_sampled = any("sample_options" in it for it in walk(plan))
    return not is_sampled and all(it["type"] in _ROW_BY_ROW for it in _operators(plan))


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
