"""The functions that Holdfast adds to DataFusion, and questions about DataFusion's own."""

from __future__ import annotations

from functools import cache, lru_cache
from typing import Any

import numpy as np
import pyarrow as pa
from datafusion import ScalarUDF, SessionConfig, SessionContext, SQLOptions, udf

from holdfast_gateways.sql.sources import system
from holdfast_gateways.sql.sources.source import plain_type

READ_ONLY = SQLOptions().with_allow_ddl(False).with_allow_statements(False).with_allow_dml(False)
DAY_NS = 86_400 * 10**9
_MONTH_DAYS = 30
_INTERVAL = np.dtype([("months", "<i4"), ("days", "<i4"), ("nanoseconds", "<i8")])


def _interval_length(intervals: pa.Array) -> pa.Array:
    """Normalizes intervals to whole days and less than a day of nanoseconds.

    DataFusion compares the months, then the days, then the nanoseconds. That orders intervals by
    their length only after this normalization.
    """
    if not len(intervals):
        return intervals
    nulls, data = intervals.buffers()
    parts = np.frombuffer(data, _INTERVAL, intervals.offset + len(intervals)).copy()
    days, parts["nanoseconds"] = np.divmod(parts["nanoseconds"], DAY_NS)
    days += parts["days"] + parts["months"].astype(np.int64) * _MONTH_DAYS
    # The field `months` holds only the high bits of a day count that exceeds 31 bits.
    parts["months"], parts["days"] = np.divmod(days, 2**31)
    buffers = [nulls, pa.py_buffer(parts.tobytes())]
    return pa.Array.from_buffers(intervals.type, len(intervals), buffers, offset=intervals.offset)


@cache
def _added_functions() -> list[ScalarUDF]:
    text, interval = pa.string(), pa.month_day_nano_interval()
    return [
        udf(system.json_get, [text, text], text, "immutable"),
        udf(system.uuid_text, [pa.binary(16)], text, "immutable"),
        udf(_interval_length, [interval], interval, "immutable", "interval_length"),
    ]


def with_added_functions(context: SessionContext) -> SessionContext:
    """Registers Holdfast's functions in a DataFusion session, and returns the session."""
    for function in _added_functions():
        context.register_udf(function)
    return context


@cache
def _session(optimizes: bool) -> SessionContext:
    config = SessionConfig().set("datafusion.optimizer.max_passes", "3" if optimizes else "0")
    return with_added_functions(SessionContext(config))


@cache
def aggregate_functions() -> frozenset[str]:
    """Returns the names of DataFusion's aggregate functions."""
    return frozenset(_session(False).udafs())


@cache
def scalar_functions() -> frozenset[str]:
    """Returns the names of all scalar functions, including those that Holdfast adds."""
    return frozenset(_session(False).udfs())


@lru_cache(4096)
def result_type(
    sql: str, columns: tuple[pa.DataType, ...], optimizes: bool = False
) -> pa.DataType | None:
    """Returns the type of a query over the table `operands`, which has columns c0, c1 and so on.

    Returns None if the query is not valid.
    """
    context = _session(optimizes)
    fields = [(f"c{number}", kind) for number, kind in enumerate(columns or [pa.null()])]
    context.deregister_table("operands")
    try:
        context.from_arrow(pa.schema(fields).empty_table(), "operands")
        plan = context.sql(sql, READ_ONLY).optimized_logical_plan()  # Optimizing coerces the types.
        return plain_type(context.create_dataframe_from_logical_plan(plan).schema().types[0])
    except Exception:
        return None


@lru_cache(256)
def constant_value(sql: str) -> Any:
    """Returns the value of an expression without columns, or None if it cannot be computed."""
    try:
        return _session(True).sql(f"SELECT {sql}", READ_ONLY).to_arrow_table()[0][0].as_py()
    except Exception:
        return None
