"""Runs SQL statements with the session's key."""

from __future__ import annotations

import time

from holdfast import SqlStats
from holdfast.gateways.console.api.call import Call
from holdfast_kvstore.sql_values import rows_of, spreadsheet_lines, text_of

_ROWS_MAX = 200
_BYTES_MAX = 4 << 20
_CELL_MAX = 1000
_DEADLINE_S = 50.0
"""The page gives up after a minute."""


def run(call: Call) -> object:
    """Returns the first rows of the result as text, because JavaScript rounds large integers.

    A complete result also comes as a file, so that a download never runs a statement again.
    """
    stats, started_s = SqlStats(), time.monotonic()
    result = call.cluster.sql(
        call.arguments.text("statement"),
        volume=call.arguments.text("volume"),
        deadline=_DEADLINE_S,
        max_bytes=_BYTES_MAX,
        stats=stats,
    )
    return {
        "columns": [{"name": field.name, "type": str(field.type)} for field in result.schema],
        "rows": [list(map(_cell, row)) for row in rows_of(result.slice(0, _ROWS_MAX))],
        "spreadsheet": None if stats.is_truncated else "".join(spreadsheet_lines(result)),
        "row_count": result.num_rows,
        "is_truncated": stats.is_truncated,
        "scanned_bytes": stats.scanned_bytes,
        "returned_bytes": stats.returned_bytes,
        "seconds": time.monotonic() - started_s,
    }


def _cell(value: object) -> str | None:
    text = text_of(value, "")
    return None if value is None else text if len(text) <= _CELL_MAX else f"{text[:_CELL_MAX]}…"
