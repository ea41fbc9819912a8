"""Many files as one table: types that differ, Spark's output and Hive's directories."""

import base64
import datetime as dt
import io
from decimal import Decimal
from itertools import permutations

import duckdb
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from holdfast import SqlStats
from holdfast.errors import InvalidArgument
from holdfast.local_cluster.waiting import wait_for
from tests.support.sql.serving import put_parquet, running_gateway

DAY, LAST, FIRST = map(dt.datetime.fromisoformat, ("2026-01-02", "9999-12-31", "0001-01-01"))
UTC_DAY = DAY.replace(tzinfo=dt.UTC)
XY = pa.struct({"x": pa.int64(), "y": pa.int64()})


def one(value, kind=None):
    return pa.array([value], kind)


@pytest.fixture
def shards(sql, volume):
    def run(*columns, **options):
        for number, column in enumerate(columns):
            put_parquet(volume, f"{number}.parquet", {"n": [number], "a": column}, **options)
        return [a for (a,) in sql("SELECT a FROM 'holdfast://./*.parquet' ORDER BY n")]

    return run


def test_types_widen_in_any_order(shards):
    for columns in (
        (one("x"), one("y", pa.large_string())),
        (one("x").dictionary_encode(), one(None)),
        (one(1, pa.int32()), one(2**40)),
        (one(-1, pa.int8()), one(2**32 - 1, pa.uint32())),
        (one(-1), one(2**63 - 1, pa.uint64())),
        (one(2**53), one(0.1)),
        (one(2**24 + 1, pa.int32()), one(0.5, pa.float32())),
        (one(Decimal("123.5")), one(Decimal("0.125"))),
        (one(Decimal("0.5")), one(2**63 - 1)),
        (one(DAY, pa.timestamp("ns")), one(DAY, pa.timestamp("ms"))),
        (one(UTC_DAY, pa.timestamp("us", "Asia/Tokyo")), one(UTC_DAY, pa.timestamp("s", "UTC"))),
        (one(dt.time(1), pa.time32("ms")), one(dt.time(0, 0, 0, 1))),
        (one([1], pa.large_list(pa.int32())), one([0.5], pa.list_(pa.float64(), 1))),
        (one([{"x": 1, "y": None}]), one([{"x": 2, "y": 1}], pa.large_list(XY))),
        (one(np.float16(0.5)), one(0.1)),
        (one(Decimal(10**30)), one(Decimal("0.5"), pa.decimal256(60, 1))),
        (one([]), one([{"x": "a"}], pa.large_list(pa.struct({"x": pa.large_string()})))),
        tuple(one([("k", 1)], pa.map_(pa.string(), it)) for it in (pa.int8(), pa.int64())),
    ):
        for order in permutations(columns):
            assert shards(*order) == [column[0].as_py() for column in order]
    assert shards(one([{"x": 1, "y": "a"}]), one([{"z": True, "x": 0.5}])) == [
        [{"x": 1.0, "y": "a", "z": None}],
        [{"x": 0.5, "y": None, "z": True}],
    ]


def test_filters_and_extremes_heed_the_widened_type(shards, sql):
    ms, ns, start = pa.timestamp("ms"), pa.timestamp("ns"), "TIMESTAMP_NS '1970-01-01 00:00:00"
    for low, high, between in (
        (one(2, pa.int32()), one(2.5), "2.25"),
        (one(1.5), one(2, pa.int32()), "1.75"),
        (one(0.1), one(0.1, pa.float32()), "0.1000000001e0"),
        (one(-1, pa.int8()), one(2**32 - 1, pa.uint32()), "2147483648"),
        (one(Decimal("0.1")), one(Decimal("0.125")), "0.11"),
        (one(1_999_998, ns), one(2, ms), f"{start}.001999999'"),
        (one(2, ms), one(2_000_002, ns), f"{start}.002000001'"),
    ):
        shards(low, high, one(None))
        for condition, expected in ((f"< {between}", 0), (f"> {between}", 1), ("IS NULL", 2)):
            assert sql(f"SELECT n FROM 'holdfast://./*' WHERE a {condition}") == [(expected,)]
        assert sql("SELECT count(a), min(a) < max(a) FROM 'holdfast://./*'") == [(2, True)]


