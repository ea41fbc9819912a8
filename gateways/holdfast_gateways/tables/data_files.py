"""Writes the data files of a table, with only those statistics that describe all their values."""

from __future__ import annotations

from collections.abc import Iterator

import pyarrow as pa
import pyarrow.compute as pc
from pyiceberg.io import FileIO
from pyiceberg.manifest import DataFile
from pyiceberg.schema import sanitize_column_names
from pyiceberg.table import TableProperties
from pyiceberg.table.metadata import TableMetadata
from pyiceberg.transforms import IdentityTransform, TruncateTransform
from pyiceberg.types import DoubleType, FloatType, StructType

from holdfast.errors import InvalidArgument
from holdfast_gateways.tables import properties
from holdfast_gateways.tables.corrections import write_files

_GROUP_ROWS, _GROUP_BYTES = 1 << 17, 16 << 20
"""The default limits of a row group, before compression. A point lookup reads a whole group."""
_BOUND_BYTES_MAX = 4096
"""The longest value with which Arrow still writes the bounds of a row group."""
_TEXTS = (pa.string(), pa.large_string(), pa.binary(), pa.large_binary())
_PATH_VALUE_BYTES_MAX = 64
"""The longest partition value in a path. Escaping can triple it, and a path has 1,024 bytes."""
_WITHOUT_PARTITIONS_IN_PATHS = {
    TableProperties.OBJECT_STORE_ENABLED: "true",
    TableProperties.WRITE_OBJECT_STORE_PARTITIONED_PATHS: "false",
}
_PYTHON_DAYS = range(-719_162, 2_932_897)
"""The days of the years 1 to 9999. pyiceberg needs bounds that fit Python's dates."""


def write_data_files(metadata: TableMetadata, io: FileIO, rows: pa.Table) -> list[DataFile]:
    """Stores rows of the table's current columns, in at least one file for each partition."""
    schema = metadata.schema()
    stored = sanitize_column_names(schema)
    columns = [rows[field.name] for field in schema.fields]
    unbounded = set(_without_sound_bounds(schema.as_struct(), columns))
    own = {properties.GROUP_ROWS: str(_group_rows(metadata, rows))}
    for field in metadata.spec().fields:
        is_float = schema.find_type(field.source_id) in (FloatType(), DoubleType())
        if is_float and field.source_id in unbounded and field.transform == IdentityTransform():
            raise InvalidArgument(f"the partition column {field.name!r} cannot hold NaN")
        name = schema.find_column_name(field.source_id)
        if isinstance(field.transform, TruncateTransform):
            _check_truncation(rows, name, field.transform.width)
        if name in rows.column_names and field.transform == IdentityTransform():
            values = rows[name]
            # Turn -0.0 into 0.0, or pyiceberg would write each zero to the partitions of both.
            if is_float:
                unsigned = pc.add(values, pa.scalar(0, values.type))
                rows = rows.set_column(rows.column_names.index(name), rows.field(name), unsigned)
            elif values.type in _TEXTS and _longest(values) > _PATH_VALUE_BYTES_MAX:
                own |= _WITHOUT_PARTITIONS_IN_PATHS
    own |= {
        f"{TableProperties.METRICS_MODE_COLUMN_CONF_PREFIX}.{stored.find_column_name(it)}": "counts"
        for it in unbounded
    }
    own = metadata.properties | own
    own.pop(properties.GROUP_BYTES, None)  # pyiceberg would warn that it ignores this one.
    return write_files(metadata.model_copy(update={"properties": own}), rows, io)


def _group_rows(metadata: TableMetadata, rows: pa.Table) -> int:
    """Returns the number of rows in a row group. A table's own limit replaces both defaults."""
    has_own = metadata.properties.keys() & {properties.GROUP_ROWS, properties.GROUP_BYTES}
    count = properties.number(
        metadata, properties.GROUP_ROWS, len(rows) if has_own else _GROUP_ROWS
    )
    size = properties.number(metadata, properties.GROUP_BYTES, 2**63 if has_own else _GROUP_BYTES)
    return int(max(1, min(count, size * len(rows) // max(1, rows.nbytes))))


def _check_truncation(rows: pa.Table, column: str | None, width: int) -> None:
    """Raises if the truncate transform would underflow for a value. Its row would land in the wrong
    partition, where filters would miss it."""
    if column in rows.column_names and pa.types.is_signed_integer(kind := rows[column].type):
        least = pc.min(rows[column]).as_py() or 0
        if least - least % width < -(2 ** (kind.bit_width - 1)):
            raise InvalidArgument(
                f"{least} is too low for the partition truncate({width}, {column})"
            )


def _without_sound_bounds(struct: StructType, columns: list[pa.ChunkedArray]) -> Iterator[int]:
    """Yields the ids of the fields whose bounds would be wrong. Lists and maps have no bounds."""
    for field, values in zip(struct.fields, columns, strict=True):
        if isinstance(field.field_type, StructType):
            children = [pc.struct_field(values, [it.name]) for it in field.field_type.fields]
            yield from _without_sound_bounds(field.field_type, children)
        elif values.null_count < len(values) and not _has_sound_bounds(values):
            yield field.field_id


def _longest(texts: pa.ChunkedArray) -> int:
    return int(pc.max(pc.binary_length(texts)).as_py() or 0)


def _has_sound_bounds(values: pa.ChunkedArray) -> bool:
    kind = values.type
    if pa.types.is_floating(kind):
        return not pc.any(pc.is_nan(values)).as_py()
    if kind in _TEXTS:
        # When it shortens an upper bound, pyiceberg would increment U+D7FF to a surrogate.
        has_last = pc.any(pc.match_substring(values, "\ud7ff")).as_py()
        return _longest(values) <= _BOUND_BYTES_MAX and not has_last
    if pa.types.is_date32(kind) or pa.types.is_timestamp(kind):
        per_day = 1 if pa.types.is_date32(kind) else 86_400_000_000
        return all(it.value // per_day in _PYTHON_DAYS for it in pc.min_max(values).values())
    return True
