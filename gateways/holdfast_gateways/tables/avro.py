"""Reads the Avro of manifests, which tenants write and may therefore have crafted."""

from __future__ import annotations

import json
import time
import zlib
from contextlib import suppress
from typing import Any

import pyarrow as pa
from pyiceberg.avro.decoder import BinaryDecoder

from holdfast.errors import FailedPrecondition

FILE_BYTES_MAX = 64 << 20
"""The largest size of a manifest, and of each of its blocks after decompression."""
_SCHEMA_BYTES_MAX = 1 << 20
_LOCATIONS_BYTES_MAX = 256 << 20
_LOCATION_OVERHEAD_BYTES = 100
_TIME_S_MAX = 60.0
_LOCATION_FIELDS = ("manifest_path", "file_path")
_WIDTHS = {"null": 0, "boolean": 1, "float": 4, "double": 8}
_CODECS = {b"bzip2": "bz2", b"zstandard": "zstd"}
_DAMAGE = (EOFError, ValueError, LookupError, TypeError, RecursionError, OSError, zlib.error)


class CheckedDecoder(BinaryDecoder):
    """Replaces pyiceberg's compiled decoder, which reads past the end of its buffer."""

    def __init__(self, content: bytes) -> None:
        self._content, self._position = content, 0

    def tell(self) -> int:
        return self._position

    def skip(self, n: int) -> None:
        # pyiceberg would take an EOFError for the end of the file, and leave out the rest.
        if not 0 <= n <= len(self._content) - self._position:
            raise ValueError("a manifest of the table is truncated or damaged")
        self._position += n

    def read(self, n: int) -> bytes:
        self.skip(n)
        return self._content[self._position - n : self._position]

    def read_int(self) -> int:
        content, position = self._content, self._position
        if position == len(content):
            raise EOFError("a manifest of the table ends early")
        number = shift = 0
        for byte in content[position : position + 10]:
            number |= (byte & 0x7F) << shift
            shift += 7
            if byte < 0x80:
                self._position = position + shift // 7
                return (number >> 1) ^ -(number & 1)
        raise ValueError("a manifest of the table is truncated or damaged")


class LocationReader:
    """Finds the file locations in manifests and manifest lists, within limits on time and memory.

    The limits apply to all files together. pyiceberg's reader has none, so it is safe only in a
    process that can be killed.
    """

    def __init__(self) -> None:
        self._due_s = time.monotonic() + _TIME_S_MAX
        self._bytes_left = _LOCATIONS_BYTES_MAX
        self._named: dict[str, Any] = {}
        self._found: set[str] = set()
        self._seen: set[str] = set()

    def locations(self, content: bytes) -> set[str]:
        """Returns a file's locations, up to any damage. Raises FailedPrecondition at a limit."""
        self._named, self._found = {}, set()
        self._check_time()
        with suppress(*_DAMAGE):
            self._read_file(_limited(content))
        return self._found

    def _keep(self, location: str) -> None:
        self._found.add(location)
        if location in self._seen:  # Each snapshot lists most manifests of the one before.
            return
        self._seen.add(location)
        self._bytes_left -= len(location) + _LOCATION_OVERHEAD_BYTES
        if self._bytes_left < 0:
            raise FailedPrecondition("its manifests name too many files")

    def _read_file(self, content: bytes) -> None:
        decoder, header = CheckedDecoder(content), {b"avro.schema": b"", b"avro.codec": b"null"}
        decoder.skip(4)
        while count := self._block_count(decoder):
            for _ in range(count):
                self._check_time()
                if (name := decoder.read_bytes()) in header:
                    header[name] = decoder.read_bytes()
                else:
                    decoder.skip_bytes()
        schema = json.loads(header[b"avro.schema"][:_SCHEMA_BYTES_MAX], object_hook=self._note)
        while True:  # The end of the file raises EOFError.
            self._check_time()
            decoder.skip(16)
            count = decoder.read_int()
            block = CheckedDecoder(_decompressed(header[b"avro.codec"], decoder.read_bytes()))
            for _ in range(count):
                self._read_value(block, schema)

    def _note(self, kind: dict[str, Any]) -> dict[str, Any]:
        if kind.get("type") == "fixed":  # Java refers to an already defined fixed type by name.
            self._named[kind["name"]] = kind
        return kind

    def _read_value(self, decoder: BinaryDecoder, kind: Any, field: str = "") -> None:
        self._check_time()
        match kind:
            case "string" if field in _LOCATION_FIELDS:
                self._keep(decoder.read_utf8())
            case "int" | "long":
                decoder.read_int()
            case "string" | "bytes":
                decoder.skip_bytes()
            case str() if kind in _WIDTHS:
                decoder.skip(_WIDTHS[kind])
            case list():
                self._read_value(decoder, kind[decoder.read_int()], field)
            case {"type": "record"}:
                for each in kind["fields"]:
                    # Ignore the names of a partition's fields. They come from the user's columns,
                    # and could equal one of `_LOCATION_FIELDS`.
                    name = "" if field == "partition" else each["name"]
                    self._read_value(decoder, each["type"], name)
            case {"type": "array"}:
                while count := self._block_count(decoder):
                    for _ in range(count):
                        self._read_value(decoder, kind["items"])
            case {"type": "fixed"}:
                decoder.skip(kind["size"])
            case _:
                inner = kind["type"] if isinstance(kind, dict) else self._named[kind]
                self._read_value(decoder, inner, field)

    def _block_count(self, decoder: BinaryDecoder) -> int:
        if (count := decoder.read_int()) < 0:
            decoder.read_int()  # The block's size.
        return abs(count)

    def _check_time(self) -> None:
        if time.monotonic() > self._due_s:
            raise FailedPrecondition(f"reading its manifests takes longer than {_TIME_S_MAX:g} s")


def _decompressed(codec: bytes, block: bytes) -> bytes:
    if codec == b"deflate":
        block = zlib.decompressobj(wbits=-15).decompress(block, FILE_BYTES_MAX + 1)
    elif codec in _CODECS:
        with pa.CompressedInputStream(pa.BufferReader(block), _CODECS[codec]) as stream:
            block = stream.read(FILE_BYTES_MAX + 1)
    elif codec == b"snappy":  # A block begins with its size as a varint, and ends with a CRC.
        size_bytes = next((at for at, each in enumerate(block[:5], 1) if each < 0x80), 5)
        size = sum((each & 0x7F) << 7 * at for at, each in enumerate(block[:size_bytes]))
        _check_size(size)
        block = pa.decompress(block[:-4], size, "snappy", asbytes=True)
    elif codec != b"null":
        raise FailedPrecondition(f"a manifest has the unsupported codec {codec[:20]!r}")
    return _limited(block)


def _limited(content: bytes) -> bytes:
    _check_size(len(content))
    return content


def _check_size(nbytes: int) -> None:
    if nbytes > FILE_BYTES_MAX:
        raise FailedPrecondition(f"a manifest is larger than {FILE_BYTES_MAX >> 20} MiB")
