"""ALTER TABLE's RENAME, DROP and ALTER COLUMN, and the types that a column can be declared with."""

from decimal import Decimal

import pytest

from holdfast.errors import (
    AlreadyExists,
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    Unsupported,
)
from holdfast_gateways.tables import Warehouse
from holdfast_gateways.tables.topics.columns import RECORD_SCHEMA
from tests.support.sql.serving import put_parquet, rows


def table_of(volume):
    return Warehouse(volume).load_table("default.t")


def test_old_files_stay_right_through_changes_and_compaction(sql, volume):
    def check(expected):
        assert sql("SELECT * FROM t ORDER BY 1") == expected
        assert sorted(rows(table_of(volume).scan().to_arrow())) == expected

    sql("CREATE TABLE t (a INT, f REAL, d DECIMAL(4, 2), gone TEXT, p INT) PARTITIONED BY (p)")
    for n in (-1, 2, 3, 4):
        sql(f"INSERT INTO t VALUES ({n}, {n} * 0.5, {n} * 1.25, 'old', 0)")
    first = table_of(volume).current_snapshot().snapshot_id
    old = sql("SELECT * FROM t ORDER BY a")
    for change in (
        "RENAME COLUMN A TO id",
        "RENAME f TO a",
        "ALTER COLUMN id TYPE BIGINT",
        "ALTER a SET DATA TYPE DOUBLE",
        "ALTER COLUMN d TYPE DECIMAL(30, 2)",
        "DROP COLUMN gone",
        "DROP COLUMN IF EXISTS gone",
    ):
        assert sql(f"ALTER TABLE t {change}") == [(0,)]
    kept = [(*row[:3], 0) for row in old]
    check(kept)
    sql(f"INSERT INTO t VALUES ({2**40}, 0.1, {10**20}, 0)")
    for condition in ("id = -1", "a = -0.5", "d < 0", f"id > {2**33}", "a = 0.1", f"d > {10**19}"):
        assert sql(f"SELECT count(*) FROM t WHERE {condition}") == [(1,)], condition
    assert sql(f"SELECT count(*) FROM t WHERE id < {2**33}") == [(4,)]
    sql(f"RESTORE TABLE t TO VERSION AS OF {first}")
    check(kept)
    sql("ALTER TABLE t ADD gone TEXT")
    assert sql("SELECT count(*) FROM t WHERE gone = 'old'") == [(0,)]
    sql(f"UPDATE t SET id = {2**40}, gone = 'new' WHERE id = 4")
    sql("DELETE FROM t WHERE a = 1.5")
    sql("MERGE INTO t USING (SELECT 2 AS id) s ON t.id = s.id WHEN MATCHED THEN UPDATE SET a = 0.1")
    expected = [
        (-1, -0.5, Decimal("-1.25"), 0, None),
        (2, 0.1, Decimal("2.5"), 0, None),
        (2**40, 2.0, Decimal(5), 0, "new"),
    ]
    check(expected)
    assert sql("OPTIMIZE t") == [(3,)]
    check(expected)
    assert sql(f"SELECT * FROM t VERSION AS OF {first} ORDER BY a") == old
    assert sql(f"SELECT f FROM t VERSION AS OF {first} WHERE a = 2") == [(1.0,)]


def test_nested_fields_change_too(sql, volume):
    sql("CREATE TABLE t (s STRUCT(x INT, y INT, z INT), l STRUCT(a INT, b TEXT)[], n INT, m INT)")
    sql("INSERT INTO t VALUES ({x: 1, y: 2, z: 3}, [{a: 4, b: 'b'}], 5, 6)")
    sql("ALTER TABLE t DROP COLUMNS (s.x, l.b, m)")
    sql("ALTER TABLE t RENAME s.y TO x")
    sql("ALTER TABLE t ALTER l.a TYPE BIGINT")
    sql(f"INSERT INTO t VALUES ({{x: 7, z: 8}}, [{{a: {2**40}}}], 9)")
    expected = [({"x": 2, "z": 3}, [{"a": 4}], 5), ({"x": 7, "z": 8}, [{"a": 2**40}], 9)]
    assert sql("SELECT * FROM t ORDER BY n") == expected
    sql("OPTIMIZE t")
    assert sorted(rows(table_of(volume).scan().to_arrow()), key=lambda it: it[2]) == expected


