"""Writes the SQL with which DuckDB's own reader scans Parquet files."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

import pyarrow as pa

from holdfast_gateways.sql.engine.types import sql_type
from holdfast_gateways.sql.sources.footers import footer_of, footers_of
from holdfast_gateways.sql.sources.open_file import OpenFile
from holdfast_gateways.sql.sources.scope import Scope
from holdfast_gateways.sql.syntax.tokens import literal, quoted

FILE_INDEX, ROW_INDEX = "file_index", "file_row_number"
"""DuckDB's hidden columns for the number of a row's file in the list, and of the row in it."""
_MISREAD = """SELECT DISTINCT path_in_schema FROM parquet_metadata({}) QUALIFY
    (column_index_offset IS NOT NULL AND count(stats_null_count) OVER () = 0) OR
    (type = 'FIXED_LEN_BYTE_ARRAY' AND encodings LIKE '%BYTE_STREAM_SPLIT%') OR
    (stats_min IS NOT NULL AND stats_min_value IS NULL AND (type LIKE '%BYTE_ARRAY' OR {}))"""
"""Finds the indexes of pages that a writer has made without statistics, an encoding that DuckDB
lacks, and the bounds of old writers, which compared all values as signed."""


def parquet_scan(
    scope: Scope,
    files: Sequence[OpenFile],
    columns: pa.Schema,
    added: Sequence[str] = (),
    skipped: Collection[str] = (),
) -> str:
    """Returns a SELECT of `columns`, followed by the expressions `added`. A column is matched by
    name, and is null if a file lacks it or if it is `skipped`."""
    call = f"read_parquet({scope.session.paths(files)}, hive_partitioning = false"
    footers = footers_of(scope, files)
    if len(files) > 1:
        call += f", explicit_cardinality = {sum(it.row_count for it in footers)}"
    first, read = footers[0].columns, [it for it in columns if it.name not in skipped]
    stored = {it.name: it.type for it in first}
    if all(it.columns.equals(first) for it in footers) and _reads_directly(stored, read):
        # Only without the option `schema` does the optimizer get the statistics of columns.
        # Those of a float end at NaN, which max() of the plain column would then return.
        present = [it.name for it in read if it.name in stored]
        names = {
            it: f"{quoted(it)} * 1" if _has_float(stored[it]) else quoted(it) for it in present
        }
    else:
        names = {it.name: f"c{number}" for number, it in enumerate(read)}
        entries = (
            f"{literal(it.name)}: {{name: '{names[it.name]}', type: {literal(sql_type(it.type))}, "
            "default_value: NULL}"
            for it in read
        )
        call += f", schema = MAP {{{', '.join(entries)}}}"
    items = [f"CAST({names.get(it.name, 'NULL')} AS {sql_type(it.type)})" for it in columns]
    return f"SELECT {', '.join([*items, *added])} FROM {call})"


def _reads_directly(stored: Mapping[str, pa.DataType], columns: Sequence[pa.Field]) -> bool:
    """Returns false if a cast of a struct would read all its fields, if a struct has a float, or
    if a name is hidden."""
    nested = [(it.type, stored.get(it.name, it.type)) for it in columns if it.type.num_fields]
    is_plain = all(wanted == found and not _has_float(found) for wanted, found in nested)
    return is_plain and {FILE_INDEX, ROW_INDEX}.isdisjoint(it.lower() for it in stored)


def _has_float(kind: pa.DataType) -> bool:
    if pa.types.is_struct(kind):
        return any(_has_float(it.type) for it in kind)
    return bool(pa.types.is_floating(kind))


def misread_columns(scope: Scope, file: OpenFile, names: Sequence[str]) -> Sequence[str]:
    """Returns those of the columns that DuckDB would refuse in a file, or filter wrongly."""
    unsigned = [literal(it.name) for it in footer_of(file).columns if "uint" in str(it.type)]
    is_unsigned = f"split_part(path_in_schema, ', ', 1) IN ({', '.join(['NULL', *unsigned])})"
    leaves = scope.database.rows_apart(file, lambda path: _MISREAD.format(path, is_unsigned))
    if (
        leaves is None
        or scope.database.rows_apart(file, "DESCRIBE FROM read_parquet({})".format) is None
    ):
        return names
    return [name for name in names if any(f"{it}, ".startswith(f"{name}, ") for (it,) in leaves)]


def by_file(values: Sequence[str], kind: pa.DataType) -> str:
    """Returns the expression whose value, for the rows of each file, is one of the SQL `values`."""
    return f"CAST([{', '.join(values)}] AS {sql_type(kind)}[])[CAST({FILE_INDEX} AS BIGINT) + 1]"
