"""Bulk ingest of the types that Polars and pandas send, and the files that it writes."""

import datetime as dt
from decimal import Decimal

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from adbc_driver_flightsql import dbapi

from holdfast import SqlStats
from holdfast_gateways.tables import Warehouse

NOON = dt.datetime(2026, 1, 2, 12, 0, 0, 5, dt.UTC)
NESTED = pa.struct({"u": pa.uint64(), "l": pa.large_list(pa.string_view()), "none": pa.null()})
TAKEN = {
    "view": ("more than twelve bytes", pa.string_view()),
    "bytes": (b"\xff", pa.binary_view()),
    "u8": (255, pa.uint8()),
    "u16": (65_535, pa.uint16()),
    "u32": (2**32 - 1, pa.uint32()),
    "u64": (2**64 - 1, pa.uint64()),
    "half": (0.5, pa.float16()),
    "zoned": (NOON, pa.timestamp("ns", "Europe/Oslo")),
    "naive": (NOON.replace(tzinfo=None), pa.timestamp("ns")),
    "time": (NOON.time(), pa.time64("ns")),
    "day": (NOON.date(), pa.date64()),
    "decimal": (Decimal("1.25"), pa.decimal256(38, 2)),
    "vector": ([1.5, None], pa.list_(pa.float32(), 2)),
    "none": (None, pa.null()),
    "nested": ([{"u": 2**63, "l": ["a"], "none": None}, None], pa.large_list(NESTED)),
    "map": ([("k", 7)], pa.map_(pa.string(), pa.uint64())),
}


def test_every_mode_keeps_every_value(adbc, sql, volume):
    columns = {name: pa.array([None, value], kind) for name, (value, kind) in TAKEN.items()}
    words = pa.DictionaryArray.from_arrays(
        pa.array([None, 1], pa.uint32()), pa.array(["a", "b"], pa.string_view())
    )
    columns |= {
        "category": words,
        "categories": pa.LargeListArray.from_arrays([0, 0, 2], words, mask=pa.array([True, False])),
        "duration": pa.array([None, 3], pa.duration("ms")),
    }
    expected = (*(value for value, _ in TAKEN.values()), "b", [None, "b"], 3000)
    for mode, count in (("create", 1), ("append", 2), ("replace", 1)):
        assert adbc.adbc_ingest("t", pa.table(columns), mode) == 2
        found = sql("SELECT * FROM t ORDER BY u8 NULLS LAST")
        assert found == [expected] * count + [(None,) * len(columns)] * count
    schema = Warehouse(volume).load_table("default.t").schema()
    assert schema.find_field("duration").doc == "microseconds"


def test_pandas_creates_appends_and_replaces(adbc, sql):
    frame = pd.DataFrame(
        {
            "category": pd.Categorical(["a", None]),
            "n": pd.array([1, None], "UInt64"),
            "at": pd.to_datetime([NOON, None]).as_unit("ns"),
            "took": pd.to_timedelta([1, None], "s"),
        }
    )
    for mode, count in (("fail", 1), ("append", 2), ("replace", 1)):
        frame.to_sql("t", adbc.connection, if_exists=mode, index=False)
        assert sql("SELECT * FROM t WHERE n = 1") == [("a", 1, NOON, 10**6)] * count


def test_times_and_floats_get_the_precision_of_their_columns(adbc, sql):
    sql("CREATE TABLE t (r REAL, at TIMESTAMP, span BIGINT)")
    times = {
        "at": pa.array([1500], pa.timestamp("ns")),
        "span": pa.array([2500], pa.duration("ns")),
    }
    adbc.adbc_ingest("t", pa.table({"r": [0.1], **times}), "append")
    assert sql("SELECT r = 0.1, epoch_us(at), span FROM t") == [(True, 1, 2)]


def test_a_value_that_would_change_is_refused_with_its_column(adbc, sql):
    sql("CREATE TABLE t (r REAL, i INT, b BOOL, d DATE, m DECIMAL(9, 2), s STRUCT(a INT, b INT))")
    for name, value in (
        *(("r", 1e300), ("r", 2**24 + 1), ("i", 1.5), ("i", 2**31), ("i", "x"), ("b", 2)),
        *(("d", NOON), ("m", 1.255), ("m", Decimal("1.255")), ("s", {"a": 1, "z": 2}), ("s", 1)),
    ):
        with pytest.raises(dbapi.Error, match=f"column '{name}'"):
            adbc.adbc_ingest("t", pa.table({name: [value]}), "append")
    for values in (
        pa.array([{}], pa.struct([])),
        pa.array([[{"a": 1, "A": 2}]]),
        pa.array([1], pa.decimal256(50, 0)),
        pa.array([(1, 2, 3)], pa.month_day_nano_interval()),
        pa.array(pd.period_range("2026-01", periods=1, freq="M").array),
    ):
        with pytest.raises(dbapi.Error, match="column 'odd'"):
            adbc.adbc_ingest("new", pa.table({"odd": values}))
    fitting = {"r": [0.5], "i": [2.0], "b": [1], "d": pa.nulls(1), "m": [1.1], "s": [{"b": 1}]}
    adbc.adbc_ingest("t", pa.table(fitting), "append")
    assert sql("SELECT * FROM t") == [(0.5, 2, True, None, Decimal("1.1"), {"a": None, "b": 1})]


def test_a_point_lookup_reads_one_small_row_group(adbc, sql, volume):
    def groups(name):
        table = Warehouse(volume).load_table(f"default.{name}")
        (task,) = table.scan().plan_files()
        with volume.open(table.io.path_of(task.file.file_path)) as file:
            return pq.read_metadata(file).num_row_groups, task.file.file_size_in_bytes

    count = 4 << 17
    data = pa.table({"id": np.arange(count), "x": np.random.default_rng(1).random(count)})
    adbc.adbc_ingest("t", data)
    stats = SqlStats()
    assert sql("SELECT x FROM t WHERE id = 300000", stats=stats) == [(data["x"][300_000].as_py(),)]
    assert groups("t")[0] == 4
    assert stats.scanned_bytes < groups("t")[1] / 3
    sql("CREATE TABLE wide AS SELECT repeat('x', 100000) AS s FROM range(200)")
    assert groups("wide")[0] == 2
    for name, limit, expected in (("limit", count, 1), ("size-bytes", 1 << 20, 9)):
        own = f"TBLPROPERTIES ('write.parquet.row-group-{name}' = '{limit + 1}')"
        sql(f"CREATE TABLE own {own} AS SELECT * FROM t")
        assert groups("own")[0] == expected
        sql("DROP TABLE own")
