"""Gives DataFusion the footers of Parquet files without the statistics that would mislead it."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Hashable, Sequence
from dataclasses import dataclass
from threading import Lock

import pyarrow as pa
import pyarrow.parquet as pq

import holdfast_native
from holdfast.errors import InvalidArgument
from holdfast.gateways.sql.sources.open_file import OpenFile

_MAGIC = b"PAR1"
_END_BYTES = 8
"""The length of the footer, and the magic number."""
_FIRST_READ_BYTES = 64 << 10
_CACHE_BYTES_MAX = 16 << 20
_TEXTS = (pa.string(), pa.large_string(), pa.string_view())


@dataclass(frozen=True, slots=True)
class Footer:
    """The metadata of a Parquet file."""

    content: bytes
    schema: pa.Schema

    def metadata(self) -> pq.FileMetaData:
        """Parses it."""
        return pq.read_metadata(pa.BufferReader(_MAGIC + _with_end(self.content)))


def _with_end(content: bytes) -> bytes:
    return content + len(content).to_bytes(4, "little") + _MAGIC


class _Cache:
    """The footers that were read last. A worker serves only one tenant."""

    def __init__(self) -> None:
        self._footers: OrderedDict[Hashable, Footer] = OrderedDict()
        self._held_bytes, self._lock = 0, Lock()

    def footer_of(self, file: OpenFile) -> Footer:
        """Returns a file's footer. Raises InvalidArgument if it is not a Parquet file."""
        if (footer := self._footers.get(file.version)) is not None:
            return footer
        footer = _read(file)
        with self._lock:
            if self._footers.setdefault(file.version, footer) is footer:
                self._held_bytes += len(footer.content)
            while self._held_bytes > _CACHE_BYTES_MAX:
                self._held_bytes -= len(self._footers.popitem(last=False)[1].content)
        return footer


footer_of = _Cache().footer_of


def _read(file: OpenFile) -> Footer:
    end = bytes(file.read(max(0, file.size - _FIRST_READ_BYTES), _FIRST_READ_BYTES))
    length = int.from_bytes(end[-_END_BYTES:-4], "little") + _END_BYTES
    try:
        if not end.endswith(_MAGIC) or length + len(_MAGIC) > file.size:
            raise ValueError("it is truncated, encrypted or in another format")
        end = end[-length:] if length <= len(end) else bytes(file.read(file.size - length, length))
        return Footer(end[:-_END_BYTES], pq.read_schema(pa.BufferReader(_MAGIC + end)))
    except (pa.ArrowException, OSError, ValueError) as error:
        raise InvalidArgument(f"{file.url} is not a valid Parquet file: {error}") from None


class SoundFile:
    """A Parquet file whose footer has statistics only for those of `columns` that are sound."""

    def __init__(self, file: OpenFile, footer: Footer, columns: Sequence[str]) -> None:
        content = holdfast_native.sound_parquet_footer(footer.content, columns)
        self._file, self._end = file, _with_end(content)
        self._data_bytes = file.size - len(footer.content) - _END_BYTES
        self.size = self._data_bytes + len(self._end)

    def read(self, offset: int, length: int) -> memoryview:
        """Returns a range."""
        data = self._file.read(offset, min(length, self._data_bytes - offset))
        if len(data) == length:
            return data
        start = max(0, offset - self._data_bytes)
        return memoryview(bytes(data) + self._end[start : start + length - len(data)])


def comparable_columns(wanted: pa.Schema, footers: Sequence[Footer]) -> list[str]:
    """Returns the columns that every file has in the wanted type, unless that can be NaN.

    DataFusion leaves the bounds of another type out of those of all files together.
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
