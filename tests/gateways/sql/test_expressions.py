"""Statements with aliases, zones, windows, subqueries or structs."""

import datetime as dt
from decimal import Decimal
from zoneinfo import ZoneInfo

import numpy as np
import pyarrow as pa
import pytest

from holdfast import SqlStats
from holdfast.errors import InvalidArgument
from tests.support.sql.serving import put_parquet

ROWS = "WITH t(id, g, f) AS (VALUES (1, 'a', 1.5), (2, 'a', 2.5), (3, 'b', 2.5))"


def test_a_position_means_the_result_even_if_an_alias_hides_a_column(sql):
    assert sql(f"{ROWS} SELECT id, abs(f - 2.4) AS f FROM t ORDER BY 2, 1 LIMIT 1")[0][0] == 2
    assert sql(f"{ROWS} SELECT g, sum(f) AS f FROM t GROUP BY g ORDER BY 2") == [
        ("b", 2.5),
        ("a", 4),
    ]
    assert sql(f"{ROWS} SELECT -id AS id, sqrt(id) FROM t ORDER BY 2 LIMIT 1") == [(-1, 1)]


def test_a_constant_key_leaves_decimals_exact(sql):
    query = f"{ROWS} SELECT 0.1 AS rate, max(id::decimal(9, 2)) * 0.1 FROM t GROUP BY rate"
    assert sql(query) == [(0.1, Decimal("0.3"))]


def test_a_window_extends_a_named_one(sql):
    windows = "WINDOW w AS (PARTITION BY g), w2 AS (w ORDER BY id), w3 AS (w2)"
    items = "sum(id) OVER (w ORDER BY id) AS a, sum(id) OVER w3 AS b"
    assert sql(f"{ROWS} SELECT {items} FROM t {windows} ORDER BY id") == [(1, 1), (3, 3), (3, 3)]
    with pytest.raises(InvalidArgument, match=r".nowhere. does not exist"):
        sql(f"{ROWS} SELECT sum(id) OVER (nowhere ORDER BY id) FROM t")


def test_subqueries_are_correlated_by_floats_and_casts(sql):
    for condition, counts in {"x.f = t.f": [1, 2, 2], "x.id::text = t.id::text": [1, 1, 1]}.items():
        query = f"{ROWS} SELECT (SELECT count(*) FROM t x WHERE {condition}) FROM t ORDER BY id"
        assert sql(query) == [*zip(counts)]


def test_a_time_without_a_zone_is_in_utc_beside_an_instant(sql):
    sql("CREATE TABLE t (id INT, at TIMESTAMP)")
    sql("INSERT INTO t VALUES (1, '2024-01-01 10:00:00'), (2, '2024-01-01 20:00:00')")
    sql("INSERT INTO t VALUES (3, '2024-03-31 02:30:00')")  # Clocks in Oslo skip this time.
    query = "SELECT id FROM t WHERE at < {}"
    assert sql(query.format("TIMESTAMP '2024-01-02' AT TIME ZONE 'Asia/Tokyo'")) == [(1,)]
    assert sql(query.format("?"), dt.datetime(2024, 1, 2, tzinfo=ZoneInfo("Asia/Tokyo"))) == [(1,)]
    assert sql(query.format("?"), dt.datetime(2024, 1, 1, 12, tzinfo=ZoneInfo("Europe/Oslo"))) == [
        (1,)
    ]


def test_an_instant_at_a_zone_keeps_its_clock(sql):
    local = "TIMESTAMPTZ '2024-01-31 23:30:00Z' AT TIME ZONE 'Asia/Tokyo'"
    assert sql(f"SELECT date_trunc('day', {local}) = DATE '2024-02-01'") == [(True,)]
    for rows in (f"SELECT {local} AS k UNION SELECT {local}", f"SELECT (SELECT {local}) AS k"):
        assert sql(f"SELECT extract(hour FROM k::timestamp) FROM ({rows})") == [(8,)]


