"""Constants, parameters and clauses give the right answer or a clear error."""

# ruff: noqa: DTZ001, DTZ901

import datetime as dt
import math
import uuid
from decimal import Decimal

import pyarrow as pa
import pytest

from holdfast.errors import InvalidArgument, Unsupported
from holdfast_gateways.tables import Warehouse
from tests.support.sql.serving import put_parquet

LARGE = "99999999999999.99"
ID = uuid.UUID("5ff07f84-d762-44c5-b46e-ba70f375d3f9")


def test_numbers_are_exact_where_they_meet_decimals(sql):
    sql("CREATE TABLE t (n INT, d DECIMAL(38, 18), f DOUBLE)")
    sql(f"INSERT INTO t VALUES (1, 1.1, -0.12345678901234568), (2, -{LARGE}, CAST('NaN' AS REAL))")
    sql(f"INSERT INTO t SELECT 3, {LARGE}, 0.12345678901234568")
    sql("INSERT INTO t VALUES (4, ?, ?)", 1.1, 1.1)
    sql("UPDATE t SET d = d * (1 - 0.1) + 0.01 WHERE n = 4")
    assert sql("SELECT d FROM t ORDER BY n") == [*zip(map(Decimal, ("1.1", f"-{LARGE}", LARGE, 1)))]
    for condition, expected in {
        f"d = {LARGE}": [3],
        "d = 99999999999999.98": [],
        f"d BETWEEN 1.1 AND {LARGE} AND f < 0.2": [1, 3],
        f"d IN (1.1, -{LARGE})": [1, 2],
        "f IN (0.12345678901234568, -0.12345678901234568) AND d > 0.5": [1, 3],
        "CASE WHEN f < 0 THEN 1.1 ELSE -d END = d": [1],
        "coalesce(f, 0.5) > 0.5 * 4": [2],
    }.items():
        assert sql(f"SELECT n FROM t WHERE {condition} ORDER BY n") == [*zip(expected)], condition
    assert sql("SELECT CAST(1.1 AS DECIMAL(38, 18)), 1.2::decimal(38, 18)") == [
        (Decimal("1.1"), Decimal("1.2"))
    ]
    assert sql(f"SELECT {LARGE}, {2**70 + 1}") == [(Decimal(LARGE), 2**70 + 1)]


def test_other_numbers_stay_doubles(sql):
    sql("CREATE TABLE t AS SELECT 1 AS n, CAST(1 AS DECIMAL(9, 2)) AS d")
    found = sql("SELECT 1.5, n / 3.0, 100.0 * n / 3, CASE WHEN d > 0 THEN 0.5 END, 1e300, d FROM t")
    assert repr(found) == repr([(1.5, 1 / 3, 100 / 3, 0.5, 1e300, Decimal("1.00"))])


def test_a_table_that_is_created_from_fractions_rounds_no_later_value(sql):
    sql("CREATE TABLE t AS SELECT 0.5 AS f, [0.5] AS many, 0.5::decimal(9, 2) * 1.5 AS d")
    sql("INSERT INTO t VALUES (12.125, [12.125], 1)")
    assert repr(sql("SELECT * FROM t WHERE f > 1")) == repr([(12.125, [12.125], Decimal("1.000"))])


def test_divisions_and_long_factors_keep_their_places_beside_decimals(sql):
    sql("CREATE TABLE t (n INT, d DECIMAL(10, 2), f DOUBLE)")
    sql("INSERT INTO t VALUES (1, 1.25, 1.0 / 3)")
    sql("INSERT INTO t SELECT 1, 1.25, (n * 1.0) / nullif(3.0, 0) FROM t")
    for expression, expected in {
        "f": 1 / 3,
        "d * (1 / 30000.0)": 1.25 * (1 / 30000),
        "count(d) OVER () / 7.0": 2 / 7,
        "d * 0.017453292519943295e0 * 0.017453292519943295 * 0.5": 1.25 * math.radians(1) ** 2 / 2,
        "count(*) OVER (ORDER BY d RANGE BETWEEN 1.5 PRECEDING AND CURRENT ROW)": 2,
    }.items():
        assert sql(f"SELECT {expression} FROM t") == [(pytest.approx(expected, rel=1e-15),)] * 2
    assert sql("SELECT n * 1.5 + sum(d) FROM t GROUP BY n * 1.5") == [(4.0,)]
    assert sql("SELECT count(*) FROM t WHERE (d, n) = (1.25, 1)") == [(2,)]


