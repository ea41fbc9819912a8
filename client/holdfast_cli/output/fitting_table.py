"""A table that never truncates: a row that is too wide continues on further lines."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from rich.console import Console, ConsoleOptions
from rich.text import Text

_GAP = "  "
_INDENT = "    "


class FittingTable:
    """A narrow terminal shows the leading columns that fit, and below each row the other cells
    with the names of their columns."""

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
        """Named cells, as many a line as fit; one that fits on none is left to the terminal's own
        wrapping, so that it can be copied as it is."""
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
