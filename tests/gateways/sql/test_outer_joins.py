"""A column that is constant on one side of an outer join also has nulls after the join."""

import duckdb
import pytest

from holdfast import SqlStats
from tests.support.sql.serving import put_parquet

FILE = "'holdfast://./t.parquet'"
FLAGGED = "(SELECT k, 1 AS n FROM t WHERE k IN (2, 5))"
JOINS = (
    "t a LEFT JOIN t b ON a.k = b.k AND b.n = 5",
    "t a FULL JOIN (SELECT * FROM t WHERE n = 5) b ON a.k = b.k",
    f"{FLAGGED} b RIGHT JOIN t a USING (k)",
    f"t a LEFT JOIN {FLAGGED} b USING (k) FULL JOIN t c USING (k)",
    f"t c JOIN (t a LEFT JOIN {FLAGGED} b ON a.k = b.k) ON c.k = a.k",
    f"t a LEFT JOIN (t c JOIN {FLAGGED} b ON c.k = b.k) ON c.k = a.k",
    f"t a CROSS JOIN LATERAL (SELECT * FROM t WHERE k = a.k) c LEFT JOIN {FLAGGED} b ON c.k = b.k",
)
QUERIES = (
    "SELECT a.k FROM {0} WHERE b.n IS NULL AND (a.n > 2 OR a.k = 0) AND random() < 2 ORDER BY 1",
    "SELECT a.k FROM {0} WHERE b.n > 0 AND a.k IN (SELECT k + 3 FROM t) ORDER BY 1",
    "SELECT a.k, b.n FROM {0} ORDER BY b.n, a.k LIMIT 4",
    "SELECT count(*) OVER (PARTITION BY b.n) FROM {0} ORDER BY a.k",
    "SELECT array_agg(a.k ORDER BY b.n, a.k) FROM {0}",
    "SELECT b.n, count(*) FROM {0} GROUP BY b.n ORDER BY 1",
    "SELECT count(*) FROM (SELECT b.n FROM {0} UNION SELECT b.n FROM {0}) u",
    "SELECT x FROM (SELECT a.k AS x, b.n AS y FROM {0}) s ORDER BY y, x",
)
OTHER_FORMS = (
    "SELECT j.* FROM t LEFT JOIN ((SELECT 1 AS k) a JOIN t USING (k)) j ON t.k = j.k ORDER BY t.k",
    "SELECT j.* FROM ((SELECT 1 AS k) a FULL JOIN (SELECT 2 AS k) b USING (k)) j ORDER BY 1",
    "SELECT j.k FROM (t a LEFT JOIN t b USING (k)) j ORDER BY 1",
    "SELECT count(*) FROM (t a JOIN t b ON a.k = b.k) j",
    "SELECT * FROM t a LEFT JOIN (SELECT 5 AS k, 1 AS m) b USING (k) ORDER BY m, k",
    "SELECT j.k FROM (t LEFT JOIN (SELECT 5 AS m) b ON k = m) j ORDER BY j.m, j.k",
    "SELECT * FROM t LEFT JOIN (SELECT count(*) - 4 FROM t) ON k = 5 ORDER BY 3, 1",
    f"SELECT k, (SELECT count(b.n) FROM t a LEFT JOIN {FLAGGED} b USING (k) WHERE a.k = o.k) "
    "FROM t o ORDER BY k",
    "SELECT k FROM t o WHERE EXISTS (SELECT 1 FROM (SELECT * FROM t z WHERE z.k = o.k) a "
    f"LEFT JOIN {FLAGGED} b ON a.k = b.k WHERE b.n IS NULL) ORDER BY k",
)


@pytest.fixture
def over_rows(sql, volume):
    put_parquet(volume, "t.parquet", {"k": range(9), "n": range(9)}, row_group_size=2)
    return lambda query: sql(f"WITH t AS (SELECT * FROM {FILE}) {query}")


def test_answers_equal_those_of_duckdb(over_rows):
    with duckdb.connect() as duck:
        duck.execute("CREATE TABLE t AS SELECT range AS k, range AS n FROM range(9)")
        for query in (*(it.format(join) for it in QUERIES for join in JOINS), *OTHER_FORMS):
            assert over_rows(query) == duck.sql(query).fetchall(), query


def test_a_filter_on_the_side_with_nulls_still_skips_row_groups(sql, volume):
    size = put_parquet(volume, "t.parquet", {"k": range(400_000)}, row_group_size=10_000)
    joins = f"range(9) a(k) LEFT JOIN {FILE} b ON a.k = b.k % 9 LEFT JOIN range(9) c(j) ON j = a.k"
    stats = SqlStats()
    assert sql(f"SELECT a.k FROM {joins} WHERE b.k = 14 AND j > 0", stats=stats) == [(5,)]
    assert stats.scanned_bytes < size / 4


def test_a_long_filter_after_an_outer_join(over_rows):
    condition = " AND ".join(f"b.n <> {it}" for it in range(1, 300))
    assert over_rows(f"SELECT a.k FROM t a LEFT JOIN t b ON a.k = b.k WHERE {condition}") == [(0,)]