def test_the_optimizer_changes_no_comparison(sql):
    sql("CREATE TABLE t AS SELECT 1.25::decimal(9, 2) AS d, 1 AS n, NULL::text AS k")
    for condition, count in {
        "CAST(d AS INT) = 1": 1,
        "d::int > 1": 0,
        "CAST(d AS DECIMAL(9, 1)) IN (1.3, 2, 3, 4)": 1,
        "n IN (1, 3) AND n NOT IN (2, NULL)": 0,
        "k NOT IN ('a', 'b', 'c', 'd') OR k NOT IN ('e', 'f', 'g', 'h')": 0,
    }.items():
        assert sql(f"SELECT count(*) FROM t WHERE {condition}") == [(count,)], condition


def test_declared_structs_and_comments(sql, volume):
    sql("CREATE TABLE t (n INT COMMENT 'it''s', s STRUCT<comment TEXT, b ARRAY<INT>>, m INT)")
    fields = Warehouse(volume).load_table("default.t").schema().fields
    assert [(it.name, it.doc) for it in fields] == [("n", "it's"), ("s", None), ("m", None)]


def test_distant_times(sql):
    sql("CREATE TABLE t (at TIMESTAMP)")
    sql("INSERT INTO t VALUES ('9999-12-31'), (TIMESTAMP '0001-01-01 00:00:00')")
    for value in ("'9999-12-31'", "TIMESTAMP '9999-12-31'", "'9999-12-31'::timestamp"):
        assert sql(f"SELECT at FROM t WHERE at = {value}") == [(dt.datetime(9999, 12, 31),)]
    for condition in ("BETWEEN '2019-01-01' AND '9999-12-31'", "IN ('9999-12-31', '2020-01-01')"):
        assert sql(f"SELECT count(*) FROM t WHERE at {condition}") == [(1,)]
    far = dt.datetime(9999, 12, 31)
    assert sql("SELECT TRY_CAST('9999-12-31' AS TIMESTAMP), ?::timestamp", far) == [(far, far)]
    sql("CREATE TABLE far AS SELECT DATE '1970-01-01' + 3000000 AS day")
    days = "SELECT day - DATE '1970-01-01' FROM far WHERE day > '2026-01-01'"
    assert sql(days) == [(3_000_000,)]


def test_uuids_compare_with_text(sql, volume):
    sql("CREATE TABLE t (id UUID, name TEXT) PARTITIONED BY (bucket(4, id))")
    sql(f"INSERT INTO t VALUES ('{ID}', '{ID}'), (?, 'b'), (?, 'c')", uuid.UUID(int=1), None)
    for condition in (
        f"id = '{ID}'",
        f"id IN ('{str(ID).upper()}', '{uuid.UUID(int=2)}')",
        f"id = CAST('{ID}' AS UUID)",
        f"id = UUID '{ID}' AND '{ID}'::uuid = id",
        f"CAST(t.id AS TEXT) = '{ID}'",
        "id::text = name",
        f"name = '{ID}'",
    ):
        assert sql(f"SELECT id FROM t WHERE {condition}") == [(ID.bytes,)], condition
    for value in (ID, str(ID), ID.bytes):
        assert sql("SELECT name FROM t WHERE id = ?", value) == [(str(ID),)]
    with pytest.raises(InvalidArgument):
        sql("SELECT CAST('5ff0' AS UUID)")
    assert sql("SELECT name FROM t WHERE id = ?", pa.scalar(None, pa.string())) == []
    assert sql("SELECT CAST(? AS UUID)", ID) == [(ID.bytes,)]
    twice = "SELECT CAST(id AS TEXT) FROM (SELECT CAST(max(id) AS TEXT) AS id FROM t)"
    assert sql(twice) == [(str(ID),)]
    assert sql(twice.replace("max(id)", "id").replace("t)", "t WHERE name > 'b')")) == [(None,)]
    with pytest.raises(InvalidArgument, match="CAST a UUID"):
        sql("COPY t TO 'holdfast://./t.csv'")
    sql("CREATE TABLE copy AS SELECT t.id AS other FROM t WHERE name = 'b'")
    copy = Warehouse(volume).load_table("default.copy")
    assert copy.scan().to_arrow()["other"].to_pylist() == [uuid.UUID(int=1)]


