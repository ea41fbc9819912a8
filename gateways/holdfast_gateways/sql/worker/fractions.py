"""Gives a result's column the type DOUBLE if only literals such as 0.5 have made it a decimal.

DuckDB takes 0.5 for a DECIMAL(2, 1). A table that was created from it would round all later values
to one place. To find such columns, the query is bound again with doubles for all other decimals.
"""

from __future__ import annotations

import re

import pyarrow as pa

from holdfast_gateways.sql.engine.types import plain_type
from holdfast_gateways.sql.syntax.tokens import NUMBER, Edits, tokens_of

_DOUBLE_DIGITS = 15
_EXACT = re.compile(r"[\d.]+")
_FRACTION = re.compile(r"\d*\.\d*")


def as_double(kind: pa.DataType) -> pa.DataType:
    """Returns a plain type with doubles in place of its decimals."""
    return plain_type(kind, lambda it: pa.float64() if pa.types.is_decimal(it) else it, True)


def may_have_literals(sql: str, result: pa.Schema) -> bool:
    """Returns whether a query has a fraction, and its result a decimal."""
    has_decimal = any(as_double(it) != it for it in result.types)
    return has_decimal and any(map(_FRACTION.fullmatch, tokens_of(sql).texts))


def with_only_literals(sql: str) -> str:
    """Returns the query with doubles for its casts to decimals, and for the literals that a double
    would round."""
    tokens, edits = tokens_of(sql), Edits()
    for at in tokens.find(r"(AS|::) (DECIMAL|NUMERIC|DEC|U?HUGEINT|INT128)"):
        end = tokens.partner[at + 2] if tokens.word(at + 2) == "(" else at + 1
        edits |= dict.fromkeys(range(at + 2, end + 1), "") | {at + 1: "DOUBLE"}
    for at in tokens.find(NUMBER):
        text = tokens.texts[at]
        if _EXACT.fullmatch(text) and len(text.replace(".", "").strip("0")) > _DOUBLE_DIGITS:
            edits.setdefault(at, f"{text}e0")
    return tokens.edited(edits)


def with_doubles(result: pa.Schema, of_only_literals: pa.Schema) -> pa.Schema:
    """Returns `result`, in which the columns that are the same in both schemas have doubles."""
    pairs = zip(result, of_only_literals.types, strict=True)
    return pa.schema(it.with_type(as_double(kind)) if it.type == kind else it for it, kind in pairs)
