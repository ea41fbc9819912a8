"""The interface of everything that a query can name after FROM."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Any, NamedTuple, TypeVar

import pyarrow as pa

from holdfast_gateways.sql.engine.types import conformed, renamed, sql_type
from holdfast_gateways.sql.sources.open_file import OpenFile
from holdfast_gateways.sql.sources.scope import Scope
from holdfast_kvstore.runtime.lru import LruCache

BATCH_ROWS = 8192
T = TypeVar("T")
_REMEMBERED_MAX = 4096
_inferred: LruCache[bytes, tuple[Any]] = LruCache(_REMEMBERED_MAX)


class Bound(NamedTuple):
    """A condition that every wanted row meets. A source may ignore it: DuckDB filters again."""

    column: str
    operator: str
    """One of <, <=, >, >=, "in" and "prefix"."""
    value: Any
    """The value to compare with. For "in", it is a frozenset of values."""


class Scan(NamedTuple):
    """What a query needs of a source."""

    bounds: Sequence[Bound] = ()
    columns: Collection[str] | None = None
    """The columns that it reads, if they are known. The others may be null."""


@dataclass(frozen=True, slots=True)
class Share:
    """The part of a scan that one gateway runs."""

    version: str
    """The version that all shares of a scan read: a table's snapshot, or the files' schema."""
    files: Sequence[tuple[str, str]]
    """The path and ETag of each file. A table's files never change, so their ETag is empty."""


Divisible = tuple[str, dict[tuple[str, str], int]]
"""A scan that can be divided: the `version` for its shares, and the size of each of its files."""


@dataclass(frozen=True, slots=True)
class Source:
    """Anything that a query reads as a table, such as files, an Iceberg table or a topic."""

    schema: pa.Schema
    """The columns, in plain types."""
    rows: Callable[[Scan], str]
    """Returns a SELECT of at least the rows within the bounds. Its columns have the order of
    `schema` and DuckDB's types for it, and may have any names."""
    uses_scan: bool = True
    """Whether `rows` heeds its argument, so that it is worth a plan to find it."""
    files: Callable[[Sequence[Bound]], Divisible] | None = None
    """Returns what a scan would read, if it can be spread over gateways."""
    check: Callable[[Scan], None] | None = None
    """Warns or raises if a scan would miss values."""


class FileTable(NamedTuple):
    """The rows of some files that Python reads."""

    schema: pa.Schema
    batches: Callable[[OpenFile, Sequence[str]], Iterator[pa.RecordBatch]]
    """Yields the named columns of one file. At least one must be named."""


Batches = Callable[[Sequence[str]], Iterable[pa.RecordBatch]]
"""Starts a scan, whose batches have at least the named columns."""


def streamed(scope: Scope, schema: pa.Schema, scan: Scan, batches: Batches) -> str:
    """Returns a SELECT whose rows Python produces while the query runs."""
    names = [it for it in schema.names if scan.columns is None or it in scan.columns]
    numbers = {name: number for number, name in enumerate(names or schema.names[:1])}
    types = [schema.field(it).type for it in numbers]
    read = pa.schema([(f"c{at}", renamed(it)) for at, it in enumerate(types)])

    def produced() -> Iterator[pa.RecordBatch]:
        with scope.callback():
            rest = iter(batches([*numbers]))
        while True:
            with scope.callback():  # DuckDB may request each batch from another thread.
                if (batch := next(rest, None)) is None:
                    return
                columns = [*map(conformed, batch.select([*numbers]).columns, types, read.types)]
            yield pa.record_batch(columns, read)

    items = (
        f"c{numbers[it.name]}" if it.name in numbers else f"CAST(NULL AS {sql_type(it.type)})"
        for it in schema
    )
    return f"SELECT {', '.join(items)} FROM {scope.session.stream(read, produced)}"


def no_rows(schema: pa.Schema) -> str:
    """Returns a SELECT with the types of `schema` and without rows."""
    return f"SELECT {', '.join(f'CAST(NULL AS {sql_type(it)})' for it in schema.types)} LIMIT 0"


def batches_of(schema: pa.Schema, rows: Iterable[dict[str, Any]]) -> Iterator[pa.RecordBatch]:
    """Gathers rows into batches."""
    rows = iter(rows)
    while some := list(islice(rows, BATCH_ROWS)):
        yield pa.RecordBatch.from_pylist(some, schema)


def once_for(files: Sequence[OpenFile], how: object, infer: Callable[[], T]) -> T:
    """Returns `infer()`, cached by the versions of `files` and by the further cache key `how`.

    A worker serves only one tenant, so it may remember the schemas that it has inferred.
    """
    versions = [file.version for file in files]
    key = hashlib.sha256(repr((how, versions)).encode()).digest()
    if (found := _inferred.get(key)) is None:
        _inferred.put(key, found := (infer(),))
    result: T = found[0]
    return result


def remembered(
    infer: Callable[[OpenFile, Mapping[str, str]], T], file: OpenFile, options: Mapping[str, str]
) -> T:
    """Returns `infer(file, options)`, cached because inference reads the whole text file."""
    return once_for([file], (infer.__module__, options), lambda: infer(file, options))