@pytest.mark.parametrize("statistics", [True, False])
def test_a_file_that_does_not_fit_is_named(shards, statistics):
    for columns in (
        (one(0.5), one(2**53 + 1)),
        (one([{"x": 0.5}]), one([{"x": -(2**53) - 1}])),
        (one(-1), one(2**63, pa.uint64())),
        (one(DAY, pa.timestamp("ns")), one(LAST)),
        (one(1, pa.duration("ns")), one(2**62, pa.duration("s"))),
        (one(DAY), one(UTC_DAY)),
        (one(0.5), one(Decimal("0.1"))),
        (one("1"), one(1)),
        (one([1]), one({"x": 1})),
    ):
        with pytest.raises(InvalidArgument, match=r"column 'a' .*/1\.parquet"):
            shards(*columns, write_statistics=statistics)


@pytest.mark.parametrize("store_schema", [True, False])
def test_sparks_timestamps(shards, sql, volume, store_schema):
    options = {"use_deprecated_int96_timestamps": True, "store_schema": store_schema}
    for value in (LAST, FIRST, [LAST, FIRST], {"x": [{"y": LAST}]}):
        assert shards(one(value), **options) == [value]
    kind = pa.timestamp("us", "Asia/Tokyo")
    expected = UTC_DAY if store_schema else DAY
    assert shards(one(UTC_DAY, kind), **options) == [expected]
    assert shards(one([UTC_DAY], pa.list_(kind)), **options) == [[expected]]


def test_sparks_timestamps_whose_stored_schema_says_nanoseconds(sql, volume):
    stored = base64.b64encode(pa.schema({"a": pa.timestamp("ns")}).serialize())
    table, buffer = pa.table({"a": [LAST, FIRST]}), io.BytesIO()
    options = {"use_deprecated_int96_timestamps": True, "store_schema": False}
    with pq.ParquetWriter(buffer, table.schema, **options) as writer:
        writer.write_table(table)
        writer.add_key_value_metadata({"ARROW:schema": stored})
    volume.put("a.parquet", buffer.getvalue())
    assert sql("SELECT a FROM 'holdfast://./a.parquet'") == [(LAST,), (FIRST,)]


def test_intervals_do_not_lose_their_months(read, tmp_path):
    path = tmp_path / "a.parquet"
    duckdb.sql("SELECT INTERVAL 2 DAY AS a, [INTERVAL 1 MONTH] AS b").to_parquet(str(path))
    assert read(path.name, path.read_bytes()) == [((0, 2, 0), [(1, 0, 0)])]


def test_structs_gain_fields_within_maps_and_large_lists(shards):
    short, full = pa.struct({"x": pa.int64()}), {"x": 1, "y": 2}
    found = shards(one([full]), one([{"x": 3}], pa.large_list(short)))
    assert found == [[full], [{"x": 3, "y": None}]]
    maps = [one([("k", full)], pa.map_(pa.string(), it)) for it in (XY, short)]
    assert shards(*maps) == [[("k", full)], [("k", {"x": 1, "y": None})]]
    assert shards(one({"x": 1}), one({"y": 2})) == [{"x": 1, "y": None}, {"x": None, "y": 2}]


@pytest.mark.parametrize("is_uniform", [True, False])
def test_one_field_of_a_struct_is_read_alone(sql, volume, is_uniform):
    random, size = np.random.default_rng(1), 0
    for number in range(2):
        fields = {"id": np.arange(100_000) % 7}
        fields |= {f"f{it}": random.integers(2**62, size=100_000) for it in range(4)}
        fields |= {} if is_uniform or number else {"more": random.random(100_000)}
        column = pa.StructArray.from_arrays([*fields.values()], [*fields])
        size += put_parquet(volume, f"{number}.parquet", {"s": column})
    stats = SqlStats()
    assert sql("SELECT sum(s.id) FROM 'holdfast://./*.parquet'", stats=stats) == [(599_990,)]
    assert stats.scanned_bytes < 0.1 * size


def test_wildcards_skip_what_is_not_data(sql, volume):
    for number, path in enumerate(["t/0", "t/_1", "t/_k=1/2", "t/_temporary/0/3", "t/.staging/4"]):
        put_parquet(volume, f"{path}.parquet", {"n": [number]})
    for path in ("_SUCCESS", ".0.parquet.crc", "_delta_log/0.json", "_committed_1", "x_$folder$"):
        volume.put(f"t/{path}", b"")
    for pattern, expected in (
        ("t/**", [0, 1, 2]),
        ("t/**/*.parquet", [0, 1, 2]),
        ("t/_temporary/**", [3]),
        ("*/_temp*/*/*", [3]),
        ("t/.staging/4.parquet", [4]),
    ):
        assert [n for (n,) in sql(f"SELECT n FROM 'holdfast://./{pattern}' ORDER BY n")] == expected


def test_unusual_names_are_neither_markers_nor_partitions(sql, volume):
    volume.put("dGVzdA==/_a.txt", b"n\n1\n")
    volume.put("dGVzdDE=/b.txt", b"n\n2\n")
    assert sql("SELECT * FROM 'holdfast://./*/*.txt?format=csv' ORDER BY n") == [(1,), (2,)]


