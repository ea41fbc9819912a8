"""Writes the SQL with which DuckDB's own reader scans Parquet files."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial

import pyarrow as pa

from holdfast_gateways.sql.engine.file_systems import Handle, Input
from holdfast_gateways.sql.engine.types import plain_schema, sql_type
from holdfast_gateways.sql.sources.footers import footer_of
from holdfast_gateways.sql.sources.open_file import OpenFile
from holdfast_gateways.sql.sources.scope import Scope
from holdfast_gateways.sql.syntax.tokens import literal, quoted

FILE_INDEX, ROW_INDEX = "file_index", "file_row_number"
"""DuckDB's hidden columns for the number of a row's file in the list, and of the row in it."""


def parquet_scan(
    scope: Scope, files: Sequence[OpenFile], columns: pa.Schema, added: Sequence[str] = ()
) -> str:
    """Returns a SELECT of `columns`, which are matched by name and null where a file lacks them,
    followed by the expressions `added`."""
    inputs = [Input(it.url, it.size, partial(Handle, it.read)) for it in files]
    call = f"read_parquet({scope.session.paths(inputs)}, hive_partitioning = false"
    footers = scope.in_threads(footer_of, files)
    if len(files) > 1:
        call += f", explicit_cardinality = {sum(it.row_count for it in footers)}"
    first = footers[0].schema
    stored = {it.name: it.type for it in plain_schema(first)}
    is_uniform = all(it.schema.equals(first) for it in footers)
    if is_uniform and _reads_directly(stored, columns):
        # Only without the option `schema` does the optimizer get the statistics of columns.
        items = [
            f"CAST({quoted(it.name) if it.name in stored else 'NULL'} AS {sql_type(it.type)})"
            for it in columns
        ]
    else:
        items = [f"c{number}" for number in range(len(columns))]
        entries = (
            f"{literal(it.name)}: {{name: '{name}', type: {literal(sql_type(it.type))}, "
            "default_value: NULL}"
            for it, name in zip(columns, items, strict=True)
        )
        call += f", schema = MAP {{{', '.join(entries)}}}"
    return f"SELECT {', '.join([*items, *added])} FROM {call})"


def _reads_directly(stored: Mapping[str, pa.DataType], columns: pa.Schema) -> bool:
    """Returns false if a cast of a struct would read all its fields, or a name is hidden."""
    is_cast = any(it.type.num_fields and stored.get(it.name, it.type) != it.type for it in columns)
    return not is_cast and {FILE_INDEX, ROW_INDEX}.isdisjoint(it.lower() for it in stored)


def by_file(values: Sequence[str], kind: pa.DataType) -> str:
    """Returns the expression whose value, for the rows of each file, is one of the SQL `values`."""
    return f"CAST([{', '.join(values)}] AS {sql_type(kind)}[])[CAST({FILE_INDEX} AS BIGINT) + 1]"
