"""Cuts results into pages.

A cursor names a path instead of a count, so a page loses nothing if the agent has meanwhile changed
or deleted what the earlier pages showed.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from itertools import takewhile
from time import monotonic
from typing import Annotated, NamedTuple

from mcp.server.mcpserver.exceptions import ToolError
from pydantic import Field

PAGE_BYTES_MAX = 32_000
PAGE_LINES_MAX = 2_000
_PAGE_S = 20
"""A page ends after this long, because clients give up on a call after 30 to 60 s."""

Limit = Annotated[int, Field(ge=1, description="The most lines to return.")]
Cursor = Annotated[str, Field(description="To continue: the cursor that the last result named.")]


class Row(NamedTuple):
    """One line of a result. Rows are sorted by path and number."""

    path: str
    number: int
    text: str | None
    """None marks progress: the row is not shown, but a page can end at it."""


def start_of(cursor: str) -> tuple[str, int]:
    """Returns the path and number of the first row of a page."""
    number, colon, path = (cursor or "0:").partition(":")
    if not (colon and number.isdecimal() and len(number) < 20):
        raise ToolError("the cursor is not one that a result named: leave it out to start again")
    return path, int(number)


def page(rows: Iterable[Row], cursor: str, limit: int, empty: str) -> str:
    """Returns the rows from `cursor` on that fit, and how to continue. `empty` stands for none."""
    start, end_s = start_of(cursor), monotonic() + _PAGE_S
    shown: list[Row] = []
    room = PAGE_BYTES_MAX
    for row in rows:
        if row[:2] < start:
            continue
        room -= 0 if row.text is None else len(row.text.encode()) + 1
        is_full = row.text is not None and (room < 0 or len(shown) >= min(limit, PAGE_LINES_MAX))
        if (is_full and shown) or (monotonic() > end_s and row.path > start[0]):
            # A page ends between files if it can, because an edit renumbers a file's lines.
            whole = list(takewhile(lambda it: it.path != row.path, shown))  # noqa: B023
            following = shown[len(whole)] if 0 < len(whole) < len(shown) else row
            token = json.dumps(f"{following.number}:{following.path}", ensure_ascii=False)
            more = f"[Not finished: repeat the call with cursor={token}.]"
            return "\n".join([*(it.text or "" for it in whole or shown), more])
        if row.text is not None:
            shown.append(row)
    return "\n".join(it.text or "" for it in shown) if shown else empty


def clipped(text: str, bytes_max: int = PAGE_BYTES_MAX) -> str:
    """Returns the start of `text` that fits."""
    return text[:bytes_max].encode()[:bytes_max].decode(errors="ignore")