@pytest.mark.variations
@pytest.mark.parametrize(
    "value",
    [
        *(True, 2**62, 0.1, "it's", b"\0\xff", Decimal(LARGE), [1, None], {"a": 1}),
        *(
            dt.date.max,
            dt.datetime.max,
            dt.time(1, 2, 3, 4),
            dt.datetime(2026, 1, 1, tzinfo=dt.UTC),
        ),
    ],
    ids=lambda value: type(value).__name__,
)
def test_a_parameter_of_each_type_in_each_statement(sql, value):
    assert sql("SELECT ? AS a, ? AS b", value, None) == [(value, None)]
    sql("CREATE TABLE t AS SELECT 1 AS n, ? AS v", value)
    sql("INSERT INTO t VALUES (2, ?), (?, ?)", value, 3, None)
    sql("INSERT INTO t SELECT 4, ? UNION ALL SELECT ?, ?", None, 5, value)
    assert sql("UPDATE t SET v = ? WHERE n = ?", value, 3) == [(1,)]
    assert sql("UPDATE t SET v = ? WHERE n = 1 AND v = ?", None, value) == [(1,)]
    assert sql("DELETE FROM t WHERE v = ?", None) == [(0,)]
    assert sql("DELETE FROM t WHERE n = 2 AND v = ?", value) == [(1,)]
    assert sql("COPY (SELECT n, coalesce(v, ?) AS v FROM t) TO 'holdfast://./a.parquet'", value)
    assert sql("SELECT v FROM 'holdfast://./a.parquet'") == [(value,)] * 4
    assert sql("SELECT v FROM t ORDER BY n") == [(None,), (value,), (None,), (value,)]
    sql("INSERT OVERWRITE t VALUES (?, ?)", None, value)
    assert sql("SELECT * FROM t") == [(None, value)]


def test_parameters_where_their_type_is_needed_first(sql):
    assert sql("SELECT sum(?) FROM range(?)", 2, 3) == [(6,)]
    assert sql("SELECT unnest(?)", ["a", "b"]) == [("a",), ("b",)]
    assert sql("SELECT ? + ?, -?, upper(?) LIMIT ?", 1, 2.5, 1, None, 1) == [(3.5, -1, None)]
    with pytest.raises(InvalidArgument, match="nowhere"):
        sql("SELECT nowhere + ?", 1)


def test_a_clause_that_would_be_ignored_is_refused(sql):
    sql("CREATE TABLE t AS SELECT 1 AS n")
    for query in [
        "SELECT * FROM (SELECT 1) AS s SAMPLE 0.5",
        "SELECT * FROM t FOR UPDATE",
        "SELECT * FROM t FOR JSON AUTO",
        "SELECT * FROM t PREWHERE n = 1",
        "SELECT * FROM t WITH (NOLOCK)",
        "SELECT * FROM t SETTINGS max_threads = 1",
        "SELECT * FROM t FORMAT JSON",
        "SELECT * FROM t START WITH n = 1 CONNECT BY n = 2",
        "SELECT * FROM t AT (VERSION => 1)",
        "SELECT n FROM t GROUP BY n WITH ROLLUP",
        "SELECT abs(n) FILTER (WHERE false) FROM t",
        "SELECT sum(1)(n) FROM t",
        "DELETE FROM t WHERE n IN (SELECT n FROM t PREWHERE n = 1)",
        "DELETE FROM t USING u",
        "DELETE FROM t WHERE n = 1 RETURNING n",
        "UPDATE t SET n = u.n FROM t AS u",
        "INSERT INTO t VALUES (1) ON CONFLICT DO NOTHING",
        "INSERT INTO t SELECT 1, 2",
        "WITH gone AS (DELETE FROM t RETURNING n) SELECT * FROM gone",
        "CREATE TABLE u (a INT) CLUSTER BY (a)",
        "ROLLBACK",
    ]:
        with pytest.raises(InvalidArgument):
            sql(query)
    assert sql("SELECT * FROM t") == [(1,)]


