"""Writes the SQL with which DuckDB's own reader scans Parquet files."""

from __future__ import annotations

import re
import sys
import time
from collections import deque
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

import duckdb
import pyarrow as pa

from holdfast.errors import InvalidArgument
from holdfast_gateways.sql.engine.file_systems import Handle, Input
from holdfast_gateways.sql.engine.types import sql_type
from holdfast_gateways.sql.sources.footers import footer_of, footers_of
from holdfast_gateways.sql.sources.open_file import OpenFile
from holdfast_gateways.sql.sources.scope import Scope
from holdfast_gateways.sql.syntax.tokens import literal, quoted

FILE_INDEX, ROW_INDEX = "file_index", "file_row_number"
"""DuckDB's hidden columns for the number of a row's file in the list, and of the row in it."""
_DAMAGE = re.compile(r"Invalid Error: |(?![\w ]+ Error: )|.*(Int96|stats size|is encrypted)")
"""The errors of DuckDB's reader that name no file. Most have no kind, unlike those of a query."""
_RECENT_READS, _SEARCH_S = 1024, 20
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
    call = f"read_parquet({_paths(scope, files)}, hive_partitioning = false"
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


def _paths(scope: Scope, files: Sequence[OpenFile]) -> str:
    """Lets DuckDB open the files, and arranges for an error about damage to name its file."""
    recent: deque[OpenFile] = deque(maxlen=_RECENT_READS)

    def read(file: OpenFile, offset: int, length: int) -> bytes:
        recent.append(file)
        return file.read(offset, length)

    scope.held.callback(_name_damaged_file, scope, recent)
    inputs = [Input(it.url, it.size, partial(Handle, partial(read, it))) for it in files]
    return scope.session.paths(inputs)


def _name_damaged_file(scope: Scope, suspects: Collection[OpenFile]) -> None:
    """If the call is ending with an error of DuckDB's reader, reads the files again one by one."""
    if not (isinstance(error := sys.exception(), duckdb.Error) and _DAMAGE.match(str(error))):
        return
    due_s = time.monotonic() + _SEARCH_S
    for file in sorted(set(suspects), key=lambda it: it.size):
        query = "SELECT max(hash(COLUMNS(*))) FROM read_parquet({})"
        if time.monotonic() < due_s and _rows_apart(scope, file, query.format) is None:
            with suppress(InvalidArgument), scope.callback():  # The scope raises it on exit.
                raise InvalidArgument(f"cannot read {file.url}: {error}")
            return


def _rows_apart(scope: Scope, file: OpenFile, query: Callable[[str], str]) -> list[Any] | None:
    """Runs the query for a file's path outside the call's transaction. None means an error."""
    path = scope.database.inputs.add(Input(file.url, file.size, partial(Handle, file.read)))
    with scope.database.connection.cursor() as cursor, suppress(duckdb.Error):
        return cursor.execute(query(literal(path))).fetchall()
    return None


def misread_columns(scope: Scope, file: OpenFile, names: Sequence[str]) -> Sequence[str]:
    """Returns those of the columns that DuckDB would refuse in a file, or filter wrongly."""
    unsigned = [literal(it.name) for it in footer_of(file).columns if "uint" in str(it.type)]
    is_unsigned = f"split_part(path_in_schema, ', ', 1) IN ({', '.join(['NULL', *unsigned])})"
    leaves = _rows_apart(scope, file, lambda path: _MISREAD.format(path, is_unsigned))
    if leaves is None or _rows_apart(scope, file, "DESCRIBE FROM read_parquet({})".format) is None:
        return names
    return [name for name in names if any(f"{it}, ".startswith(f"{name}, ") for (it,) in leaves)]


def by_file(values: Sequence[str], kind: pa.DataType) -> str:
    """Returns the expression whose value, for the rows of each file, is one of the SQL `values`."""
    return f"CAST([{', '.join(values)}] AS {sql_type(kind)}[])[CAST({FILE_INDEX} AS BIGINT) + 1]"
