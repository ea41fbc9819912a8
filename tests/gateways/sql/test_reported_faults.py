"""Statements that a SQL engine has got wrong. Numbers are those of DataFusion's issue tracker."""

# ruff: noqa: DTZ001

import datetime as dt
import math

import pyarrow as pa
import pytest

from holdfast.errors import InvalidArgument
from holdfast_gateways.tables import Warehouse
from tests.support.sql.serving import put_parquet

PAIRS = "WITH p(k) AS (VALUES (3), (7)), q(k, g) AS (VALUES (3, 1), (3, 1), (NULL, 2))"
TOKYO = "TIMESTAMP '2022-02-02 09:00:00' AT TIME ZONE 'Asia/Tokyo'"
RIGHT = {
    24702: "SELECT count(*) = 1 FROM (VALUES (9), (70000)) t(n) WHERE TRY_CAST(n AS SMALLINT) > 2",
    25095: (
        "SELECT count(*) = 1 FROM (VALUES (TIMESTAMP '2022-02-02 09:00:00')) t(s) "
        f"WHERE s AT TIME ZONE 'Asia/Tokyo' = {TOKYO}"
    ),
    25284: (
        "SELECT count(*) = 1 FROM (VALUES (1), (2)) p(a) WHERE EXISTS (SELECT 1 FROM "
        "(SELECT * FROM (VALUES (1), (2)) q(b) WHERE b = a) q "
        "JOIN (FROM (VALUES (1), (2)) r(c) ORDER BY c LIMIT 1) r ON b = c)"
    ),
}

