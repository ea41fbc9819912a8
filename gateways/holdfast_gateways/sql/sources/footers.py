"""Reads the footers of Parquet files, and removes the parts that would mislead DataFusion."""

from __future__ import annotations

from collections.abc import Sequence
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
_TEXTS = (pa.string(), pa.large_string(), pa.string_view())


@dataclass(frozen=True, slots=True)
class Footer:
    """The metadata of a Parquet file."""

    content: bytes
    """The encoded footer, with the known mistakes of some writers repaired."""
    offset: int
    for_pyarrow: bytes
    """The footer for pyarrow, which unlike DataFusion refuses map keys that are not required."""
    schema: pa.Schema

    def metadata(self) -> pq.FileMetaData:
        return pq.read_metadata(pa.BufferReader(_MAGIC + _with_end(self.for_pyarrow)))


def _with_end(content: bytes) -> bytes:
    return content + len(content).to_bytes(4, "little") + _MAGIC


_footers: LruCache[object, Footer] = LruCache(_CACHE_BYTES_MAX)
_sound_ends: LruCache[object, bytes] = LruCache(_CACHE_BYTES_MAX)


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
    schema = pq.read_schema(pa.BufferReader(_MAGIC + _with_end(for_pyarrow)))
    return Footer(content, offset, for_pyarrow, schema)


class SoundFile:
    """A view of a Parquet file whose footer keeps only the reliable statistics of `columns`."""

    def __init__(self, file: OpenFile, footer: Footer, columns: Sequence[str]) -> None:
        if (end := _sound_ends.get(key := (file.version, *columns))) is None:
            end = _with_end(holdfast_native.sound_parquet_footer(footer.content, columns))
            _sound_ends.put(key, end, len(end))
        self._file, self._end = file, end
        self._data_bytes = footer.offset
        self.size = self._data_bytes + len(self._end)

    def pieces(self, start: int, end: int) -> list[memoryview]:
        """Returns the bytes from `start` to `end`, with the new footer in place of the file's."""
        own = slice(max(0, start - self._data_bytes), max(0, end - self._data_bytes))
        return [*self._file.pieces(start, min(end, self._data_bytes)), memoryview(self._end)[own]]


def comparable_columns(wanted: pa.Schema, footers: Sequence[Footer]) -> list[str]:
    """Returns the columns whose statistics can be trusted across all the files.

    Such a column has the wanted type in every file. Otherwise, DataFusion would leave the differing
    files out of its combined minimum and maximum. Floats never qualify, because of NaN.
    """
    types = {it.name: it.type for it in wanted if not pa.types.is_floating(it.type)}
    previous = None
    for footer in footers:
        if previous is None or not footer.schema.equals(previous):
            for field in (previous := footer.schema):
                kind = types.get(field.name)
                if kind != field.type and not (kind in _TEXTS and field.type in _TEXTS):
                    types.pop(field.name, None)
    return list(types)
