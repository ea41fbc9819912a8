"""Prints tables for terminals, tab-separated lines for pipes, and JSON for programs.

Strings are never markup, and their control characters are escaped. Only `styled` adds color.
"""

from __future__ import annotations

import contextlib
import json
import os
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import asdict
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

from rich.console import Console, ConsoleOptions
from rich.text import Text

from holdfast_kvstore.text import printable, printable_lines

if TYPE_CHECKING:  # Most commands show no progress.
    from rich.progress import Progress

_GAP = "  "
_INDENT = "    "
out = Console(highlight=False, markup=False, emoji=False, soft_wrap=True)
err = Console(stderr=True, highlight=False, markup=False, emoji=False, soft_wrap=True)
_UNITS = ("B", "KiB", "MiB", "GiB", "TiB", "PiB")


class FittingTable:
    """A table that never truncates: a row that is too wide continues on further lines.

    A narrow terminal shows the leading columns that fit, and below each row the other cells with
    the names of their columns.
    """

    def __init__(self, columns: Sequence[str], rows: Sequence[Sequence[Text]]) -> None:
        self._columns = columns
        self._rows = rows
        self._widths = [
            max([len(name), *(row[place].cell_len for row in rows)])
            for place, name in enumerate(columns)
        ]

    @property
    def width(self) -> int:
        """The terminal width at which every row takes one line."""
        return self._width_of(len(self._widths))

    def _width_of(self, columns: int) -> int:
        return sum(self._widths[:columns]) + len(_GAP) * (columns - 1)

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> Iterator[Text]:
        yield Text("\n").join(self._lines(options.max_width))

    def _lines(self, width: int) -> Iterator[Text]:
        leading = 1
        while leading < len(self._widths) and self._width_of(leading + 1) <= width:
            leading += 1
        yield self._line([Text(name, style="bold") for name in self._columns[:leading]])
        for row in self._rows:
            yield self._line(row[:leading])
            yield from self._others(row, leading, width)

    def _line(self, cells: Sequence[Text]) -> Text:
        padded = []
        for cell, width in zip(cells, self._widths, strict=False):
            shown = cell.copy()
            shown.pad_right(width - cell.cell_len)
            padded.append(shown)
        line = Text(_GAP).join(padded)
        line.rstrip()
        return line

    def _others(self, row: Sequence[Text], leading: int, width: int) -> Iterator[Text]:
        """Yields lines of "name: value" for the cells that did not fit the table. A cell that is
        wider than the terminal gets no line break, so that the user can copy it in one piece."""
        line = Text(_INDENT)
        for name, cell in zip(self._columns[leading:], row[leading:], strict=True):
            if not cell.plain:
                continue
            part = Text.assemble((f"{name}: ", "dim"), cell)
            if line.plain != _INDENT:
                if line.cell_len + len(", ") + part.cell_len <= width:
                    line.append(", ")
                else:
                    yield line
                    line = Text(_INDENT)
            line.append_text(part)
        if line.plain != _INDENT:
            yield line


def styled(text: str, style: str = "", rest: str = "") -> Text:
    """Returns `text` in a style such as "bold red", followed by `rest` without a style."""
    return Text.assemble((printable(text), style), printable(rest))


def _text(value: object) -> Text:
    return value if isinstance(value, Text) else styled(str(value))


def table(columns: Sequence[str], rows: Iterable[Sequence[object]]) -> None:
    """Prints a table on a terminal, and otherwise one tab-separated line for each row."""
    if out.is_terminal:
        out.print(rich_table(columns, rows))
        return
    for row in (columns, *rows):
        print("\t".join(_text(cell).plain for cell in row))


def print_listing(
    columns: Sequence[str],
    rows: Iterable[Sequence[object]],
    values: Iterable[object],
    as_json: bool,
) -> None:
    """Prints `rows` as a table, or with `as_json` prints `values` as a JSON array instead."""
    if as_json:
        print_json(list(values))
    else:
        table(columns, rows)


