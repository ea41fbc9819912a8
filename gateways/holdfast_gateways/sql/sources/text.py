"""Decodes text files."""

from __future__ import annotations

import codecs
import gzip
import io
import re
import zlib
from collections.abc import Iterator, Mapping
from functools import partial
from typing import IO, cast

import numpy as np
import pyarrow as pa

from holdfast.errors import InvalidArgument
from holdfast_gateways.sql.sources.open_file import OpenFile

NULLS = (
    *("NA", "na", "N/A", "n/a", "N.A.", "n.a.", "#N/A", "#NA", "<NA>", "NaT", "\\N"),
    *("NULL", "Null", "null", "(null)", "None", "none", "nil"),
)
"""What stands for null in a column whose other values have a type."""
_MARKS = (
    (codecs.BOM_UTF32_LE, "utf-32"),
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
    (codecs.BOM_UTF8, "utf-8"),
)
_UNDECODED = re.compile("[\x00\udc80-\udcff]")
_GZIP = b"\x1f\x8b"
_ZSTD = (b"\x28\xb5\x2f\xfd", b"\x50\x2a\x4d\x18")
"""The magic numbers of a zstd frame, and of the skippable frame that pzstd writes first."""
_BLOCK_BYTES, _BLOCK_BYTES_MAX = 2 << 20, 16 << 20
_LINE = re.compile(rb"[^\r\n]*(\r\n?|\n)")


class IrregularError(Exception):
    """Only the parser in Python can say what a file means, or what is wrong with it."""


def malformed(file: OpenFile, line: int, problem: str) -> InvalidArgument:
    """Returns the error for one line of a file."""
    return InvalidArgument(f"{file.url}, line {line}: {problem}")


def lines_of(file: OpenFile, options: Mapping[str, str], length_max: int = -1) -> Iterator[str]:
    """Yields the lines with their endings, and those longer than `length_max` in pieces.

    An 8-bit encoding is never guessed.
    """
    number, is_start = 1, True
    try:
        encoding = _encoding(_decompressed(file, 4096).read(4), options)
        text = io.TextIOWrapper(_decompressed(file), encoding, "surrogateescape", newline="")
        for line in iter(partial(text.readline, length_max), ""):
            if not line.isascii() or "\0" in line:
                if _UNDECODED.search(line):
                    raise malformed(
                        file,
                        number,
                        f"the text is not {encoding.upper()}: add the file's encoding to the URL, "
                        "such as ?encoding=windows-1252",
                    )
                if is_start:  # Concatenated files can have a byte order mark on any line.
                    line = line.removeprefix("\ufeff")  # noqa: PLW2901
            if line not in ("", "\x1a"):  # 0x1A is the end-of-file mark of DOS.
                yield line
            is_start = line.endswith(("\n", "\r"))
            number += is_start
    except (UnicodeError, OSError, EOFError, zlib.error) as error:
        raise malformed(file, number, f"cannot decode the file: {error}") from None
    except LookupError:
        raise InvalidArgument(f"{options['encoding']!r} is not a text encoding") from None


def blocks_of(
    file: OpenFile, options: Mapping[str, str], skipped: int = 0, has_quoting: bool = False
) -> Iterator[bytes]:
    """Yields the text after `skipped` lines as UTF-8, in blocks that end with a row's line feed.

    Raises IrregularError for a very long row, and for whatever `lines_of` would drop or refuse.
    """
    rest = b""
    for number, piece in enumerate(_utf8_pieces(file, options)):
        start = 0 if number else _start_of_rows(piece, skipped)
        data = rest + piece[start:]
        end = data.rfind(b"\n") + 1
        if has_quoting and b'"' in data:
            count = np.count_nonzero(np.frombuffer(data, np.uint8, end) == ord('"'))
            while count % 2:
                later, end = end, data.rfind(b"\n", 0, data.rfind(b'"', 0, end)) + 1
                count -= data.count(b'"', end, later)
        if len(rest := data[end:]) > _BLOCK_BYTES_MAX:
            raise IrregularError
        if end:
            yield _checked(data[:end])
    if rest:
        yield _checked(rest + b"\n")


def _utf8_pieces(file: OpenFile, options: Mapping[str, str]) -> Iterator[bytes]:
    try:
        encoding = _encoding(_decompressed(file, 4096).read(4), options)
        stream = _decompressed(file)
        if encoding == "utf-8":
            yield from iter(partial(stream.read, _BLOCK_BYTES), b"")
        else:
            text = io.TextIOWrapper(stream, encoding, newline="")
            yield from map(str.encode, iter(partial(text.read, _BLOCK_BYTES), ""))
    except (UnicodeError, OSError, EOFError, zlib.error, LookupError):
        raise IrregularError from None


def _start_of_rows(piece: bytes, skipped: int) -> int:
    start = len(codecs.BOM_UTF8) * piece.startswith(codecs.BOM_UTF8)
    for _ in range(skipped):
        if not (line := _LINE.match(piece, start)) or line.end() >= _BLOCK_BYTES:
            raise IrregularError
        start = line.end()
    return start


def _checked(block: bytes) -> bytes:
    try:
        has_mark = not block.isascii() and "\ufeff" in block.decode()
    except UnicodeError:
        raise IrregularError from None
    if has_mark or b"\0" in block or block.endswith(b"\x1a\n"):
        raise IrregularError
    return block


def _decompressed(file: OpenFile, buffer_bytes: int = 1 << 20) -> IO[bytes]:
    stream = file.stream(buffer_bytes)
    start = stream.peek(4)
    if start.startswith(_GZIP):
        return cast("IO[bytes]", gzip.GzipFile(fileobj=stream))
    if start.startswith(_ZSTD):
        return io.BufferedReader(pa.CompressedInputStream(stream, "zstd"))
    return stream


def _encoding(start: bytes, options: Mapping[str, str]) -> str:
    for mark, encoding in _MARKS:
        if start.startswith(mark):
            return encoding
    zeros = tuple(byte == 0 for byte in start)
    unmarked: dict[object, str] = {(False, True) * 2: "utf-16-le", (True, False) * 2: "utf-16-be"}
    return options.get("encoding") or unmarked.get(zeros, "utf-8")
