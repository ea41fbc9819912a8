"""Reads Parquet files whose columns may differ, as one table."""

from __future__ import annotations

import base64
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager

import pyarrow as pa
import pyarrow.parquet as pq
from pyarrow import types

from holdfast.errors import ConditionFailed, InvalidArgument
from holdfast_gateways.sql.engine.types import plain_type
from holdfast_gateways.sql.sources.footers import footer_of
from holdfast_gateways.sql.sources.hive import Partitions, Texts
from holdfast_gateways.sql.sources.open_file import OpenFile
from holdfast_gateways.sql.sources.parquet_scans import parquet_scan
from holdfast_gateways.sql.sources.scope import Scope
from holdfast_gateways.sql.sources.source import (
    BATCH_ROWS,
    Bound,
    Divisible,
    Scan,
    Share,
    Source,
    no_rows,
    once_for,
)

_UNITS = ("s", "ms", "us", "ns")
_INTEGER_DIGITS = {8: 3, 16: 5, 32: 10, 64: 20}


def parquet_source(
    scope: Scope, files: Sequence[OpenFile], texts: Texts, share: Share | None
) -> Source:
    """Returns the source for Parquet files. With a `share`, it uses the schema that was inferred
    from all the files of the scan, and not only from those in the share."""
    for number, file in enumerate(files):
        if share and file.etag != share.files[number][1]:
            raise ConditionFailed(f"{file.url} has changed since the query began: run it again")
        if not file.size:
            raise InvalidArgument(f"{file.url} is empty, so it is not a Parquet file")
    if share:
        stored, added = map(_decoded, share.version.split())
        partitions = Partitions(files, texts, added)
    else:
        stored = once_for(files, ("parquet", texts), lambda: _merged_schema(scope, files, texts))
        partitions = Partitions.inferred(files, texts, stored)
    schema = pa.schema([*stored, *partitions.schema])

    def rows(scan: Scan) -> str:
        if not (values := partitions.within(scan.bounds)):
            return no_rows(schema)
        return parquet_scan(scope, [*values], stored, partitions.columns([*values]))

    def divided(bounds: Sequence[Bound]) -> Divisible:
        parts = (base64.b64encode(it.serialize()).decode() for it in (stored, partitions.schema))
        return " ".join(parts), {(it.path, it.etag): it.size for it in partitions.within(bounds)}

    return Source(schema, rows, bool(partitions.schema), divided)


def _decoded(text: str | bytes) -> pa.Schema:
    return pa.ipc.read_schema(pa.py_buffer(base64.b64decode(text)))


@contextmanager
def _opened(file: OpenFile) -> Iterator[pq.ParquetFile]:
    try:
        # Read INT96 times as microseconds. Spark often writes the year 9999, which overflows
        # nanoseconds.
        metadata = footer_of(file).metadata()
        yield pq.ParquetFile(file.stream(), metadata=metadata, coerce_int96_timestamp_unit="us")
    except (pa.ArrowException, OSError, UnicodeError) as error:
        raise InvalidArgument(f"{file.url} is not a valid Parquet file: {error}") from None


def _schema_of(file: OpenFile) -> pa.Schema:
    with _opened(file) as parquet:
        fields = {field.name: field.type for field in parquet.schema_arrow}
        if len(fields) < len(parquet.schema_arrow):
            raise InvalidArgument(f"{file.url} has two columns with the same name")
        written = (parquet.metadata.metadata or {}).get(b"ARROW:schema")
        if written and any(column.physical_type == "INT96" for column in parquet.schema):
            for field in _decoded(written):  # pyarrow leaves out the time zones of INT96.
                if "tz=" in str(field.type) and "tz=" not in str(fields.get(field.name, "tz=")):
                    fields[field.name] = plain_type(field.type, _in_microseconds)
        for column in parquet.schema:
            is_interval = column.converted_type == "INTERVAL" and column.path in fields
            if is_interval and not _has_months(parquet, column.path):
                fields[column.path] = pa.month_day_nano_interval()
        return pa.schema(fields)


def _has_months(parquet: pq.ParquetFile, name: str) -> bool:
    """Returns whether an interval column has months, which DataFusion would silently drop."""
    batches = parquet.iter_batches(BATCH_ROWS, columns=[name], use_threads=False)
    return any(it and any(it[:4]) for batch in batches for it in batch[name].to_pylist())


def _in_microseconds(kind: pa.DataType) -> pa.DataType:
    return pa.timestamp("us", kind.tz) if pa.types.is_timestamp(kind) else kind


def _merged_schema(scope: Scope, files: Sequence[OpenFile], texts: Texts) -> pa.Schema:
    examples: dict[bytes, pa.Schema] = {}  # Files with the same schema share one copy.

    def shared_schema(file: OpenFile) -> pa.Schema:
        schema = _schema_of(file)
        return examples.setdefault(bytes(schema.serialize()), schema)

    found = scope.in_threads(shared_schema, files)
    wide: dict[str, pa.DataType] = {}
    widest: dict[str, OpenFile] = {}
    unseen = {id(schema) for schema in found}
    for schema, file in zip(found, files, strict=True):
        if id(schema) not in unseen:
            continue
        unseen.remove(id(schema))
        for field in schema:
            before = wide.get(field.name)
            try:
                wide[field.name] = widened(before or pa.null(), plain_type(field.type))
            except (TypeError, pa.ArrowException):
                raise InvalidArgument(
                    f"the column {field.name!r} is {field.type} in {file.url}, but {before} in "
                    f"{widest[field.name].url}, and no type holds both: query them separately"
                ) from None
            if wide[field.name] != before:
                widest[field.name] = file
    for schema, file, values in zip(found, files, texts, strict=True):
        if lacking := (values.keys() & wide.keys()).difference(schema.names if values else ()):
            raise InvalidArgument(
                f"{min(lacking)!r} is a column of {widest[min(lacking)].url}, but only a "
                f"directory of {file.url}: query them separately, or add ?partitions=none"
            )
    if len(examples) > 1:
        scope.in_threads(lambda pair: _check_fit(*pair, wide), zip(files, found, strict=True))
    return pa.schema(wide)


