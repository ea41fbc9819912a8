"""Turns Hive's partition directories, such as `year=2026/`, into columns."""

from __future__ import annotations

import operator
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any
from urllib.parse import unquote

import pyarrow as pa

from holdfast.errors import InvalidArgument
from holdfast_gateways.sql.sources.open_file import OpenFile
from holdfast_gateways.sql.sources.parquet_scans import by_file
from holdfast_gateways.sql.sources.scope import Scope
from holdfast_gateways.sql.sources.source import Bound, FileTable, Scan, streamed
from holdfast_gateways.sql.syntax.tokens import literal

Texts = Sequence[Mapping[str, str | None]]
"""For each file, the values in the names of its directories, by column."""
_NULL = "__HIVE_DEFAULT_PARTITION__"
_TESTS: dict[str, Callable[[Any, Any], bool]] = {
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
    "in": lambda value, values: value in values,
    "prefix": str.startswith,
}


def directory_values(paths: Sequence[str], pattern: str, option: str) -> Texts:
    """Returns each path's partition values. By default, it ignores the directories before the first
    wildcard in `pattern`."""
    starts = {"": pattern.partition("*")[0].count("/"), "all": 0, "none": None}
    if option not in starts:
        raise InvalidArgument(f"the option partitions is {option!r}, not all|none")
    start = starts[option]
    return [{} if start is None else _values_of(path, start) for path in paths]


def _values_of(path: str, start: int) -> dict[str, str | None]:
    values: dict[str, str | None] = {}
    for directory in path.split("/")[start:-1]:
        name, equals, text = map(_unescaped, directory.partition("="))
        value = None if text == _NULL else text
        if name and equals and values.setdefault(name, value) != value:
            raise InvalidArgument(
                f"the directories of {path} give {name!r} two values: add ?partitions=none"
            )
    return values


def _unescaped(text: str) -> str:
    try:
        return unquote(text, errors="strict")
    except UnicodeDecodeError:  # The file's writer did not escape a percent sign.
        return text


def _type_of(texts: pa.Array) -> pa.DataType:
    """Returns a type that reproduces every value exactly as written, or else the text type."""
    for kind in (pa.int64(), pa.date32(), pa.bool_(), pa.timestamp("s")):
        with suppress(pa.ArrowInvalid):
            if texts.null_count < len(texts) and texts.cast(kind).cast(pa.string()) == texts:
                return pa.timestamp("us") if pa.types.is_timestamp(kind) else kind
    return pa.string()


class Partitions:
    """Each file's values for the partition columns in `schema`. A missing value is null."""

    def __init__(self, files: Sequence[OpenFile], texts: Texts, schema: pa.Schema) -> None:
        self.schema = schema
        columns = {it.name: _column(texts, it.name).cast(it.type) for it in schema}
        self._values = {
            file: {name: column[number] for name, column in columns.items()}
            for number, file in enumerate(files)
        }

    @classmethod
    def inferred(cls, files: Sequence[OpenFile], texts: Texts, stored: pa.Schema) -> Partitions:
        """Returns the columns that the directories add to those that the files store."""
        # A name in Base64, such as `dGVzdA==`, has an equals sign but no value.
        pairs = (pair for each in texts for pair in each.items())
        names = dict.fromkeys(name for name, text in pairs if text not in ("", "="))
        added = [(it, _type_of(_column(texts, it))) for it in names if it not in stored.names]
        return cls(files, texts, pa.schema(added))

    def within(self, bounds: Sequence[Bound]) -> dict[OpenFile, dict[str, pa.Scalar]]:
        """Returns the files that can have rows within the bounds, with their values."""
        known = [bound for bound in bounds if bound.column in self.schema.names]
        return {
            file: values
            for file, values in self._values.items()
            if all(_may_meet(values[bound.column], bound) for bound in known)
        }

    def columns(self, files: Sequence[OpenFile]) -> list[str]:
        """Returns the SQL of the partition columns, for one of DuckDB's scans of `files`."""

        def written(value: pa.Scalar) -> str:
            return literal(value.cast(pa.string()).as_py()) if value.is_valid else "NULL"

        return [
            by_file([written(self._values[file][it.name]) for file in files], it.type)
            for it in self.schema
        ]

    def streamed(self, scope: Scope, table: FileTable, scan: Scan) -> str:
        """Returns a SELECT of the rows that Python reads from the files, with their partitions."""

        def batches(wanted: Sequence[str]) -> Iterator[pa.RecordBatch]:
            stored = [it for it in wanted if it in table.schema.names] or table.schema.names[:1]
            for file, values in self.within(scan.bounds).items():
                for batch in table.batches(file, stored):
                    added = [pa.repeat(value, len(batch)) for value in values.values()]
                    yield pa.record_batch([*batch.columns, *added], [*stored, *values])

        return streamed(scope, pa.schema([*table.schema, *self.schema]), scan, batches)


def _column(texts: Texts, name: str) -> pa.Array:
    return pa.array([each.get(name) for each in texts], pa.string())


def _may_meet(value: pa.Scalar, bound: Bound) -> bool:
    try:
        return value.is_valid and _TESTS[bound.operator](value.as_py(), bound.value)
    except (OverflowError, ValueError):  # The value is outside Python's range, as the year 0 is.
        return True