def test_a_change_that_would_lose_something_is_refused(sql, volume):
    sql("CREATE TABLE t (n BIGINT, d DECIMAL(9, 2), s STRUCT(x INT), p INT) PARTITIONED BY (p)")
    sql("CREATE TABLE one (n INT, m INT)")
    version = table_of(volume).metadata_location
    for change, error, reason in (
        ("t ALTER n TYPE INT", InvalidArgument, "'n' cannot change from long to int"),
        ("t ALTER n TYPE DOUBLE", InvalidArgument, "cannot change"),
        ("t ALTER d TYPE DECIMAL(12, 3)", InvalidArgument, "same scale"),
        ("t ALTER d TYPE DECIMAL(8, 2)", InvalidArgument, "cannot change"),
        ("t ALTER n TYPE BIGINT USING n + 1", Unsupported, "at USING"),
        ("t ALTER n TYPE BIGINT, d TEXT", InvalidArgument, "one column at a time"),
        ("t ALTER n SET NOT NULL", Unsupported, "where TYPE should be"),
        ("t ALTER p TYPE BIGINT", InvalidArgument, "partitioned by 'p'"),
        ("t RENAME p TO q", InvalidArgument, "partitioned by 'p'"),
        ("t DROP n, p", InvalidArgument, "partitioned by 'p'"),
        ("t DROP s.x", InvalidArgument, "last column of its struct"),
        ("one DROP n, m", InvalidArgument, "last column of its table"),
        ("t DROP n.x", NotFound, r"no column 'n\.x'"),
        ('t RENAME n TO "D"', AlreadyExists, "column 'D'"),
        ('t RENAME n TO "#row"', InvalidArgument, "start with #"),
    ):
        with pytest.raises(error, match=reason):
            sql(f"ALTER TABLE {change}")
    assert table_of(volume).metadata_location == version


def test_a_name_in_an_added_file_never_passes_to_another_column(sql, volume):
    sql("CREATE TABLE t (a BIGINT, b BIGINT, c BIGINT)")
    put_parquet(volume, "added.parquet", {"a": [1], "b": [2], "c": [3]})
    table_of(volume).add_files([f"s3://{volume.name}/added.parquet"])
    sql("ALTER TABLE t RENAME a TO z")
    sql("ALTER TABLE t DROP b")
    for change in ("RENAME c TO a", "ADD b BIGINT"):
        with pytest.raises(InvalidArgument, match="choose a new name"):
            sql(f"ALTER TABLE t {change}")
    assert sql("SELECT z, c FROM t") == [(1, 3)]


def test_the_table_of_a_topic_stays_able_to_take_records(sql, volume):
    sql("CREATE SCHEMA default")
    Warehouse(volume).create_table("default.t", RECORD_SCHEMA)
    sql("ALTER TABLE t SET TBLPROPERTIES ('holdfast.topic.clicks.offsets' = '{}')")
    with pytest.raises(FailedPrecondition, match="'_record_partition' must have the type int"):
        sql("ALTER TABLE t ALTER _record_partition TYPE BIGINT")


def test_types_are_declared_as_in_duckdb_or_spark(sql, volume):
    sql(
        "CREATE TABLE t (m MAP(TEXT, INT), n MAP<STRING, ARRAY<STRUCT<a: INT, decimal DECIMAL>>>, "
        "u UINTEGER NOT NULL, big UBIGINT, decimal NUMERIC COMMENT 'a > b: c')"
    )
    small = Decimal("0.0123456789")
    sql(
        f"INSERT INTO t VALUES (MAP {{'k': 1}}, MAP {{'k': [{{a: 2, decimal: {small}}}]}}, "
        f"{2**32 - 1}, {2**64 - 1}, {small})"
    )
    expected = [([("k", 1)], [("k", [{"a": 2, "decimal": small}])], 2**32 - 1, 2**64 - 1, small)]
    assert sql("SELECT * FROM t") == rows(table_of(volume).scan().to_arrow()) == expected


def test_no_change_drops_a_field_of_a_struct(sql):
    sql("CREATE TABLE t (n INT, s STRUCT(a INT, l STRUCT(b INT)[]))")
    for values in ("{a: 1, z: 2}", "{a: 1, l: [{b: 1, z: 2}]}"):
        for source in (f"SELECT 1, {values}", f"VALUES (1, NULL), (2, {values})"):
            with pytest.raises(InvalidArgument, match="has no field 'z'"):
                sql(f"INSERT INTO t {source}")
    with pytest.raises(InvalidArgument, match="has no field 'z'"):
        sql("INSERT INTO t (s) VALUES (?)", {"a": 1, "z": 2})
    sql("INSERT INTO t VALUES (1, {A: 1}), (2, DEFAULT), (?, (3, [{b: 4}]))", 3)
    merge = "MERGE INTO t USING (SELECT 9 AS n, {a: 1, z: 2} AS s) x ON t.n = x.n WHEN MATCHED"
    for change in (
        "UPDATE t SET s = {a: 1, l: [{b: 1, z: 2}]}",
        f"{merge} THEN UPDATE SET n = 0 WHEN NOT MATCHED THEN INSERT *",
    ):
        with pytest.raises(InvalidArgument, match="has no field 'z'"):
            sql(change)
    with pytest.raises(InvalidArgument, match=r"matching member.*STRUCT\(z "):
        sql("UPDATE t SET s = {a: 1, l: [{z: 2}]}")
    sql("UPDATE t SET s = {a: '7'} WHERE n = 1")
    assert sql("SELECT s.a FROM t ORDER BY n") == [(7,), (None,), (3,)]
