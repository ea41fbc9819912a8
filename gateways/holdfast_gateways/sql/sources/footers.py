"""Reads the footers of Parquet files."""

from __future__ import annotations

from dataclasses import dataclass

import pyarrow as pa
import pyarrow.parquet as pq

import holdfast_native
from holdfast.errors import InvalidArgument
from holdfast_gateways.sql.sources.open_file import OpenFile
from holdfast_kvstore.runtime.lru import LruCache

_MAGIC = b"PAR1"
_END_BYTES = 8
"""The size of a Parquet file's trailer: the length of the footer, and the magic number."""
_FIRST_READ_BYTES = 64 << 10
_CACHE_BYTES_MAX = 8 << 20


@dataclass(frozen=True, slots=True)
class Footer:
    """The metadata of a Parquet file."""

    content: bytes
    """The encoded footer, with the known mistakes of some writers repaired."""
    offset: int
    for_pyarrow: bytes
    """The footer for pyarrow, which unlike DuckDB refuses map keys that are not required."""
    schema: pa.Schema
    row_count: int

    def metadata(self) -> pq.FileMetaData:
        return pq.read_metadata(pa.BufferReader(_MAGIC + _with_end(self.for_pyarrow)))


def _with_end(content: bytes) -> bytes:
    return content + len(content).to_bytes(4, "little") + _MAGIC


_footers: LruCache[object, Footer] = LruCache(_CACHE_BYTES_MAX)


def footer_of(file: OpenFile) -> Footer:
    """Returns a file's footer. Raises InvalidArgument if it is not a Parquet file."""
    if (footer := _footers.get(file.version)) is None:
        footer = _read(file)
        _footers.put(file.version, footer, len(footer.content))
    return footer


def _read(file: OpenFile) -> Footer:
    end = file.read(max(0, file.size - _FIRST_READ_BYTES), _FIRST_READ_BYTES)
    length = int.from_bytes(end[-_END_BYTES:-4], "little") + _END_BYTES
    try:
        if not end.endswith(_MAGIC) or length + len(_MAGIC) > file.size:
            raise ValueError("it is truncated, encrypted or in another format")
        end = end[-length:] if length <= len(end) else file.read(file.size - length, length)
        content = holdfast_native.repaired_parquet_footer(end[:-_END_BYTES], file.size - length)
        try:
            return _parsed(content, file.size - length, content)
        except pa.ArrowInvalid:
            keyed = holdfast_native.parquet_footer_with_required_keys(content)
            return _parsed(content, file.size - length, keyed)
    except (pa.ArrowException, OSError, ValueError) as error:
        raise InvalidArgument(f"{file.url} is not a valid Parquet file: {error}") from None


def _parsed(content: bytes, offset: int, for_pyarrow: bytes) -> Footer:
    metadata = pq.read_metadata(pa.BufferReader(_MAGIC + _with_end(for_pyarrow)))
    schema = metadata.schema.to_arrow_schema()
    return Footer(content, offset, for_pyarrow, schema, metadata.num_rows)
