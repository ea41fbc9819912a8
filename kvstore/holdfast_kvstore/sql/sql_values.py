"""Shows the values of an Arrow table to people and to programs."""

from __future__ import annotations

import csv
import io
import json
import math
import re
from collections.abc import Iterator
from datetime import timedelta
from decimal import Decimal
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    import pyarrow as pa

_FORMULA = re.compile(r"(^|[;\t\r\n])(?=[^\S\t\r\n]*\"*[-=+@\uff0d\uff1d\uff0b\uff20])")
"""Matches the start of a spreadsheet formula: at the start of a cell, or after a separator at which
a spreadsheet might split the cell."""


def rows_of(table: pa.Table) -> Iterator[tuple[Any, ...]]:
    """Yields rows of JSON values. Decimals, times, NaN and bytes become text."""
    for batch in table.to_batches(1024):
        yield from zip(*map(_values, batch.columns), strict=True)


def text_of(value: Any, null: str) -> str:
    """Returns a value from `rows_of` as the text of a cell."""
    if value is None:
        return null
    return value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)


def spreadsheet_lines(table: pa.Table) -> Iterator[str]:
    """Yields CSV for spreadsheets, with an apostrophe before text that they would run as a formula.

    It begins with a byte order mark, without which Excel does not read UTF-8.
    """
    import pyarrow as pa

    def line(cells: list[str]) -> str:
        buffer = io.StringIO()
        csv.writer(buffer, quoting=csv.QUOTE_ALL).writerow(cells)
        return buffer.getvalue()

    def cell(value: Any, is_decimal: bool = False) -> str:
        text = text_of(value, "")
        return text if is_decimal or isinstance(value, int | float) else _FORMULA.sub(r"\1'", text)

    decimals = [pa.types.is_decimal(kind) for kind in table.schema.types]
    yield "\ufeff" + line(list(map(cell, table.column_names)))
    for row in rows_of(table):
        yield line(list(map(cell, row, decimals)))


def _values(column: pa.Array) -> list[Any]:
    import pyarrow as pa

    types = pa.types
    # Convert times to text, as Python's types have no nanoseconds and no years beyond 9999.
    if types.is_timestamp(column.type) or types.is_date(column.type) or types.is_time(column.type):
        column = column.cast(pa.string())
    if "[ns" in str(column.type):
        return [_plain(_with_nanoseconds(value)) for value in column]
    return [_plain(value) for value in column.to_pylist(maps_as_pydicts="lossy")]


def _with_nanoseconds(value: pa.Scalar) -> Any:
    """Returns a value in which nanoseconds are text. pyarrow would need pandas for them."""
    import pyarrow as pa

    if not value.is_valid or "[ns" not in str(value.type):
        return value.as_py(maps_as_pydicts="lossy")
    if pa.types.is_struct(value.type):
        return {name: _with_nanoseconds(each) for name, each in value.items()}
    if pa.types.is_map(value.type):
        return dict(_with_nanoseconds(entry).values() for entry in value.values)
    if pa.types.is_nested(value.type):
        return [_with_nanoseconds(each) for each in value.values]
    if not pa.types.is_duration(value.type):
        return value.cast(pa.string()).as_py().replace(".000000000", "")
    seconds, nanoseconds = divmod(value.value, 10**9)
    fraction = f".{nanoseconds:09}".removesuffix("000") if nanoseconds else ""
    return f"{timedelta(seconds=seconds)}{fraction}"


def _plain(value: Any) -> Any:
    if isinstance(value, str | int | None) or (isinstance(value, float) and math.isfinite(value)):
        return value
    if isinstance(value, bytes):
        return value.replace(b"\\", b"\\\\").decode(errors="backslashreplace")
    if isinstance(value, dict):
        return {str(_plain(key)): _plain(each) for key, each in value.items()}
    if hasattr(value, "months"):  # An interval, which SQL computes in microseconds.
        rest = timedelta(value.days, microseconds=value.nanoseconds // 1000)
        return f"{value.months} months, " * bool(value.months) + str(rest)
    if isinstance(value, Decimal):
        return format(value, "f")
    return [_plain(each) for each in value] if isinstance(value, list) else str(value)
