"""The interface of everything that a query can name after FROM."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Any, NamedTuple, TypeVar

import pyarrow as pa
import pyarrow.dataset
from datafusion import DataFrame

from holdfast_gateways.sql.sources.open_file import OpenFile
from holdfast_gateways.sql.sources.scope import Scope
from holdfast_kvstore.runtime.lru import LruCache

BATCH_ROWS = 8192
READ_BY_FIELD = {b"holdfast.read_by_field": b"true"}
"""Marks a struct column whose fields are null wherever the struct itself is null."""
_NO_LIMIT = 2**62
T = TypeVar("T")
_REMEMBERED_MAX = 4096
_inferred: LruCache[bytes, tuple[Any]] = LruCache(_REMEMBERED_MAX)


class Bound(NamedTuple):
    """A condition that every wanted row meets. A source may ignore it: DataFusion filters again."""

    column: str
    operator: str
    """One of <, <=, >, >=, "in" and "prefix"."""
    value: Any
    """The value to compare with. For "in", it is a frozenset of values."""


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
    frame: Callable[[Sequence[Bound]], DataFrame]
    """Returns at least the rows within the bounds."""
    uses_bounds: bool = True
    files: Callable[[Sequence[Bound]], Divisible] | None = None
    """Returns what a scan would read, if it can be spread over gateways."""


Batches = Callable[[Sequence[str]], Iterable[pa.RecordBatch]]
"""Starts a scan, whose batches have at least the named columns."""


def streamed(scope: Scope, schema: pa.Schema, batches: Batches) -> DataFrame:
    """Returns a frame whose rows Python produces while the query runs."""
    # The LIMIT limits nothing. It only keeps DataFusion from pushing filters down to pyarrow, whose
    # NOT IN would let nulls pass.
    return scope.context.read_table(_Dataset(scope, schema, batches)).limit(_NO_LIMIT)


def batches_of(schema: pa.Schema, rows: Iterable[dict[str, Any]]) -> Iterator[pa.RecordBatch]:
    """Gathers rows into batches."""
    rows = iter(rows)
    while some := list(islice(rows, BATCH_ROWS)):
        yield pa.RecordBatch.from_pylist(some, schema)


class _Dataset(pyarrow.dataset.Dataset):  # type: ignore[misc]
    """A minimal pyarrow dataset for DataFusion, which also acts as its own fragment and scanner."""

    def __init__(self, scope: Scope, schema: pa.Schema, batches: Batches) -> None:
        self._scope, self._batches = scope, batches
        self.projected_schema = schema

    @property
    def schema(self) -> pa.Schema:
        return self.projected_schema

    def get_fragments(self, condition: object = None) -> list[_Dataset]:
        return [self]

    def scanner(self, *_: object, columns: list[str] | None = None, **options: object) -> _Dataset:
        assert options.get("filter") is None
        names = self.schema.names if columns is None else columns
        return _Dataset(self._scope, pa.schema(map(self.schema.field, names)), self._batches)

    def to_batches(self) -> Iterator[pa.RecordBatch]:
        names = self.schema.names
        with self._scope.callback():
            batches = iter(self._batches(names))
        while True:
            with self._scope.callback():  # DataFusion may request each batch from another thread.
                if (batch := next(batches, None)) is None:
                    return
                batch = conformed(batch.select(names), self.schema)
            yield batch


def conformed(batch: pa.RecordBatch, schema: pa.Schema) -> pa.RecordBatch:
    """Casts the columns to those of `schema`, by position. Raises ArrowInvalid for lost values."""
    if not len(schema):
        return batch  # A batch rebuilt from no columns would lose its number of rows.
    pairs = zip(batch.columns, schema.types, strict=True)
    columns = [column if column.type == kind else column.cast(kind) for column, kind in pairs]
    return pa.RecordBatch.from_arrays(columns, schema=schema)


def plain_type(
    kind: pa.DataType, leaf: Callable[[pa.DataType], pa.DataType] | None = None
) -> pa.DataType:
    """Returns the type that every client can read: without views, dictionaries or metadata."""
    types = pa.types
    if types.is_dictionary(kind) or types.is_run_end_encoded(kind):
        return plain_type(kind.value_type, leaf)
    if isinstance(kind, pa.BaseExtensionType):
        return plain_type(kind.storage_type, leaf)
    if types.is_map(kind):
        return pa.map_(plain_type(kind.key_type, leaf), plain_type(kind.item_type, leaf))
    if types.is_struct(kind):
        return pa.struct([(field.name, plain_type(field.type, leaf)) for field in kind])
    if hasattr(kind, "value_type"):
        return pa.list_(plain_type(kind.value_type, leaf))
    if kind in (pa.string_view(), pa.large_string()):
        return pa.string()
    if kind in (pa.binary_view(), pa.large_binary()):
        return pa.binary()
    return leaf(kind) if leaf else kind


def plain_schema(schema: pa.Schema) -> pa.Schema:
    """Returns nullable columns of plain types."""
    return pa.schema([(field.name, plain_type(field.type)) for field in schema])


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
