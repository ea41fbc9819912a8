"""Prints output of any length in bounded memory."""

from __future__ import annotations

import contextlib
import json
import os
import sys
from collections.abc import Iterable, Iterator, Sequence

from holdfast_cli.output.console import out
from holdfast_kvstore.text import printable


@contextlib.contextmanager
def until_pipe_closes() -> Iterator[None]:
    """Ends the block quietly when the reader of standard output exits, as `head` does."""
    try:
        yield
        sys.stdout.flush()
    except BrokenPipeError:
        # Python flushes standard output once more when it exits.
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
