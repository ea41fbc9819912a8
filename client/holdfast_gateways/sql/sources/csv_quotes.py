"""Tells quotes that enclose CSV cells from quotes that are text, and reads backslash escapes."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence

from holdfast.errors import InvalidArgument
from holdfast_gateways.sql.sources.open_file import OpenFile
from holdfast_gateways.sql.sources.text import malformed

_NUMERIC = re.compile(r"-?\d[\d.:/ -]*")
_TOKEN = re.compile(r'\\(.?)|"', re.DOTALL)
_CONTROLS = {"t": "\\\t", "n": "\\\n", "r": "\\\r", "N": ""}
_CONTROLS |= {"b": "\b", "f": "\f", "v": "\v", "0": "\0"}
"""What the escapes in the dumps of PostgreSQL and MySQL stand for."""


class QuoteCheck:
    """Refuses a file that reads as well without quoting, but then has other rows or values."""

    def __init__(self, file: OpenFile, delimiter: str) -> None:
        self._file, self._delimiter = file, delimiter
        self.has_quotes = False
        self._is_quoted = False
        """Whether a row has shown that the file's writer quotes cells."""
        self._merged_line = self._enclosed_line = self._bare_line = 0

    def add(self, line: int, lines: Sequence[str], row: Sequence[str]) -> None:
        """Takes note of a row that has quotes, and was parsed from `lines`."""
        self.has_quotes = True
        if self._is_quoted and len(lines) == 1:
            return
        split = [each.rstrip("\r\n").split(self._delimiter) for each in lines]
        if any(len(cells) != len(row) for cells in split) or self._is_prose(split):
            self._is_quoted = True
        elif len(lines) > 1:
            if any(all(map(_NUMERIC.fullmatch, column)) for column in zip(*split, strict=True)):
                raise self._error(line, "a quote joins lines that look like rows")
            self._merged_line = self._merged_line or line
        else:
            for written, cell in zip(split[0], row, strict=True):
                if written.lstrip().startswith('"'):
                    self._enclosed_line = self._enclosed_line or line
                    self._is_quoted |= line == 1 or '"' in cell
                elif '"' in written:
                    self._bare_line = line

    def _is_prose(self, split: Sequence[Sequence[str]]) -> bool:
        """Returns whether a cell's further lines have the delimiter only as punctuation."""
        first, *others = ([it.startswith(" ") for it in cells[1:]] for cells in split)
        return self._delimiter != "\t" and bool(others) and not any(first) and all(map(all, others))

    def finish(self) -> None:
        """Raises InvalidArgument if two readings remain at the end of the file."""
        if self._merged_line and (self._bare_line or not self._is_quoted):
            raise self._error(self._merged_line, "a quote joins lines that look like rows")
        if self._delimiter == "\t" and self._enclosed_line and self._bare_line:
            raise self._error(
                self._enclosed_line,
                f"a cell is in quotes, but line {self._bare_line} has quotes as ordinary text",
            )

    def _error(self, line: int, problem: str) -> InvalidArgument:
        advice = 'add ?quote=none to the URL if quotes are text, or ?quote=" if they enclose cells'
        return malformed(self._file, line, f"{problem}: {advice}")


def unescaped(file: OpenFile, lines: Iterator[str], options: Mapping[str, str]) -> Iterator[str]:
    """Rewrites lines for Python's parser, which would drop the backslash of `C:\\data`.

    Outside quotes, Spark writes a backslash as it is, and Python's `csv` doubles it.
    """
    has_quoting, where = options.get("quote") != "none", options["escape"]
    is_inside, number = False, int(options.get("skip", 0))

    def rewritten(token: re.Match[str]) -> str:
        nonlocal is_inside
        if (escaped := token[1]) is None:
            is_inside = has_quoting and not is_inside
            return token[0]
        if not has_quoting:
            return _CONTROLS.get(escaped, token[0])
        if escaped == '"' or (is_inside and escaped == "\\"):
            return token[0]
        is_special = escaped and escaped in "\\,;|\t\r\n"
        if is_special and where == "all":
            return token[0]
        if is_special and not is_inside and where != "quoted":
            raise malformed(
                file,
                number,
                "a backslash outside quotes could be text or an escape: use ?escape=quoted for "
                "Spark's files, or ?escape=all for those of Python and pandas",
            )
        return token[0].replace("\\", "\\\\")

    for line in lines:
        number += 1
        yield _TOKEN.sub(rewritten, line)