def test_clauses_that_change_the_rows_are_heeded(sql):
    sql("CREATE TABLE t AS SELECT range AS n, 1 AS x FROM range(10)")
    assert sql("SELECT count(*) FROM t TABLESAMPLE (3 ROWS)") == [(3,)]
    assert sql("INSERT INTO t SELECT * FROM t TABLESAMPLE (1 ROWS)") == [(1,)]
    assert sql("SELECT * FROM range(5, 7) WITH ORDINALITY") == [(5, 1), (6, 2)]
    assert sql("SELECT * ILIKE '%X%' FROM t LIMIT 1") == [(1,)]
    assert sql("SELECT x FROM t EXCEPT ALL SELECT 1 FROM range(9)") == [(1,), (1,)]


def test_what_could_mean_two_things_is_refused_with_both(sql):
    for expression, parameters, advice in [
        ("2 ^ 3", (), r"xor\(A, B\) or pow\(A, B\)"),
        ("1 | 2 & 4", (), r"A \| \(B & C\) or \(A \| B\) & C"),
        (r"'a%' LIKE 'a\%'", (), "ESCAPE"),
        ("'a%' NOT ILIKE ? || '%'", ["a\\"], "ESCAPE"),
        ("'ab' SIMILAR TO 'a%'", (), "LIKE, or ~"),
        ("0x10", (), "X'1F' for bytes"),
    ]:
        with pytest.raises(Unsupported, match=advice):
            sql(f"SELECT {expression}", *parameters)
    settled = r"1 | (2 & 4), (1 | 2) & 4, 1 & 3 | 4, '^' || 'a', 'a%' LIKE 'a\%' ESCAPE '\'"
    assert sql(f"SELECT {settled}") == [(1, 0, 5, "^a", True)]


def test_bytes_and_text_are_converted_as_utf8(sql):
    text = '"é\\x41"'
    sql("CREATE TABLE t (raw BYTEA, words TEXT)")
    sql("INSERT INTO t VALUES (?, ?)", text, text.encode())
    sql("INSERT INTO t SELECT words, raw FROM t")
    casts = "CAST(raw AS TEXT), (raw || raw)::varchar(7), [raw][1]::text, words::bytea"
    assert sql(f"SELECT {casts} FROM t") == [(text, text, text, text.encode())] * 2
    with pytest.raises(InvalidArgument, match="UTF"):
        sql("SELECT CAST(? AS TEXT)", b"\xff")
    assert sql("SELECT TRY_CAST(? AS TEXT)", b"\xff") == [(None,)]


def test_each_value_of_an_insert_gets_its_column_s_type(sql):
    sql("CREATE TABLE t (code TEXT, at TIMESTAMP)")
    sql("INSERT INTO t VALUES ('007', DATE '2026-01-01'), (8, '2026-01-01 10:00'), (DEFAULT, NULL)")
    assert sql("SELECT code, hour(at) FROM default.t ORDER BY at") == [
        ("007", 0),
        ("8", 10),
        (None, None),
    ]


def test_such_words_can_still_be_names(sql):
    sql("CREATE TABLE sample (format INT, prewhere INT, settings INT, comment TEXT)")
    sql("INSERT INTO sample (format, prewhere, comment) VALUES (1, 2, 'FOR UPDATE')")
    query = "SELECT prewhere, comment FROM sample s WHERE settings IS NULL ORDER BY format DESC"
    assert sql(query) == [(2, "FOR UPDATE")]
    assert sql("WITH cube AS (SELECT 1 AS n) SELECT abs((SELECT n FROM cube LIMIT 1))") == [(1,)]