def rich_table(columns: Sequence[str], rows: Iterable[Sequence[object]]) -> FittingTable:
    """Returns a table that fits a terminal of any width."""
    return FittingTable(columns, [[_text(cell) for cell in row] for row in rows])


def say(line: str | Text) -> None:
    """Prints one line on standard output."""
    out.print(_text(line))


def inform(text: str | Text) -> None:
    """Prints on standard error, so that standard output holds only the command's result."""
    err.print(text if isinstance(text, Text) else printable_lines(text))


def print_error(message: str) -> None:
    """Prints the error that ends a command."""
    err.print(Text.assemble(("error:", "bold red"), " ", printable_lines(message)))


def progress_bars() -> Progress:
    """Returns progress bars that show only on a terminal, and vanish when they are done."""
    from rich.progress import Progress

    return Progress(console=err, disable=not err.is_terminal, transient=True)


def print_json(value: object) -> None:
    """Prints one JSON document."""
    print(json.dumps(value, indent=2, sort_keys=True))


def fields_of(value: object, names: str) -> dict[str, Any]:
    """Returns the attributes with these space-separated names, as JSON values."""
    return {name: getattr(value, name) for name in names.split()}


def human_bytes(nbytes: float) -> str:
    """Formats a size with a binary unit."""
    for unit in _UNITS:
        if nbytes < 1024 or unit == _UNITS[-1]:
            return f"{nbytes:.0f} {unit}" if unit == "B" else f"{nbytes:.1f} {unit}"
        nbytes /= 1024
    raise AssertionError("the last unit takes every size")


def human_time(unix_ms: int) -> str:
    """Formats a date and time in UTC."""
    return datetime.fromtimestamp(unix_ms / 1000, UTC).strftime("%Y-%m-%d %H:%M:%S")


def percent(part: float, whole: float) -> str:
    """Formats `part` as a percentage of `whole`; a dash if `whole` is zero."""
    return f"{100 * part / whole:.1f} %" if whole else "-"


def counted(count: int, noun: str) -> str:
    """Formats a count with its noun: "1 space", "2 spaces"."""
    return f"{count} {noun}{'' if count == 1 else 's'}"


@contextlib.contextmanager
def until_pipe_closes() -> Iterator[None]:
    """Ends the block quietly when the reader of standard output exits, as `head` does."""
    try:
        yield
        sys.stdout.flush()
    except BrokenPipeError:
        # Redirect standard output, because Python flushes it again at exit, which would fail too.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def print_row(cells: Sequence[object], widths: Sequence[int]) -> None:
    """Prints one row of a table: aligned on a terminal, and otherwise tab-separated.

    `widths` are those of all cells but the last. A negative one aligns to the left.
    """
    texts = [printable(str(cell)) for cell in cells]
    if not out.is_terminal:
        print("\t".join(texts))
        return
    padded = [text.rjust(width).ljust(-width) for text, width in zip(texts, widths, strict=False)]
    print("  ".join([*padded, texts[-1]]))


def print_json_array(values: Iterable[object]) -> None:
    """Prints one JSON array, with one element on each line."""
    separator = ""
    print("[", end="")
    for value in values:
        print(f"{separator}\n  {json.dumps(value, sort_keys=True)}", end="")
        separator = ","
    print("\n]" if separator else "]")


def print_log(
    columns: Sequence[str],
    widths: Sequence[int],
    entries: Iterable[Any],
    cells_of: Callable[[Any], Sequence[object]],
    *,
    as_json: bool,
    follow: bool,
) -> None:
    """Prints dataclasses as they arrive: as rows, a JSON array, or with `follow` JSON lines."""
    if as_json and not follow:
        print_json_array(map(asdict, entries))
        return
    if not as_json:
        print_row(columns, widths)
    for entry in entries:
        if as_json:
            print(json.dumps(asdict(entry), sort_keys=True))
        else:
            print_row(cells_of(entry), widths)
        if follow:
            sys.stdout.flush()
