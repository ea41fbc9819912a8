"""Random tables with the same rows in Holdfast and in DuckDB, and the comparison of answers."""

# ruff: noqa: DTZ001

import datetime as dt
import math
from collections import Counter
from decimal import Decimal

import duckdb
import pyarrow as pa

from holdfast_gateways.tables import Warehouse
from tests.support.iceberg.small_files import delete_positions
from tests.support.sql.dialects import SETTINGS
from tests.support.sql.serving import put_parquet

TIMES = [
    dt.datetime(2026, 1, 31),
    dt.datetime(2026, 1, 31, 23, 30),
    dt.datetime(2026, 2, 1, 1, 0, 0, 250_000),
    dt.datetime(2026, 3, 1, 12),
    dt.datetime(2026, 3, 2, 13),
    dt.datetime(2024, 2, 29, 18, 45),
    dt.datetime(1969, 12, 31, 22, 15, 0, 500_000),
]
POOLS = {
    "k": (pa.int32(), [0, 1, 2, 3, 5]),
    "g": (pa.int64(), [1, 2, 3]),
    "i": (pa.int32(), [2**31 - 1, -(2**31), 50_000, 60_000, 3]),
    "n": (pa.int64(), [2**62, -(2**62), 2**32, 1, -7, 2**53 + 1]),
    "r": (pa.float32(), [0.1, 0.7, 0.8, -0.3, 1.0]),
    "f": (pa.float64(), [0.0, 0.5, -2.25, 4.0, 1.25]),
    "x": (pa.float64(), [math.nan, math.inf, -math.inf, 0.5, 0.0]),
    "d": (pa.decimal128(9, 2), [Decimal(it) for it in ("0.1", "0.2", "1.25", "-2.5", "7.45", "1")]),
    "s": (pa.string(), ["a", "ab", "", "B", "it's", "10", "a long text"]),
    "flag": (pa.bool_(), [True, False]),
    "day": (pa.date32(), [it.date() for it in TIMES]),
    "ts": (pa.timestamp("us"), [*TIMES, dt.datetime(2026, 1, 31, 23, 30, 0, 500)]),
    "ms": (pa.timestamp("ms"), TIMES),
    "tz": (pa.timestamp("us", "UTC"), TIMES),
    "m": (pa.int32(), [0, 1, 2, 4, 12]),
}
ROW_GROUP_ROWS = 3


def _rows(random, ids):
    columns = {"id": pa.array(ids, pa.int32())}
    for name, (kind, pool) in POOLS.items():
        some = random.sample(pool, random.randint(2, len(pool))) + [None] * random.randrange(2)
        columns[name] = pa.array(random.choices(some, k=len(ids)), kind)
    return pa.table(columns)


def store_tables(random, volume):
    """Stores a table `a`, files `b` and a file `c`. Returns DuckDB with the same rows.

    The first file of `a`, and each third one of `b`, lacks the column m. Another engine has
    deleted two rows of `a` by their positions.
    """
    parts = {
        "a": [_rows(random, ids) for ids in (range(5), range(5, 9), range(9, 18))],
        "b": [_rows(random, range(first, first + 4)) for first in range(2, 26, 4)],
        "c": [_rows(random, range(9, 0, -1))],
    }
    for name in "ab":
        parts[name][::3] = [it.drop_columns("m") for it in parts[name][::3]]
    for number, rows in enumerate(parts["b"]):
        put_parquet(volume, f"b/{number}.parquet", rows, row_group_size=ROW_GROUP_ROWS)
    put_parquet(volume, "c.parquet", *parts["c"], row_group_size=ROW_GROUP_ROWS)
    (warehouse := Warehouse(volume)).create_namespace_if_not_exists("default")
    if warehouse.table_exists("default.a"):
        warehouse.drop_table("default.a")
    properties = {"write.parquet.row-group-limit": str(ROW_GROUP_ROWS)}
    table = warehouse.create_table("default.a", parts["a"][0].schema, properties=properties)
    for rows in parts["a"]:
        with table.update_schema() as update:
            update.union_by_name(rows.schema)
        table.append(rows)
    newest = next(it.file for it in table.scan().plan_files() if it.file.record_count == 9)
    gone = random.sample(range(9), 2)
    delete_positions(table, [(newest.file_path, it) for it in sorted(gone)])
    parts["a"][-1] = parts["a"][-1].take([it for it in range(9) if it not in gone])
    duck = duckdb.connect(config={"autoinstall_known_extensions": False, "threads": 1})
    for setting in (*SETTINGS, "SET enable_optimizer = false"):
        duck.execute(setting)
    for name, tables in parts.items():
        duck.register("given", pa.concat_tables(tables, promote_options="default"))
        duck.execute(f"CREATE TABLE {name} AS SELECT * REPLACE (ms::TIMESTAMP AS ms) FROM given")
    return duck


def _plain(value):
    """Returns what two engines agree on, whichever types they choose."""
    match value:
        case pa.MonthDayNano(months=months, days=days, nanoseconds=nanoseconds):
            return dt.timedelta(months * 30 + days, microseconds=nanoseconds // 1000)
        case dt.datetime():
            return value.astimezone(dt.UTC).isoformat() if value.tzinfo else value.isoformat()
        case float() if not math.isfinite(value):
            return str(value)
        case float():
            return Decimal(f"{value + 0.0:.6g}").normalize()
    return value


def same_rows(ours, theirs, is_ordered):
    """Returns whether two results are equal. Floats must agree in their first six digits."""
    if ours.shape != theirs.shape:
        return False
    sides = [[], []]
    for pair in zip(ours.columns, theirs.columns, strict=True):
        has_floats = any(pa.types.is_floating(it.type) for it in pair)
        for side, column in zip(sides, pair, strict=True):
            if pa.types.is_duration(column.type):
                column = column.cast(pa.duration("us"))  # noqa: PLW2901
            values = column.to_pylist()
            side.append(
                [it if it is None else _plain(float(it) if has_floats else it) for it in values]
            )
    rows = [list(zip(*side, strict=True)) for side in sides]
    return rows[0] == rows[1] if is_ordered else Counter(rows[0]) == Counter(rows[1])