FILES = [
    {"n": [1, 2], "s": ["30", "5"], "x": [4.0, math.nan]},
    {"n": [3, None], "s": ["400", None], "x": [math.inf, None]},
]
NOON = "TIMESTAMP '2026-01-01 12:00:00'"
GAPS = "(VALUES (1, 1), (2, 2), (3, 3), (4, 4), (5, NULL), (6, NULL), (7, 7)) v(i, n)"
TRUE_OF_THE_FIRST_ROW = [
    "NOT (n IS DISTINCT FROM 2 AND false) AND s || 1 + 1 = '302'",
    "CAST(n AS DECIMAL(9, 1)) * 0.1 + 0.2 = 0.3",
    "CAST(n * 0.7 AS REAL) >= 0.7 AND CAST(n * 0.7 AS REAL) >= (SELECT 0.7)",
    "n * 1e-20 > CAST(0 AS DECIMAL(9, 2))",
    "-CAST('NaN' AS DOUBLE) * x > 1",
    "CAST(s AS VARCHAR(1)) = '3'",
    f"extract(epoch FROM {NOON} + INTERVAL '9.5 seconds' - {NOON}) = 9.5",
    "-(x * 0) IN (0, 5, 6, 7, 8)",
    f"{NOON} - TIMESTAMP '2025-01-01' > INTERVAL '1 day'",
    "extract(hour FROM DATE '2026-01-01' + INTERVAL '9 hours') = 9",
    f"CAST({NOON} AS TIMESTAMP(0)) + INTERVAL '0.5 seconds' > {NOON}",
    f"TIMESTAMP '9999-12-31' > {NOON}",
    f"extract(hour FROM ({NOON}::timestamptz AT TIME ZONE 'Asia/Tokyo')::timestamp) = 21",
]
COUNTS = {
    "t WHERE xor(n, n) IS NULL OR (n & -n) = 0": 1,
    "(SELECT min(x) AS m FROM t GROUP BY n > 2) WHERE m IN (4, CAST('inf' AS DOUBLE))": 2,
    "(SELECT sum(x) OVER (ORDER BY n DESC ROWS 0 PRECEDING) AS m FROM t) WHERE m = 4": 1,
    "t WHERE x > 5": 2,
    "t WHERE CAST(CAST(n * 0.6 AS DECIMAL(9, 1)) AS INT) = 1": 2,
    "t a JOIN t b ON round(CAST(a.n AS DECIMAL(9, 2)), 1) = CAST(b.n AS DECIMAL(9, 2))": 3,
    "t WHERE s = '5' AND '5' = s": 1,
    "t WHERE n NOT IN (4, 5, 6, 7) OR n NOT IN (8, 9, 10, 11)": 3,
    "t WHERE n + 0 IN (7, CASE WHEN n = 1 THEN NULL ELSE n END)": 2,
    "t WHERE NOT array_has([n, 8], 9)": 4,
    "t WHERE 5 NOT IN (SELECT n FROM t)": 0,
    "t WHERE 0 IN (SELECT count(*) FROM t u WHERE u.n = t.n)": 1,
    f"(SELECT rank() OVER (ORDER BY i) r FROM (FROM {GAPS} LIMIT 3 OFFSET 2)) WHERE r > 0": 3,
    f"(SELECT lead(n, 2 IGNORE NULLS) OVER (ORDER BY i) AS m FROM {GAPS}) WHERE m = 7": 1,
    "(SELECT count(*) OVER (w ORDER BY n) c FROM t WINDOW w AS (PARTITION BY n)) WHERE c = 1": 4,
    "(SELECT DISTINCT i FROM (VALUES (INTERVAL '1 day'), (INTERVAL '24 hours')) v(i))": 1,
    "(SELECT y FROM (SELECT unnest([x, -x]) AS y FROM t WHERE n = 2) GROUP BY y)": 1,
    "(SELECT floor(random() * 2) AS r FROM range(99)) WHERE r BETWEEN 0.25 AND 0.75": 0,
    "range(99) WHERE floor(random() * 2) BETWEEN 0.25 AND 0.75": 0,
}
TRUE_QUERIES = [
    "SELECT min(s::bigint) = 5 AND max(s::bigint) = 400 FROM t",
    "SELECT max(n) = 9 FROM t FULL JOIN (SELECT 9 AS n) u USING (n)",
    "SELECT count(a.s) = 1 AND count(b.s) = 0 FROM t b RIGHT JOIN t a ON a.n + 1 = b.n "
    "WHERE b.s IS NULL AND a.n > 0",
    "SELECT a.n = 3 FROM t a LEFT JOIN t b ON a.s = b.s AND b.n = 3 ORDER BY b.n, a.n LIMIT 1",
    "WITH q AS (SELECT random() AS r) SELECT a.r = b.r FROM q a, q b",
    f"SELECT lag(i, -2) OVER (ORDER BY i ROWS 1 PRECEDING) = 3 FROM {GAPS} ORDER BY i LIMIT 1",
    "SELECT bool_and(s = {r: f}) FROM "
    "(SELECT s, s['r'] AS f FROM (SELECT {r: random()} AS s FROM range(9)))",
    "SELECT min(n) + max(n * 2) = 7 FROM t",
    "SELECT count(a.k + a.y + b.k + b.y) = 1 FROM (VALUES (1, 1, 2)) a(k, x, y) "
    "JOIN (VALUES (1, 2, 1)) b(k, x, y) ON a.k = b.k AND a.x < b.x",
    "SELECT avg(v) OVER (ORDER BY i ROWS 1 PRECEDING) = 21 "
    "FROM (VALUES (0, 9.96921e36), (1, 20.5), (2, 21.5)) r(i, v) ORDER BY i DESC LIMIT 1",
]


def test_right_answers_on_files_with_nulls_and_nan(sql, volume):
    for number, columns in enumerate(FILES):
        put_parquet(volume, f"{number}.parquet", columns)
    files = "WITH t AS (SELECT * FROM 'holdfast://./*.parquet')"
    for query in [
        *(f"SELECT {it} FROM t WHERE n = 1" for it in TRUE_OF_THE_FIRST_ROW),
        *(f"SELECT count(*) = {count} FROM {rows}" for rows, count in COUNTS.items()),
        *TRUE_QUERIES,
    ]:
        assert sql(f"{files} FROM ({query})") == [(True,)], query
    for overflow in (f"n * {2**62} * 2", f"sum(n + {2**62})", f"DATE '2026-01-01' + n * {2**32}"):
        with pytest.raises(InvalidArgument, match=r"CAST|cast"):
            sql(f"{files} SELECT {overflow} FROM t")


def test_right_answers(sql):
    for number, query in RIGHT.items():
        assert sql(query) == [(True,)], number


def test_the_access_to_a_field_keeps_a_computed_column(sql, volume):
    """DataFusion's issue 25414."""
    put_parquet(volume, "t.parquet", {"n": [1], "s": [{"f": 7}]})
    rows = "(SELECT n + 100 AS n, s FROM 'holdfast://./t.parquet' LIMIT 5) t"
    for field in ("s['f']", "s.f", "t.s.f", "struct_extract(s, 'f')"):
        assert sql(f"SELECT n, {field} FROM {rows}") == [(101, 7)]


