"""COPY TO, which writes the rows of a query into one file."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping
from typing import IO

import pyarrow as pa
import pyarrow.parquet as pq

from holdfast.errors import InvalidArgument
from holdfast_gateways.sql.engine.types import client_schema
from holdfast_gateways.sql.sources.files import SCHEME
from holdfast_gateways.sql.sources.scope import Scope
from holdfast_gateways.sql.worker.query import Query
from holdfast_kvstore.runtime.grouping import grouped
from holdfast_kvstore.sql.sql_values import rows_of, text_of

_ROW_GROUP_BYTES = 64 << 20


def copy_to_file(scope: Scope, query: Query, options: Mapping[str, str]) -> int:
    """Runs COPY TO, whose file appears whole or not at all. Returns the number of rows."""
    volume, _, path = (url := options["url"]).removeprefix(SCHEME).partition("/")
    if not path or path.endswith("/") or "*" in path or "?" in path:
        raise InvalidArgument(f"COPY writes one file: {url} must be '{SCHEME}VOLUME/PATH.parquet'")
    if not (write := _WRITERS.get(options.get("format") or path.rpartition(".")[2].lower())):
        raise InvalidArgument(f"COPY cannot write {url}: its formats are {', '.join(_WRITERS)}")
    schema, count = client_schema(query.schema()), 0
    if len(set(schema.names)) < len(schema):
        raise InvalidArgument("two columns have the same name: rename one with AS")
    for field in schema if write is not _write_parquet else ():
        if re.search(r"(^|[<,:] ?)(fixed_size_)?binary\b", str(field.type)):
            raise InvalidArgument(
                f"column {field.name!r} holds bytes, which only Parquet keeps: CAST a UUID to "
                "TEXT, and use hex(COLUMN) for others"
            )

    def groups() -> Iterator[pa.Table]:
        nonlocal count
        group_bytes = min(_ROW_GROUP_BYTES, scope.limits.memory_bytes // 16)
        for batches in grouped(query.batches(schema), group_bytes, lambda it: it.nbytes):
            count += sum(map(len, batches))
            yield pa.Table.from_batches(batches)

    with scope.volume(volume).open(path, "wb") as file:
        write(file, schema, groups())
    return count


def _write_parquet(file: IO[bytes], schema: pa.Schema, groups: Iterator[pa.Table]) -> None:
    with pq.ParquetWriter(file, schema, compression="zstd") as writer:
        for rows in groups:
            if rows.num_rows:
                writer.write_table(rows)


def _write_csv(file: IO[bytes], schema: pa.Schema, groups: Iterator[pa.Table]) -> None:
    """Writes CSV with every value in quotes, so that a null differs from an empty string."""

    def line(values: tuple[object, ...]) -> bytes:
        cells = (
            "" if it is None else text_of(it, "").replace('"', '""').join('""') for it in values
        )
        return f"{','.join(cells)}\n".encode()

    file.write(line(tuple(schema.names)))
    for rows in groups:
        file.write(b"".join(map(line, rows_of(rows))))


def _write_json(file: IO[bytes], schema: pa.Schema, groups: Iterator[pa.Table]) -> None:
    for rows in groups:
        objects = (dict(zip(schema.names, row, strict=True)) for row in rows_of(rows))
        file.write("".join(f"{json.dumps(it, ensure_ascii=False)}\n" for it in objects).encode())


_WRITERS = {"parquet": _write_parquet, "csv": _write_csv, "jsonl": _write_json, "json": _write_json}
