"""Wrong results from DataFusion's issue tracker that no probe and no random statement covers."""

import datetime as dt

import pyarrow as pa
import pytest

from holdfast.errors import InvalidArgument, Unsupported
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


def test_right_answers(sql):
    for number, query in RIGHT.items():
        assert sql(query) == [(True,)], number


def test_the_access_to_a_field_keeps_a_computed_column(sql, volume):
    """DataFusion's issue 25414."""
    put_parquet(volume, "t.parquet", {"n": [1], "s": [{"f": 7}]})
    rows = "(SELECT n + 100 AS n, s FROM 'holdfast://./t.parquet' LIMIT 5) t"
    for field in ("s['f']", "s.f", "t.s.f", "get_field(s, 'f')"):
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


def test_refusals_name_a_way_round(sql):
    for condition, advice in {
        "EXISTS (SELECT 1 FROM q WHERE q.k = p.k GROUP BY ROLLUP (g))": "or use a join",
        "EXISTS (SELECT 1 FROM p o LEFT JOIN (SELECT g FROM q WHERE k = p.k) z ON true)": "WHERE",
        "floor(random() * 2) BETWEEN 0.25 AND 0.75": "select it in a subquery",
    }.items():
        with pytest.raises(Unsupported, match=advice):
            sql(f"{PAIRS} SELECT k FROM p WHERE {condition}")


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


def test_corrections_keep_the_names_and_types_of_columns(gateway, library):
    rows = "(SELECT 1::int AS k, 2::int AS v)"
    result = library.sql(f"SELECT *, a.v * b.v, -a.v FROM {rows} a LEFT JOIN {rows} b USING (k)")
    assert result.column_names == ["k", "v", "v", "a.v * b.v", "(- a.v)"]
    assert result.schema.types == [pa.int32()] * 5
    named = f'SELECT "sum(a.v)" + 1 AS n FROM (SELECT sum(v) FROM {rows} a)'
    assert library.sql(named).to_pylist() == [{"n": 3}]
    with pytest.raises(InvalidArgument, match="Ambiguous"):
        library.sql(f"SELECT v FROM {rows} a, {rows} b")


def test_texts_and_names_keep_their_quotes(gateway, library):
    text = "a''b\\'".replace("'", "''")
    result = library.sql(f"""SELECT - -1 AS "a\"\"\"\"b", '{text}' AS "{{0}}" """)
    assert result.to_pylist() == [{'a""b': 1, "{0}": "a''b\\'"}]


def test_the_longest_interval_keeps_its_months(sql):
    query = "SELECT DATE '2026-01-01' + greatest(INTERVAL '700 hours', INTERVAL '1 month')"
    assert sql(query) == [(dt.date(2026, 2, 1),)]


def test_timestamptz_is_stored_with_a_zone(sql, volume):
    sql("CREATE TABLE t (at TIMESTAMPTZ, other TIMESTAMP WITH TIME ZONE, plain TIMESTAMP)")
    sql("CREATE TABLE u AS SELECT now() AS at")
    tables = (Warehouse(volume).load_table(f"default.{it}") for it in "tu")
    types = [str(field.field_type) for it in tables for field in it.schema().fields]
    assert types == ["timestamptz", "timestamptz", "timestamp", "timestamptz"]


@pytest.mark.full
def test_long_chains_as_programs_write_them(sql):
    condition = " OR ".join(f"value = {it}" for it in range(0, 2000, 2))
    assert sql(f"SELECT count(*) FROM range(9) WHERE {condition}") == [(5,)]
    rows = " UNION ALL ".join(f"SELECT {it} AS n" for it in range(600))
    assert sql(f"SELECT count(*) FROM ({rows})") == [(600,)]