@pytest.mark.parametrize("ending", ["parquet", "csv", "jsonl"])
def test_directories_are_columns(sql, volume, ending):
    directories = [
        "year=2025/Zip=007/day=2025-01-02/city=S%C3%A3o%2FP+1/n=9",
        "year=2026/Zip=12/day=__HIVE_DEFAULT_PARTITION__/city=50%/n=9",
        "year=-1/other",
    ]
    for number, directory in enumerate(directories):
        path = f"v=1/{directory}/part.{ending}"
        if ending == "parquet":
            put_parquet(volume, path, {"n": [number]})
        else:
            volume.put(path, (f"n\n{number}" if ending == "csv" else f'{{"n": {number}}}').encode())
    table = "'holdfast://./v=1/**'"
    assert sql(f'SELECT n, year, "Zip", day, city FROM {table} ORDER BY n') == [
        (0, 2025, "007", dt.date(2025, 1, 2), "São/P+1"),
        (1, 2026, "12", None, "50%"),
        (2, -1, None, None, None),
    ]
    for condition, expected in (
        ("year >= 2025 AND n = 1", [1]),
        ("year IN (-1, 2025)", [0, 2]),
        ("year < 2025.5", [0, 2]),
        ("year = 1", []),
        ("day IS NULL", [1, 2]),
        ("day <= '2025-01-02' OR n = 2", [0, 2]),
        ("city LIKE 'S%'", [0]),
        ('"Zip" = 7', [0]),
    ):
        assert sql(f"SELECT n FROM {table} WHERE {condition} ORDER BY n") == [
            (n,) for n in expected
        ]
    assert sql(f"SELECT count(*), sum(year) FROM {table}") == [(3, 4050)]
    for option, width in (("", 5), ("?partitions=all", 6), ("?partitions=none", 1)):
        assert len(sql(f"SELECT * FROM 'holdfast://./v=1/**{option}'")[0]) == width


def test_conflicting_directories_are_named(sql, volume):
    put_parquet(volume, "a/k=1/k=2/0.parquet", {"n": [0]})
    put_parquet(volume, "b/k=1/0.parquet", {"k": [1]})
    put_parquet(volume, "b/k=2/0.parquet", {"n": [0]})
    for directory in "ab":
        with pytest.raises(InvalidArgument, match=r"k=2/0\.parquet.*partitions=none"):
            sql(f"SELECT * FROM 'holdfast://./{directory}/**'")


def test_partitions_and_their_row_groups_are_pruned(sql, volume):
    columns = {"id": np.arange(200_000), "x": np.random.default_rng(1).random(200_000)}
    for key in range(3):
        size = put_parquet(volume, f"k={key}/0.parquet", columns, row_group_size=20_000)
    for condition, count, part in (("k = 1", 200_000, 1.3), ("id = 5", 3, 0.9)):
        stats = SqlStats()
        statement = f"SELECT count(x + id + k) FROM 'holdfast://./*/*' WHERE {condition}"
        assert sql(statement, stats=stats) == [(count,)]
        assert stats.scanned_bytes < part * size


def test_every_share_of_a_scan_has_the_same_types(served, sql, volume):
    put_parquet(volume, "k=1/0.parquet", {"n": one(1, pa.int32())})
    put_parquet(volume, "k=02/0.parquet", {"n": [0.5]})
    put_parquet(volume, "k=x/0.parquet", {"n": [2]})

    def is_spread():
        stats = SqlStats()
        found = sql("SELECT * FROM 'holdfast://./*/*' WHERE k < 'x'", stats=stats)
        assert sorted(found) == [(0.5, "02"), (1.0, "1")]
        return stats.endpoints == 2

    with running_gateway(served):
        wait_for("the spread scan", is_spread, 60)


def test_a_damaged_page_or_footer_is_an_error_that_names_the_file(sql, volume):
    size = put_parquet(volume, "good.parquet", {"n": range(1000)})
    content = volume.get("good.parquet")
    for number in range(20):
        volume.put(f"{'az'[number % 2]}{number}.parquet", content)
    for start in (4, size - 8 - int.from_bytes(content[-8:-4], "little")):
        volume.put("bad.parquet", content[:start] + b"\xff" * 20 + content[start + 20 :])
        with pytest.raises(InvalidArgument, match=r"^[^/]*//[^/]*/bad\.parquet[^/]*$"):
            sql("FROM 'holdfast://./*.parquet' JOIN 'holdfast://./a0.parquet' USING (n)")
