"""Splits regular CSV into cells with Arrow's reader.

That reader lets a stray quote swallow the next rows, so it gets a file only if every quote opens a
cell, closes one or is doubled.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

import numpy as np
import pyarrow as pa
from pyarrow import csv

from holdfast_gateways.sql.sources.open_file import OpenFile
from holdfast_gateways.sql.sources.text import IrregularError, blocks_of

_QUOTE, _CR, _LF = b'"\r\n'


class Layout(NamedTuple):
    """How the rows of a regular file are written."""

    delimiter: str
    has_quoting: bool
    width: int
    skipped: int
    """The number of lines before the first row of values."""

    def blocks(self, file: OpenFile, options: Mapping[str, str]) -> Iterator[bytes]:
        return blocks_of(file, options, self.skipped, self.has_quoting)

    def cells(self, block: bytes, columns: Sequence[int]) -> list[pa.Array]:
        """Returns some columns as text. Raises IrregularError if a row has another width."""
        names = [*map(str, range(self.width))]
        try:
            table = csv.read_csv(
                pa.BufferReader(block),
                csv.ReadOptions(use_threads=False, block_size=len(block) + 1, column_names=names),
                csv.ParseOptions(
                    delimiter=self.delimiter,
                    quote_char=self.has_quoting and '"',
                    ignore_empty_lines=self.width > 1,
                ),
                csv.ConvertOptions(
                    check_utf8=False,
                    column_types=dict.fromkeys(names, pa.string()),
                    include_columns=[*map(str, columns)],
                ),
            )
        except pa.ArrowInvalid:
            raise IrregularError from None
        return [it.chunk(0) if it.num_chunks == 1 else it.combine_chunks() for it in table.columns]

    def doubtful_rows(self, block: bytes, row_count: int) -> list[bytes]:
        """Returns the rows of several lines in which each line could be a row, after one row that
        only quoting explains. Raises IrregularError if a quote is misplaced."""
        if not self.has_quoting or _QUOTE not in block:
            return []
        data = np.frombuffer(block, np.uint8)
        quotes = np.flatnonzero(data == _QUOTE)
        borders = bytes([_QUOTE, _CR, _LF, ord(self.delimiter)])
        # The index -1 gives the block's last byte, which is a line feed.
        outside = (data.take(quotes[::2] - 1), data.take(quotes[1::2] + 1))
        if len(quotes) % 2 or any(it.tobytes().translate(None, borders) for it in outside):
            raise IrregularError
        is_end = data == _LF
        if _CR in block:
            returns = np.flatnonzero(data == _CR)
            is_end[returns[data[returns + 1] != _LF]] = True
        if np.count_nonzero(is_end) == row_count:
            return []
        ends = np.flatnonzero(is_end) + 1
        last_lines = np.flatnonzero(np.searchsorted(quotes, ends) & 1 == 0)
        delimiters = np.searchsorted(np.flatnonzero(data == ord(self.delimiter)), ends)
        is_other_width = np.diff(delimiters, prepend=0) != self.width - 1
        first_lines = np.append(0, last_lines[:-1] + 1)
        needs_quoting = np.logical_or.reduceat(is_other_width, first_lines)
        doubtful = np.flatnonzero(~needs_quoting & (last_lines > first_lines))
        offsets = np.append(0, ends[last_lines])
        proof = np.flatnonzero(needs_quoting & (np.diff(offsets) > len(b"\r\n")))[:1]
        return [block[offsets[at] : offsets[at + 1]] for at in (*proof, *doubtful)]
