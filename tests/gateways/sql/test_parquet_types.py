"""Parquet columns of which DuckDB by itself has another view than the file's writer."""

import datetime as dt
import math
import uuid
from decimal import Decimal

import numpy as np
import pyarrow as pa
import pytest

from holdfast import SqlStats
from holdfast.errors import InvalidArgument
from tests.support.sql.serving import put_parquet

FILE = "'holdfast://./a.parquet'"


def test_values_of_each_type_come_back(gateway, library, volume):
    columns = {
        **{f"time {it}": pa.array([61], pa.time32(it)) for it in ("s", "ms")},
        **{f"time {it}": pa.array([1001], pa.time64(it)) for it in ("us", "ns")},
        **{it: pa.array([1001], pa.timestamp(it)) for it in ("s", "ms", "us", "ns")},
        **{f"{it} UTC": pa.array([1001], pa.timestamp(it, "Asia/Tokyo")) for it in ("ms", "ns")},
        "unsigned": pa.array([2**64 - 1], pa.uint64()),
        "half": pa.array(np.array([0.1], "f2")),
        "small": pa.array([Decimal("1.25")], pa.decimal32(5, 2)),
        "wide": pa.array([Decimal("1.25")], pa.decimal256(20, 2)),
        "uuid": pa.array([uuid.UUID(int=2**127 + 1).bytes], pa.uuid()),
        "json": pa.array(['{"a":  1}'], pa.json_()),
        "null": pa.array([None]),
        "filename": pa.array(["x"]),
    }
    for more in ({}, {"file_index": [7], "file_row_number": [8]}, {"": [1]}):
        put_parquet(volume, "k=1/a.parquet", columns | more)
        found = library.sql(f"SELECT * FROM 'holdfast://{volume.name}/*/a.parquet'")
        for column, expected in zip(found.columns, [*(columns | more).values(), [1]], strict=True):
            assert column.chunk(0) == pa.array(expected).cast(column.type)


def test_durations_are_intervals(sql, volume):
    kinds = [pa.duration(it) for it in ("s", "ms", "us", "ns")]
    columns = {it.unit: pa.array([dt.timedelta(seconds=90), None], it) for it in kinds}
    put_parquet(volume, "k=1/a.parquet", columns | {"all": [[dt.timedelta(seconds=1)], []]})
    found = sql("SELECT * FROM 'holdfast://./*/*' WHERE ms > INTERVAL 1 MINUTE")
    assert found == [(*[(0, 0, 90 * 10**9)] * 4, [(0, 0, 10**9)], 1)]
    assert sql("SELECT k, count(*) FROM 'holdfast://./*/*' GROUP BY k") == [(1, 2)]


def test_a_long_decimal_is_exact_or_refused_and_blocks_no_other_column(sql, volume):
    kind, exact = pa.decimal256(76, 38), Decimal("12345678901234567890.123456789012345678")
    values = {"fits": exact, "large": Decimal(10**30), "fine": Decimal("1e-30")}
    put_parquet(
        volume, "a.parquet", {n: pa.array([it], kind) for n, it in values.items()} | {"n": [1]}
    )
    assert sql(f"SELECT fits FROM {FILE}") == [(exact,)]
    assert sql(f"SELECT n FROM {FILE}") == [(1,)]
    for name in ("large", "fine"):
        with pytest.raises(InvalidArgument, match=r"a\.parquet"):
            sql(f"SELECT {name} FROM {FILE}")


def test_names_that_differ_only_in_case_keep_their_own_values(sql, volume):
    put_parquet(volume, "a.parquet", {"n": [1], "N": [2], "s": [[{"x": 3, "X": 4, "x_1": 5}]]})
    assert sql(f"SELECT * FROM {FILE}") == [(1, 2, [{"x": 3, "X_2": 4, "x_1": 5}])]
    put_parquet(volume, "b/0.parquet", {"n": [1]})
    put_parquet(volume, "b/1.parquet", {"N": [2]})
    assert sql("SELECT * FROM 'holdfast://./b/*' ORDER BY 1") == [(1, None), (None, 2)]


def test_floats_that_are_split_into_streams_of_bytes(sql, volume):
    options = {"use_dictionary": False, "use_byte_stream_split": True}
    put_parquet(volume, "a.parquet", {"x": np.array([0.5, 2], "f2")}, **options)
    assert sql(f"SELECT x FROM {FILE}") == [(0.5,), (2.0,)]


@pytest.mark.parametrize("name", ["x", "s.x"])
def test_the_bounds_of_floats_say_nothing_about_nan(sql, volume, name):
    def put(*values):
        column = [{"x": it} for it in values] if "." in name else values
        put_parquet(volume, "a.parquet", {name[0]: column})

    put(1.5, 2.5)
    assert sql(f"SELECT min({name}), max({name}) FROM {FILE}") == [(1.5, 2.5)]
    put(1.5, math.nan)
    assert math.isnan(sql(f"SELECT max({name}) FROM {FILE}")[0][0])
    assert sql(f"SELECT count(*) FROM {FILE} WHERE {name} > 2") == [(1,)]


@pytest.mark.parametrize("unit", ["ms", "us", "ns"])
@pytest.mark.parametrize("zone", [None, "UTC"])
def test_row_groups_are_skipped_by_time(sql, volume, unit, zone):
    times = pa.array(np.arange(200_000), pa.timestamp("s", zone)).cast(pa.timestamp(unit, zone))
    columns = {"t": times, "x": np.random.default_rng(1).random(200_000)}
    size = put_parquet(volume, "a.parquet", columns, row_group_size=10_000)
    stats = SqlStats()
    statement = f"SELECT count(x + 1) FROM {FILE} WHERE t < '1970-01-01 00:01:00'"
    assert sql(statement, stats=stats) == [(60,)]
    assert stats.scanned_bytes < 0.25 * size
