"""COPY TO, which writes the rows of a query into one file."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import IO

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from holdfast.errors import InvalidArgument
from holdfast_gateways.sql.engine.types import JSON, client_schema, sql_type
from holdfast_gateways.sql.sources.files import SCHEME
from holdfast_gateways.sql.sources.scope import Scope
from holdfast_gateways.sql.syntax.tokens import literal, quoted
from holdfast_gateways.sql.worker.query import Query
from holdfast_kvstore.runtime.grouping import grouped

_ROW_GROUP_BYTES, _ROW_GROUP_ROWS = 64 << 20, 128 << 10
_NOT_FINITE = re.compile(rb'("[^"\\]*(?:\\.[^"\\]*)*")|NaN|-?Infinity')
_AS_STRING = {b"NaN": b'"nan"', b"Infinity": b'"inf"', b"-Infinity": b'"-inf"'}


def copy_to_file(scope: Scope, query: Query, options: Mapping[str, str]) -> int:
    """Runs COPY TO, whose file appears whole or not at all. Returns the number of rows."""
    volume, _, path = (url := options["url"]).removeprefix(SCHEME).partition("/")
    if not path or path.endswith("/") or "*" in path or "?" in path:
        raise InvalidArgument(f"COPY writes one file: {url} must be '{SCHEME}VOLUME/PATH.parquet'")
    if not (write := _WRITERS.get(options.get("format") or path.rpartition(".")[2].lower())):
        raise InvalidArgument(f"COPY cannot write {url}: its formats are {', '.join(_WRITERS)}")
    schema = client_schema(query.schema(), keeps_json=True)
    if len(set(schema.names)) < len(schema):
        raise InvalidArgument("two columns have the same name: rename one with AS")
    for field in schema if write is not _write_parquet else ():
        if re.search(r"(^|[<,:] ?)(fixed_size_)?binary\b", str(field.type)):
            raise InvalidArgument(
                f"column {field.name!r} holds bytes, which only Parquet keeps: CAST a UUID to "
                "TEXT, and use hex(COLUMN) for others"
            )
    with scope.volume(volume).open(path, "wb") as file:
        return write(scope, query, schema, file)


def _write_parquet(scope: Scope, query: Query, schema: pa.Schema, file: IO[bytes]) -> int:
    count, group_bytes = 0, min(_ROW_GROUP_BYTES, scope.limits.memory_bytes // 16)

    def weight(batch: pa.RecordBatch) -> int:
        return int(max(batch.nbytes, len(batch) * group_bytes // _ROW_GROUP_ROWS))

    with pq.ParquetWriter(file, schema, compression="zstd") as writer:
        for batches in grouped(query.batches(schema), group_bytes, weight):
            if rows := pa.Table.from_batches(batches):
                writer.write_table(rows)
                count += len(rows)
    return count


def _write_csv(scope: Scope, query: Query, schema: pa.Schema, file: IO[bytes]) -> int:
    """Writes CSV with all text in quotes, so that a null differs from an empty string."""
    file.write(f"{','.join(map(quoted, schema.names))}\n".encode())
    cells = map(_cell, _columns(schema), schema.types)
    return _write_lines(query, "concat(" + ", ',', ".join(cells) + ")", file.write)


def _columns(schema: pa.Schema) -> list[str]:
    """Returns the SQL of the columns, in the types that a SELECT would return."""
    return [f"CAST(#{at} AS {sql_type(kind)})" for at, kind in enumerate(schema.types, 1)]


def _cell(column: str, kind: pa.DataType) -> str:
    if pa.types.is_floating(kind):  # DuckDB would write the sign of a NaN.
        return f"CAST(if(isnan({column}), 'nan', {column}) AS TEXT)"
    if kind not in (pa.string(), JSON) and not pa.types.is_nested(kind):
        return f"CAST({column} AS TEXT)"
    text = f"CAST({f'to_json({column})' if pa.types.is_nested(kind) else column} AS TEXT)"
    return f"""'"' || replace({text}, '"', '""') || '"'"""


def _write_json(scope: Scope, query: Query, schema: pa.Schema, file: IO[bytes]) -> int:
    pairs = map("{}, {}".format, map(literal, schema.names), _columns(schema))

    def write(text: bytes) -> None:
        if b"NaN" in text or b"Infinity" in text:  # JSON has no such numbers.
            text = _NOT_FINITE.sub(lambda found: found[1] or _AS_STRING[found[0]], text)
        file.write(text)

    return _write_lines(query, f"CAST(json_object({', '.join(pairs)}) AS TEXT)", write)


def _write_lines(query: Query, line: str, write: Callable[[bytes], object]) -> int:
    count = 0
    for lines in query.formatted(f"{line} || chr(10)"):
        joined = pc.binary_join(pa.ListArray.from_arrays([0, len(lines)], lines), "")
        write(bytes(joined[0].as_buffer()))
        count += len(lines)
    return count


_WRITERS = {"parquet": _write_parquet, "csv": _write_csv, "jsonl": _write_json, "json": _write_json}