def test_a_cast_to_a_length_cuts_the_text(sql):
    query = "SELECT CAST('abcd' AS VARCHAR(3)), upper('ab' || 'c')::char(2), 12.5::int::varchar(1)"
    assert sql(query) == [("abc", "AB", "1")]
    query = "SELECT count(*) FILTER (WHERE true)::varchar(1), DATE '2026-01-02'::varchar(4)"
    assert sql(f"{query}, sum(12) OVER ()::char(1) FROM range(20)") == [("2", "2026", "1")]


def test_not_in_heeds_nulls(sql, volume):
    put_parquet(volume, "a.parquet", {"n": [1, 2, None]})
    put_parquet(volume, "b.parquet", {"m": [1, None]})
    listed = "(SELECT m FROM 'holdfast://./b.parquet')"
    for condition, expected in {
        f"n NOT IN {listed}": [],
        f"3 NOT IN {listed}": [],
        f"n NOT IN {listed} OR n = 1": [1],
        f"NOT (n IN {listed} AND n > 0)": [],
        f"(n IN {listed}) IS NULL": [2, None],
        f"n NOT IN {listed[:-1]} WHERE m IS NULL OR m > n)": [],
    }.items():
        found = sql(f"SELECT n FROM 'holdfast://./a.parquet' WHERE {condition} ORDER BY n")
        assert found == [*zip(expected)], condition


def test_no_row_is_silently_missed(sql):
    sql("CREATE TABLE t (n BIGINT) PARTITIONED BY (truncate(10, n))")
    sql("INSERT INTO t VALUES (1), (-2)")
    with pytest.raises(InvalidArgument, match="too low"):
        sql("INSERT INTO t VALUES (?)", -(2**63) + 1)
    same = "FROM t u WHERE u.n = t.n"
    assert sql(f"DELETE FROM t WHERE NOT EXISTS (SELECT count(*) {same} + 7)") == [(0,)]
    assert sql(f"DELETE FROM t WHERE EXISTS (SELECT 1 {same} LIMIT 1 OFFSET 1)") == [(0,)]
    assert sql(f"SELECT count(*) FROM t WHERE EXISTS (SELECT 1 {same})") == [(2,)]


def test_equal_constants_on_either_side_do_not_contradict(sql):
    assert sql("SELECT value FROM range(3) r(value) WHERE value = 1 AND 1 + 0 = value") == [(1,)]
    assert sql("SELECT value FROM range(3) r(value) WHERE value = 1 AND 1 + 1 = value") == []


def test_a_sum_keeps_its_name_and_type_and_does_not_wrap(sql, library):
    query = "SELECT sum(value), sum(DISTINCT value % 2) FILTER (WHERE value > 0), sum(0.5) {}"
    result = library.sql(query.format("FROM range(4) r(value)"))
    assert result.schema.types == [pa.int64(), pa.int64(), pa.float64()]
    assert result.column_names[0] == 'sum("value")'
    assert list(result.to_pylist()[0].values()) == [6, 1, 2.0]
    assert sql("SELECT sum(sum(value)) OVER () FROM range(4) r(value) GROUP BY value % 2") == [
        (6,),
        (6,),
    ]
    for rest in (")", " ORDER BY value)", "), count(*)"):
        with pytest.raises(InvalidArgument, match="out of range"):
            sql(f"SELECT sum({2**62} + value{rest} FROM range(2) r(value)")


def test_other_engines_get_no_bounds_that_leave_out_values(sql, volume):
    properties = "TBLPROPERTIES ('write.parquet.row-group-limit' = '1')"
    rows = "SELECT 1 AS n, 'a' AS s, 1e0 AS f UNION ALL SELECT 2, ?, ?"
    sql(f"CREATE TABLE t {properties} AS {rows}", "z" * 5000, math.nan)
    table = Warehouse(volume).load_table("default.t")
    (task,) = table.scan(row_filter="s > 'b'").plan_files()
    assert task.file.upper_bounds.keys() == {1}
