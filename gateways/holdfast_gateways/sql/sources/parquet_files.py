"""Reads Parquet files whose columns may differ, as one table.

DuckDB reads the files. pyarrow does so only for a query that needs a column which DuckDB would
misread or refuse, and it skips no row groups.
"""

from __future__ import annotations

import base64
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial

import pyarrow as pa
import pyarrow.parquet as pq
from pyarrow import types

from holdfast.errors import ConditionFailed, InvalidArgument
from holdfast_gateways.sql.engine.types import JSON, plain_type, renamed
from holdfast_gateways.sql.sources.footers import decoded_schema, footers_of, parquet_file
from holdfast_gateways.sql.sources.hive import Partitions, Texts
from holdfast_gateways.sql.sources.open_file import OpenFile
from holdfast_gateways.sql.sources.parquet_scans import misread_columns, parquet_scan
from holdfast_gateways.sql.sources.scope import Scope
from holdfast_gateways.sql.sources.source import (
    BATCH_ROWS,
    Bound,
    Divisible,
    FileTable,
    Scan,
    Share,
    Source,
    no_rows,
    once_for,
)

_DIGITS_MAX, _PLACES_KEPT = 38, 18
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
        stored, added = map(decoded_schema, share.version.split())
        partitions = Partitions(files, texts, added)
    else:
        stored = once_for(files, ("parquet", texts), lambda: _merged_schema(scope, files, texts))
        partitions = Partitions.inferred(files, texts, stored)
    columns = pa.schema((it.name, plain_type(it.type, _narrowed, keeps_json=True)) for it in stored)
    schema = pa.schema([*columns, *partitions.schema])
    unusual = once_for(files, [*map(str, stored)], lambda: _unusual(scope, files, stored))

    def rows(scan: Scan) -> str:
        if not (values := partitions.within(scan.bounds)):
            return no_rows(schema)
        needed = stored.names if scan.columns is None else scan.columns
        if len(unusual) == len(stored) or not unusual.isdisjoint(needed):
            return partitions.streamed(scope, FileTable(columns, partial(_batches, columns)), scan)
        return parquet_scan(scope, [*values], columns, partitions.columns([*values]), unusual)

    def divided(bounds: Sequence[Bound]) -> Divisible:
        parts = (base64.b64encode(it.serialize()).decode() for it in (stored, partitions.schema))
        return " ".join(parts), {(it.path, it.etag): it.size for it in partitions.within(bounds)}

    return Source(schema, rows, bool(partitions.schema or unusual), divided)


def _narrowed(kind: pa.DataType) -> pa.DataType:
    """Returns a decimal that DuckDB has. Reading a value that does not fit it is an error."""
    if not types.is_decimal(kind):
        return kind
    places = min(kind.scale, max(_PLACES_KEPT, _DIGITS_MAX - kind.precision + kind.scale))
    return pa.decimal128(min(kind.precision, _DIGITS_MAX), places)


def _unusual(scope: Scope, files: Sequence[OpenFile], stored: pa.Schema) -> frozenset[str]:
    """Returns the names of the columns that DuckDB would misread or refuse."""
    footers = footers_of(scope, files)
    kinds = ((bytes(it.columns.serialize()), it.writer) for it in footers)
    if len({it.lower() for it in stored.names if it}) < len(stored):
        return frozenset(stored.names)
    own = (it.name for it in stored if renamed(it.type) != it.type or _differs(it.type))
    examples = dict(zip(kinds, files, strict=True)).values()
    return frozenset(own).union(*(misread_columns(scope, it, stored.names) for it in examples))


def _differs(kind: pa.DataType) -> bool:
    """Returns whether DuckDB sees a duration as an integer, a decimal as a float, or a variant."""
    fields = {it.name: it.type for it in map(kind.field, range(kind.num_fields))}
    if fields.get("metadata") == pa.binary() and fields.keys() & {"value", "typed_value"}:
        return True
    is_long = types.is_decimal(kind) and kind.precision > _DIGITS_MAX
    return is_long or types.is_duration(kind) or any(map(_differs, fields.values()))


@contextmanager
def _opened(file: OpenFile) -> Iterator[pq.ParquetFile]:
    try:
        yield parquet_file(file.stream(64 << 10))
    except (pa.ArrowException, OSError, UnicodeError) as error:
        raise InvalidArgument(f"cannot read {file.url}: {error}") from None


def _batches(columns: pa.Schema, file: OpenFile, names: Sequence[str]) -> Iterator[pa.RecordBatch]:
    with _opened(file) as parquet:
        present = [name for name in parquet.schema_arrow.names if name in names]
        for batch in parquet.iter_batches(BATCH_ROWS, columns=present, use_threads=False):
            found = dict.fromkeys(names, pa.nulls(len(batch))) | {it: batch[it] for it in present}
            yield pa.record_batch({it: found[it].cast(columns.field(it).type) for it in names})


def _merged_schema(scope: Scope, files: Sequence[OpenFile], texts: Texts) -> pa.Schema:
    found = [it.columns for it in footers_of(scope, files)]
    examples: dict[bytes, tuple[pa.Schema, OpenFile]] = {}
    for schema, file in zip(found, files, strict=True):
        examples.setdefault(bytes(schema.serialize()), (schema, file))
    wide: dict[str, pa.DataType] = {}
    widest: dict[str, OpenFile] = {}
    for schema, file in examples.values():
        if len(set(schema.names)) < len(schema):
            raise InvalidArgument(f"{file.url} has two columns with the same name")
        for field in schema:
            before = wide.get(field.name)
            try:
                wide[field.name] = widened(before or pa.null(), field.type)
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
        if may_lose(field.type, kind := wide[field.name]):
            with _opened(file) as parquet:
                for values in _extremes_or_values(parquet, field.name):
                    try:
                        values.cast(kind)
                    except pa.ArrowInvalid as error:
                        raise InvalidArgument(
                            f"the column {field.name!r} of {file.url} does not fit {kind}, which "
                            f"other files need: query it separately ({error})"
                        ) from None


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
    if {one, other} == {JSON, pa.string()}:
        return pa.string()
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
