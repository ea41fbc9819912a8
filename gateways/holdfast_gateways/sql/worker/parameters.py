"""Puts the values of parameters into a statement, as constants by which scans can be pruned."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence

import pyarrow as pa

from holdfast.errors import InvalidArgument
from holdfast_gateways.sql.engine.session import Session
from holdfast_gateways.sql.engine.types import plain_type, sql_type
from holdfast_gateways.sql.syntax.tokens import PARAMETER, literal, tokens_of

Constants = Mapping[int, str]
"""The SQL for the value of each parameter, by its number."""
_DOUBLE = re.compile(r"^CAST\(('.*') AS DOUBLE\)$")


def constants_of(session: Session, values: Sequence[pa.Scalar], count: int) -> Constants:
    """Returns literals where they are exact, and else references to a variable of the session.

    A literal takes the type that it meets, so a text compares with a date.
    """
    if len(values) != count:
        raise InvalidArgument(f"the statement has {count} parameters, and got {len(values)}")
    constants = {number: _literal(value) for number, value in enumerate(values, 1)}
    if others := {f"p{at}": values[at - 1] for at, text in constants.items() if not text}:
        row = pa.record_batch({name: pa.repeat(value, 1) for name, value in others.items()})
        view, name = session.stream(row.schema, lambda: [row]), session.new_name()
        session.execute(f'SET VARIABLE "{name}" = (SELECT t FROM {view} AS t)')
        constants |= {
            int(it[1:]): f"struct_extract(getvariable('{name}'), '{it}')" for it in others
        }
    return constants


def _literal(value: pa.Scalar) -> str:
    kind = plain_type(value.type)
    if not value.is_valid:
        return "NULL" if kind == pa.null() else ""
    if kind == pa.string():
        return f"({literal(value.as_py())})"
    if kind == pa.float64() or pa.types.is_decimal128(kind):
        return f"CAST('{value.as_py():{'' if kind == pa.float64() else 'f'}}' AS {sql_type(kind)})"
    if kind == pa.date32() or str(kind).startswith("timestamp[us"):
        return f"CAST('{value.cast(pa.string())}' AS {sql_type(kind)})"
    return f"({value.as_py()})" if pa.types.is_integer(kind) or kind == pa.bool_() else ""


def with_constants(sql: str, constants: Constants) -> str:
    """Returns the SQL with the constants in place of their parameters. Other parameters stay."""
    if not constants:
        return sql
    tokens = tokens_of(sql)
    numbers = {
        at: int(tokens.texts[at][1:]) for at, it in enumerate(tokens.words) if it == PARAMETER
    }
    edits = {at: constants[it] for at, it in numbers.items() if it in constants}
    for at in edits.keys() & set(tokens.find(r"\$ (\) )?(AS|::) (DECIMAL|NUMERIC)")):
        # As a double, 1.1 would become the decimal 1.100000000000000089.
        edits[at] = _DOUBLE.sub(r"(\1)", edits[at])
    return tokens.edited(edits)