@pytest.mark.parametrize(
    "query",
    [
        "SELECT 1 FROM q WHERE g > 5",
        "SELECT count(*) + 1 FROM q HAVING count(*) > 5",
        "SELECT count(*) FROM q LIMIT 0",
        "SELECT count(*) FROM q WHERE q.k = p.k HAVING count(*) > 5",
        "SELECT MAP {'a': 1} FROM q WHERE g > 5",
    ],
)
def test_a_scalar_subquery_without_a_row_is_null(sql, query):
    assert sql(f"{PAIRS} SELECT ({query}), ({query}) IS NULL FROM p") == [(None, True)] * 2


def test_correlated_subqueries_with_rollups_and_outer_joins(sql):
    for condition, keys in {
        "EXISTS (SELECT 1 FROM q WHERE q.k = p.k GROUP BY ROLLUP (g))": [3, 7],
        "EXISTS (SELECT 1 FROM p o LEFT JOIN (SELECT g FROM q WHERE k = p.k) z ON true)": [3, 7],
    }.items():
        assert sql(f"{PAIRS} SELECT k FROM p WHERE {condition} ORDER BY k") == [*zip(keys)]


def test_the_top_rows_of_a_join_come_from_the_right_table(sql, volume):
    """DataFusion's issue 25296."""
    tables = {
        "a": {"i": range(40_000), "v": range(100_000, 140_000)},
        "b": {"i": range(30_000), "v": range(30_000, 0, -1)},
        "c": {"i": range(25_000)},
    }
    for name, columns in tables.items():
        put_parquet(volume, f"{name}.parquet", columns, row_group_size=5000)
    a, b, c = (f"'holdfast://./{it}.parquet' {it}" for it in tables)
    query = f"SELECT a.v + 0, b.v FROM {a} JOIN {b} ON a.i = b.i JOIN {c} ON b.i = c.i"
    assert sql(f"{query} ORDER BY b.v LIMIT 1") == [(124_999, 5001)]


def test_the_names_and_types_of_columns(gateway, library):
    rows = "(SELECT 1::int AS k, 2::int AS v)"
    result = library.sql(f"SELECT *, a.v * b.v, -a.v FROM {rows} a LEFT JOIN {rows} b USING (k)")
    assert result.column_names == ["k", "v", "v", "(a.v * b.v)", "(-(a.v))"]
    assert result.schema.types == [pa.int32()] * 5
    named = f'SELECT "sum(v)" + 1 AS n FROM (SELECT sum(v) FROM {rows} a)'
    assert library.sql(named).to_pylist() == [{"n": 3}]
    with pytest.raises(InvalidArgument, match="Ambiguous"):
        library.sql(f"SELECT v FROM {rows} a, {rows} b")


def test_texts_and_names_keep_their_quotes(gateway, library):
    text = "a''b\\'".replace("'", "''")
    result = library.sql(f"""SELECT - -1 AS "a\"\"\"\"b", '{text}' AS "{{0}}" """)
    assert result.to_pylist() == [{'a""b': 1, "{0}": "a''b\\'"}]


def test_the_longest_interval_keeps_its_months(sql):
    query = "SELECT DATE '2026-01-01' + greatest(INTERVAL '700 hours', INTERVAL '1 month')"
    assert sql(query) == [(dt.datetime(2026, 2, 1),)]


def test_timestamptz_is_stored_with_a_zone(sql, volume):
    sql("CREATE TABLE t (at TIMESTAMPTZ, other TIMESTAMP WITH TIME ZONE, plain TIMESTAMP)")
    sql("CREATE TABLE u AS SELECT now() AS at")
    tables = (Warehouse(volume).load_table(f"default.{it}") for it in "tu")
    types = [str(field.field_type) for it in tables for field in it.schema().fields]
    assert types == ["timestamptz", "timestamptz", "timestamp", "timestamptz"]


@pytest.mark.full
def test_long_chains_as_programs_write_them(sql):
    condition = " OR ".join(f"value = {it}" for it in range(0, 2000, 2))
    assert sql(f"SELECT count(*) FROM range(9) r(value) WHERE {condition}") == [(5,)]
    rows = " UNION ALL ".join(f"SELECT {it} AS n" for it in range(600))
    assert sql(f"SELECT count(*) FROM ({rows})") == [(600,)]
