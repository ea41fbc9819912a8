"""Reads the footers of Parquet files."""

from __future__ import annotations

import base64
import re
from collections.abc import Sequence
from dataclasses import dataclass

import pyarrow as pa
import pyarrow.parquet as pq

from holdfast.errors import InvalidArgument
from holdfast_gateways.sql.engine.types import plain_type
from holdfast_gateways.sql.sources.open_file import OpenFile
from holdfast_gateways.sql.sources.scope import Scope
from holdfast_kvstore.runtime.lru import LruCache

_MAGIC = b"PAR1"
_END_BYTES = 8
"""The size of a Parquet file's trailer: the length of the footer, and the magic number."""
_FIRST_READ_BYTES = 64 << 10
_CACHE_BYTES_MAX = 16 << 20
_OPTIONAL_KEY = re.compile(
    rb"(\x18(?:\x09key_value|\x03map)\x15\x04.{1,8}?)\x02(?=\x18\x03key)", re.DOTALL
)
"""Thrift's encoding of the entry of a map, up to the repetition of a key that is optional."""


@dataclass(frozen=True, slots=True)
class Footer:
    """The metadata of a Parquet file."""

    schema: pa.Schema
    """The columns as pyarrow describes them, with their field ids."""
    columns: pa.Schema
    """The columns in plain types."""
    row_count: int
    writer: str


_footers: LruCache[object, Footer] = LruCache(_CACHE_BYTES_MAX)


def footer_of(file: OpenFile) -> Footer:
    """Returns a file's footer. Raises InvalidArgument if it is not a Parquet file."""
    if (footer := _footers.get(file.version)) is None:
        try:
            footer = _parsed(_content(file))
        except (pa.ArrowException, OSError, ValueError) as error:
            raise InvalidArgument(f"{file.url} is not a valid Parquet file: {error}") from None
        _footers.put(file.version, footer, 2 * footer.schema.serialize().size)
    return footer


def footers_of(scope: Scope, files: Sequence[OpenFile]) -> list[Footer]:
    """Returns the footers of files, and reads those that are not cached at the same time."""
    known = [_footers.get(file.version) for file in files]
    missing = [file for file, footer in zip(files, known, strict=True) if footer is None]
    read = iter(scope.in_threads(footer_of, missing))
    return [footer or next(read) for footer in known]


def decoded_schema(text: str | bytes) -> pa.Schema:
    """Returns a schema that Arrow has serialized, from its Base64."""
    return pa.ipc.read_schema(pa.py_buffer(base64.b64decode(text)))


def parquet_file(source: object) -> pq.ParquetFile:
    """Opens a file with INT96 in microseconds, because Spark's year 9999 overflows nanoseconds."""
    return pq.ParquetFile(source, coerce_int96_timestamp_unit="us", pre_buffer=False)


def _content(file: OpenFile) -> bytes:
    end = file.read(max(0, file.size - _FIRST_READ_BYTES), _FIRST_READ_BYTES)
    length = int.from_bytes(end[-_END_BYTES:-4], "little") + _END_BYTES
    if not end.endswith(_MAGIC) or length + len(_MAGIC) > file.size:
        raise ValueError("it is truncated, encrypted or in another format")
    return _MAGIC + (end[-length:] if length <= len(end) else file.read(file.size - length, length))


def _parsed(content: bytes) -> Footer:
    try:
        parquet = parquet_file(pa.BufferReader(content))
    except pa.ArrowInvalid:  # Presto and Athena wrote optional keys, which only DuckDB reads.
        parquet = parquet_file(pa.BufferReader(_OPTIONAL_KEY.sub(b"\\1\0", content)))
    metadata, schema = parquet.metadata, parquet.schema_arrow
    # The sum is right also where early versions of parquet-rs wrote 0 for the whole file.
    row_count = sum(metadata.row_group(it).num_rows for it in range(metadata.num_row_groups))
    return Footer(schema, _columns(parquet, schema), row_count, metadata.created_by)


def _columns(parquet: pq.ParquetFile, schema: pa.Schema) -> pa.Schema:
    """Adds what pyarrow leaves out: the time zones of INT96, and which bytes are intervals."""
    leaves, notes = parquet.schema, parquet.metadata.metadata or {}
    twelves = (it for it in leaves if it.length == 12 and it.logical_type.type != "DECIMAL")

    def leaf(kind: pa.DataType) -> pa.DataType:
        if kind == pa.binary(12) and next(twelves).converted_type == "INTERVAL":
            return pa.month_day_nano_interval()
        return pa.float32() if kind == pa.float16() else kind

    def in_microseconds(kind: pa.DataType) -> pa.DataType:
        return pa.timestamp("us", kind.tz) if pa.types.is_timestamp(kind) else leaf(kind)

    zoned = {}
    if b"ARROW:schema" in notes and any(it.physical_type == "INT96" for it in leaves):
        written = decoded_schema(notes[b"ARROW:schema"])
        zoned = {it.name: it.type for it in written if "tz=" in str(it.type)}
    return pa.schema(
        (it.name, plain_type(zoned[it.name], in_microseconds))
        if it.name in zoned and "tz=" not in str(it.type)
        else (it.name, plain_type(it.type, leaf, keeps_json=True))
        for it in schema
    )
