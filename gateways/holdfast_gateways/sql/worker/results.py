"""Gives the rows of a query the names and Arrow types that its caller gets."""

from __future__ import annotations

import re
from collections.abc import Iterator

import duckdb
import pyarrow as pa

from holdfast_gateways.sql.engine.database import AS_BYTES, AS_TEXT
from holdfast_gateways.sql.engine.types import arrow_type, conformed, sql_type
from holdfast_gateways.sql.sources.source import BATCH_ROWS

_AS_WRITTEN = {
    re.escape(AS_TEXT): "",
    re.escape(AS_BYTES): "",
    " // ": " / ",
    r"count_star\(\)": "count(*)",
    r"""\(?getvariable\('#\d+'\)\)?\.p(\d+)""": r"$\1",
}
_KIND_OF_ERROR = re.compile(r"(Out of Memory|INTERNAL|FATAL) Error: ")
_EXCEPTIONS = {
    "Out of Memory": duckdb.OutOfMemoryException,
    "INTERNAL": duckdb.InternalException,
    "FATAL": duckdb.FatalException,
}


def as_written(text: str) -> str:
    """Removes from a column's name or a message what the user has not written."""
    for pattern, replacement in _AS_WRITTEN.items():
        text = re.sub(pattern, replacement, text)
    return text


def schema_of(relation: duckdb.DuckDBPyRelation) -> pa.Schema:
    """Returns the columns of a result, in plain types."""
    names = (as_written(it) if "(" in it else it for it in relation.columns)
    return pa.schema(zip(names, map(arrow_type, relation.types), strict=True))


def batches_of(relation: duckdb.DuckDBPyRelation, schema: pa.Schema) -> Iterator[pa.RecordBatch]:
    """Runs a query whose columns are those of `schema_of`, and yields its rows in `schema`."""
    wanted = [sql_type(arrow_type(it), uuid="BLOB") for it in relation.types]
    if wanted != [*map(str, relation.types)]:
        casts = (f"CAST(#{at} AS {kind}) AS c{at}" for at, kind in enumerate(wanted, 1))
        relation = relation.project(", ".join(casts))
    try:
        with relation.to_arrow_reader(BATCH_ROWS) as reader:
            for batch in reader:
                yield conformed(batch, schema)
    except OSError as error:  # Arrow's stream keeps only the text of DuckDB's exception.
        found = _KIND_OF_ERROR.match(str(error))
        raise (_EXCEPTIONS[found[1]] if found else duckdb.Error)(str(error)) from None