def _check_fit(file: OpenFile, schema: pa.Schema, wide: Mapping[str, pa.DataType]) -> None:
    """Raises if a file's values do not fit the merged types, where DuckDB might round them."""
    for field in schema:
        if field.type == (kind := wide[field.name]):
            continue
        problem = "" if is_castable(field.type, kind) else "fields are missing"
        if not problem and may_lose(plain_type(field.type), kind):
            with _opened(file) as parquet:
                for values in _extremes_or_values(parquet, field.name):
                    try:
                        values.cast(kind)
                    except pa.ArrowInvalid as error:
                        problem = str(error)
                        break
        if problem:
            raise InvalidArgument(
                f"the column {field.name!r} of {file.url} does not fit {kind}, which other files "
                f"need: query it separately ({problem})"
            )


def _extremes_or_values(parquet: pq.ParquetFile, name: str) -> Iterator[pa.Array]:
    """Yields a column's minimum and maximum per row group, or its values if they are not known."""
    kind = parquet.schema_arrow.field(name).type
    leaves = [n for n, it in enumerate(parquet.schema) if it.path == name]
    for group in range(parquet.num_row_groups):
        chunk = parquet.metadata.row_group(group).column(leaves[0]) if leaves else None
        known = chunk.statistics if chunk and chunk.physical_type == "INT64" else None
        if known and known.has_min_max and kind.num_fields == 0:
            yield pa.array([known.min_raw, known.max_raw], pa.int64()).view(kind)
        else:
            batches = parquet.iter_batches(BATCH_ROWS, [group], [name], use_threads=False)
            yield from (batch[name] for batch in batches)


def widened(one: pa.DataType, other: pa.DataType) -> pa.DataType:
    """Returns the plain type that holds the values of two plain types. Raises TypeError if none.

    `may_lose` tells whether some values might not fit the result exactly.
    """
    if one == other or types.is_null(other):
        return one
    if types.is_null(one):
        return other
    if types.is_struct(one) and types.is_struct(other):
        fields = {field.name: field.type for field in one}
        for field in other:
            fields[field.name] = widened(fields.get(field.name, pa.null()), field.type)
        return pa.struct(fields)
    if types.is_list(one) and types.is_list(other):
        return pa.list_(widened(one.value_type, other.value_type))
    if types.is_map(one) and types.is_map(other):
        key = widened(one.key_type, other.key_type)
        return pa.map_(key, widened(one.item_type, other.item_type))
    if types.is_timestamp(one) and types.is_timestamp(other) and bool(one.tz) == bool(other.tz):
        unit = max(one.unit, other.unit, key=_UNITS.index)
        return pa.timestamp(unit, one.tz if one.tz == other.tz else "UTC")
    if any(map(types.is_decimal, (one, other))):
        return _decimal(one, other)
    if any(map(types.is_floating, (one, other))) and any(map(types.is_integer, (one, other))):
        return pa.float64()  # Even for float32, so that the order of the files does not matter.
    schemas = [pa.schema([("", kind)]) for kind in (one, other)]
    return pa.unify_schemas(schemas, promote_options="permissive").types[0]


def _decimal(*kinds: pa.DataType) -> pa.DataType:
    whole = scale = 0
    for kind in kinds:
        if types.is_decimal(kind):
            whole, scale = max(whole, kind.precision - kind.scale), max(scale, kind.scale)
        elif types.is_integer(kind):
            whole = max(whole, _INTEGER_DIGITS[kind.bit_width])
        else:
            raise TypeError
    if whole + scale > 76:
        raise TypeError
    return (pa.decimal128 if whole + scale <= 38 else pa.decimal256)(whole + scale, scale)


def _pairs(stored: pa.DataType, wide: pa.DataType) -> list[tuple[pa.DataType, pa.DataType]]:
    """Returns the types directly within `stored`, each with the type that it becomes."""
    if types.is_struct(stored):
        return [(field.type, wide.field(field.name).type) for field in stored]
    if types.is_map(stored):
        return [(stored.key_type, wide.key_type), (stored.item_type, wide.item_type)]
    return [(stored.value_type, wide.value_type)] if types.is_nested(stored) else []


def may_lose(stored: pa.DataType, wide: pa.DataType) -> bool:
    """Returns whether a plain type has values that its widened type rounds or cannot hold."""
    if types.is_nested(stored):
        return any(may_lose(*pair) for pair in _pairs(stored, wide))
    if types.is_timestamp(stored) or types.is_duration(stored):
        return bool(stored.unit != wide.unit)
    return stored in (pa.int64(), pa.uint64()) and stored != wide and not types.is_decimal(wide)


def is_castable(stored: pa.DataType, wide: pa.DataType, may_add: bool = True) -> bool:
    """Whether DataFusion can cast. It adds missing fields only within structs and plain lists."""
    if types.is_struct(stored) and stored.num_fields < wide.num_fields and not may_add:
        return False
    may_add &= types.is_struct(stored) or types.is_list(stored)
    return all(is_castable(*pair, may_add) for pair in _pairs(stored, wide))