def test_everyday_casts_still_skip_row_groups(sql, volume):
    times = np.arange(100_000) * 60_000_000
    columns = {
        "at": pa.array(times, pa.timestamp("us")),
        "tz": pa.array(times, pa.timestamp("us", "UTC")),
    }
    size = put_parquet(volume, "t.parquet", columns, row_group_size=5000)
    for condition in (
        "CAST(at AS TIMESTAMP) < TIMESTAMP '1970-01-01 00:10:00'",
        "tz < TIMESTAMP '1970-01-01 01:10:00' AT TIME ZONE 'Europe/Oslo'",
    ):
        query, stats = (
            f"SELECT count(*) FROM 'holdfast://./t.parquet' WHERE {condition}",
            SqlStats(),
        )
        assert sql(query, stats=stats) == [(10,)]
        assert stats.scanned_bytes < size / 5


def test_fields_of_structs_in_files_and_tables(sql, volume):
    kind = pa.struct([pa.field("x", pa.int64(), nullable=False)])
    put_parquet(volume, "t.parquet", {"s": pa.array([{"x": 1}, None], kind)})
    sql("CREATE TABLE t AS SELECT * FROM 'holdfast://./t.parquet'")
    for source in ("'holdfast://./t.parquet'", "t"):
        assert sql(f"SELECT count(s.x), min(s['x']) FROM {source}") == [(1, 1)]
        assert len(sql(f"SELECT s.x, s.x + 1 FROM {source} GROUP BY ROLLUP (s.x)")) == 3
        assert sql(f"SELECT count(*) FROM {source} a JOIN {source} b ON a.s.x = b.s.x") == [(1,)]


def test_one_field_of_a_struct_is_read_alone(sql, volume):
    random = np.random.default_rng(0)
    images = [{"path": str(it), "bytes": random.bytes(20_000)} for it in range(100)]
    size, stats = put_parquet(volume, "t.parquet", {"image": images}), SqlStats()
    assert sql("SELECT max(image.path) FROM 'holdfast://./t.parquet'", stats=stats) == [("99",)]
    assert stats.scanned_bytes < size / 5


def test_the_star_of_one_table_has_its_key_of_using(sql):
    joined = "SELECT z.* FROM t z JOIN (SELECT 1 AS id) a USING (id)"
    assert sql(f"{ROWS} SELECT * FROM ({joined})") == [(1, "a", 1.5)]


def test_a_long_difference_of_times_keeps_its_seconds(sql):
    span = "TIMESTAMP '2026-01-01 00:00:00.5' - TIMESTAMP '1900-01-01'"
    seconds = (dt.date(2026, 1, 1) - dt.date(1900, 1, 1)).total_seconds() + 0.5
    assert sql(f"SELECT extract(epoch FROM {span}), date_part('epoch', {span}) AS e") == [
        (seconds, seconds)
    ]
    short = "TIMESTAMP '2026-01-01 00:00:03.25' - TIMESTAMP '2026-01-01'"
    assert sql(f"SELECT extract(millisecond FROM {short})") == [(3250,)]


def test_lag_and_lead_skip_nulls_beside_the_reverse_order(sql):
    rows = "(VALUES (1, 1), (2, 2), (3, NULL), (4, NULL), (5, 5), (6, 6), (7, 7), (8, 8)) t(i, n)"
    items = "lag(n, 2 IGNORE NULLS) OVER w AS a, lead(n, 2 IGNORE NULLS) OVER w AS b"
    query = f"SELECT {items}, min(i) OVER (ORDER BY i DESC) FROM {rows} WINDOW w AS (ORDER BY i)"
    back, ahead, _ = zip(*sql(f"{query} ORDER BY i"), strict=True)
    assert (back, ahead) == ((None, None, 1, 1, 1, 2, 5, 6), (5, 6, 6, 6, 7, 8, None, None))


def test_an_instant_of_any_year_can_be_shown_in_a_zone_that_exists(sql):
    sql("CREATE TABLE far (t TIMESTAMPTZ)")
    sql("INSERT INTO far VALUES (TIMESTAMPTZ '9999-12-30 20:00:00Z')")
    assert sql("SELECT extract(hour FROM t AT TIME ZONE 'Asia/Tokyo') FROM far") == [(5,)]
    for time in ("t", "now()"):
        with pytest.raises(InvalidArgument, match="Unknown TimeZone 'Asia/Tokio'"):
            sql(f"SELECT {time} AT TIME ZONE 'Asia/Tokio' FROM far")
