"""Gives the rows of a query the names and Arrow types that its caller gets."""

from __future__ import annotations

import re
from collections.abc import Iterator
from decimal import Decimal

import duckdb
import pyarrow as pa

from holdfast_gateways.sql.engine.types import arrow_type, conformed, renamed, sql_type
from holdfast_gateways.sql.sources.source import BATCH_ROWS
from holdfast_gateways.sql.syntax.tokens import tokens_of

_VECTOR_ROWS = 2048
"""The fewest rows that DuckDB handles at once. Each may hold a long document."""
_AS_WRITTEN = {
    r'"#(TRY_)?CAST \w+"': "",
    " // ": " / ",
    r"count_star\(\)": "count(*)",
    r"struct_extract\(getvariable\('#\d+'\), 'p(\d+)'\)": r"$\1",
}


def as_written(text: str) -> str:
    """Removes from a column's name or a message what the user has not written."""
    for pattern, replacement in _AS_WRITTEN.items():
        text = re.sub(pattern, replacement, text)
    return text


def schema_of(relation: duckdb.DuckDBPyRelation, sql: str) -> pa.Schema:
    """Returns the columns of a result, in plain types."""
    names = (as_written(it) if "(" in it else it for it in relation.columns)
    is_wide = any(map(_is_wide, tokens_of(sql).texts))
    return pa.schema(zip(names, (arrow_type(it, is_wide) for it in relation.types), strict=True))


def _is_wide(token: str) -> bool:
    """Returns whether a token asks for integers of 128 bits, by their type or by its value."""
    is_large = token.isdecimal() and Decimal(token) >= 2**63
    return is_large or token.upper() in ("HUGEINT", "UHUGEINT", "INT128")


def batches_of(relation: duckdb.DuckDBPyRelation, schema: pa.Schema) -> Iterator[pa.RecordBatch]:
    """Runs a query, and yields its rows in the types of `schema`."""
    wanted = [sql_type(it, uuid="BLOB") for it in schema.types]
    if wanted != [*map(str, relation.types)]:
        casts = (f"CAST(#{at} AS {kind}) AS c{at}" for at, kind in enumerate(wanted, 1))
        relation = relation.project(", ".join(casts))
    given = [*map(renamed, schema.types)]
    is_narrow = all(map(pa.types.is_primitive, given))
    try:
        with relation.to_arrow_reader(BATCH_ROWS if is_narrow else _VECTOR_ROWS) as reader:
            for batch in reader:
                yield pa.record_batch([*map(conformed, batch.columns, given, schema.types)], schema)
    except OSError as error:  # Arrow's stream keeps only the text of DuckDB's exception.
        raise duckdb.Error(str(error)) from None
