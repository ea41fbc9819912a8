"""Runs SQL statements with the session's key."""

from __future__ import annotations

import time
import warnings
from typing import Any

from holdfast import IncompleteResultWarning, SqlStats
from holdfast.errors import InvalidArgument
from holdfast_gateways.console.api.call import Call
from holdfast_kvstore.sql.sql_values import rows_of, spreadsheet_lines, text_of

_ROWS_MAX = 200
_BYTES_MAX = 4 << 20
_VALUES_MAX = 1 << 20
"""The most values to convert to text. `_BYTES_MAX` does not limit their number well, because nulls
and booleans take almost no space."""
_NAME_CHARACTERS_PER_VALUE = 16
_CELL_MAX = 1000
_DEADLINE_S = 50.0
"""The time limit of a statement. It is below the browser page's timeout of one minute."""
# The page shows these warnings. They do not belong in the console's log.
warnings.filterwarnings("ignore", category=IncompleteResultWarning, module=__name__)


def run(call: Call) -> object:
    """Runs a statement. Returns its first rows as text, because JavaScript rounds large integers.

    If the result is complete, the reply also contains it as a spreadsheet file. The browser can
    then save the result without running the statement again.
    """
    stats, started_s = SqlStats(), time.monotonic()
    result = call.cluster.sql(
        call.arguments.text("statement"),
        volume=call.arguments.text("volume"),
        deadline=_DEADLINE_S,
        max_bytes=_BYTES_MAX,
        stats=stats,
    )
    shown = result.slice(0, _ROWS_MAX)
    if _values_in(shown) > _VALUES_MAX:
        raise InvalidArgument(f"the first rows have more than {_VALUES_MAX} values: select fewer")
    has_file = not stats.is_truncated and _values_in(result) <= _VALUES_MAX
    return {
        "columns": [{"name": field.name, "type": str(field.type)} for field in result.schema],
        "rows": [list(map(_cell, row)) for row in rows_of(shown)],
        "spreadsheet": "".join(spreadsheet_lines(result)) if has_file else None,
        "warnings": stats.warnings,
        "row_count": result.num_rows,
        "is_truncated": stats.is_truncated,
        "scanned_bytes": stats.scanned_bytes,
        "returned_bytes": stats.returned_bytes,
        "seconds": time.monotonic() - started_s,
    }


def _values_in(table: Any) -> int:
    """Counts a table's values, including nested ones and the field names that structs repeat."""
    import pyarrow as pa

    count, arrays = 0, [chunk for column in table.columns for chunk in column.chunks]
    while arrays and count <= _VALUES_MAX:
        count += len(array := arrays.pop())
        if pa.types.is_struct(array.type):
            count += len(array) * sum(
                len(it.name) // _NAME_CHARACTERS_PER_VALUE for it in array.type
            )
            arrays += [array.field(at) for at in range(array.type.num_fields)]
        elif pa.types.is_map(array.type):
            arrays.append(array.cast(pa.list_(array.type.field(0))).flatten())
        elif hasattr(array, "flatten"):
            arrays.append(array.flatten())
    return count


def _cell(value: object) -> str | None:
    text = text_of(value, "")
    return None if value is None else text if len(text) <= _CELL_MAX else f"{text[:_CELL_MAX]}…"
