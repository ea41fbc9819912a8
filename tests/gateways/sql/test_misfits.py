"""A statement that would miss the values of error rows does not look complete."""

import pytest

from holdfast import IncompleteResultWarning, SqlStats
from tests.support.client.command_runner import runner
from tests.support.gateways.console_user import User
from tests.support.sql.serving import running_gateway


@pytest.fixture
def orders(sql):
    """Has one file of each kind: without errors, with a misfit, and with invalid JSON."""
    sql(
        "CREATE TABLE t (price BIGINT, shop TEXT, _record_offset BIGINT, _record_value BLOB, "
        "_record_error TEXT, _record_misfits TEXT[]) "
        "TBLPROPERTIES ('holdfast.topic.orders.offsets' = '{}')"
    )
    sql("INSERT INTO t (price, shop, _record_offset) VALUES (10, 'a', 0), (20, 'b', 1)")
    sql("""INSERT INTO t VALUES (NULL, 'b', 2, '{"price": 4.5}', 'a fraction', ['price'])""")
    sql("INSERT INTO t VALUES (NULL, NULL, 3, '{', 'invalid JSON', NULL)")


def test_a_warning_counts_the_rows_that_filters_do_not_exclude(orders, sql):
    stats = SqlStats()
    for statement, text in {
        "SELECT sum(price) FROM t": "'price' in 2 error rows.*topic reparse orders",
        "SELECT count(*) FROM t WHERE price > 15": "'price' in 2 error rows",
        "SELECT sum(price) FROM t WHERE shop IN ('a', 'c')": "'price' or 'shop' in 1 error row:",
        "SELECT sum(price) FROM t WHERE shop LIKE 'b%' AND _record_offset < 3": "'price' in 1 ",
        "SELECT max(shop) FROM (SELECT * FROM t)": "'shop' in 1 ",
        "SELECT sum(price) FROM t TIMESTAMP AS OF now()": "in 2 ",
        "PIVOT (SELECT shop, price FROM t) ON shop USING sum(price)": "in 2 ",
        "CREATE TABLE u AS SELECT price FROM t": "in 2 ",
        "INSERT INTO u SELECT price FROM t": "in 2 ",
        "COPY (SELECT price FROM t) TO 'holdfast://./a.csv'": "in 2 ",
        "DELETE FROM t WHERE price < 5": "in 2 ",
        "UPDATE t SET shop = 'c' WHERE price = 10": "'price' in 2 ",
        "MERGE INTO t USING (SELECT 1 AS p) s ON price = p "
        "WHEN MATCHED THEN UPDATE SET price = 2": "'price' in 2 ",
    }.items():
        with pytest.warns(IncompleteResultWarning, match=text) as caught:
            sql(statement, stats=stats)
        assert stats.warnings == tuple(str(it.message) for it in caught)
    for statement in (
        "SELECT count(*) FROM t",
        "SELECT * FROM t",
        "SELECT price FROM t LIMIT 0",
        "SELECT sum(price) FROM t WHERE _record_error IS NULL",
        "SELECT sum(price) FROM t WHERE _record_offset < 2",
        "SELECT max(shop) FROM t WHERE _record_offset < 3",
        "UPDATE t SET price = 4 WHERE _record_offset = 2",
    ):
        sql(statement, stats=stats)
        assert stats.warnings == ()
    assert sql(
        "SELECT _record_value::JSON ->> 'price', json_get(_record_value, 'price') "
        "FROM t WHERE _record_offset = 2"
    ) == [("4.5", "4.5")]
    sql("DELETE FROM t WHERE _record_error IS NOT NULL")
    assert sql("SELECT sum(price) FROM t") == [(30,)]


def test_a_driver_gets_an_error_before_any_change(orders, sql, adbc):
    for statement in ("SELECT sum(price) FROM t", "DELETE FROM t WHERE price = 10"):
        with pytest.raises(adbc.connection.Error, match="'price' in 2 error rows"):
            adbc.execute(statement).fetchall()
    assert adbc.execute("SELECT count(*) FROM t").fetchall() == [(4,)]


def test_the_command_prints_the_warning(orders, served, volume, tmp_path):
    run = runner(served, tmp_path / "context.toml")
    done = run("sql", "--volume", volume.name, "SELECT sum(price) AS total FROM t")
    assert done.stdout.split() == ["total", "30"]
    assert done.stderr.count("warning: the statement misses the value of 'price'") == 1


def test_the_console_gets_the_warning(orders, served, volume):
    statement = "SELECT sum(price) FROM t"
    reply = User(served, served.key)("POST query", statement=statement, volume=volume.name)
    assert reply["rows"] == [["30"]]
    assert ["'price' in 2 error rows" in it for it in reply["warnings"]] == [True]


def test_a_divided_scan_warns_once_of_files_that_it_prunes(orders, sql, served):
    sql("INSERT INTO t (price) VALUES (30)")
    with running_gateway(served), pytest.warns(IncompleteResultWarning, match="in 2 ") as caught:
        found = sql("SELECT price FROM t WHERE price > 15", stats=(stats := SqlStats()))
    assert (sorted(found), stats.endpoints, len(caught)) == ([(20,), (30,)], 2, 1)


def test_a_bound_on_a_partition_keeps_the_rows_that_lack_its_value(sql):
    sql(
        "CREATE TABLE t (n INT, at TIMESTAMPTZ, _record_error TEXT, _record_misfits TEXT[]) "
        "PARTITIONED BY (day(at)) TBLPROPERTIES ('holdfast.topic.orders.offsets' = '{}')"
    )
    sql(
        "INSERT INTO t VALUES (1, '2026-01-01', NULL, NULL), (2, NULL, 'no time', ['at']), "
        "(NULL, '2026-01-05', 'a fraction', ['n'])"
    )
    with pytest.warns(IncompleteResultWarning, match="of 'at' in 1 error row"):
        assert sql("SELECT sum(n) FROM t WHERE at < '2026-01-02'") == [(1,)]


def test_a_renamed_column_still_warns(orders, sql):
    sql("ALTER TABLE t RENAME COLUMN price TO cost")
    with pytest.warns(IncompleteResultWarning, match="'cost' in 2 error rows"):
        sql("SELECT sum(cost) FROM t")
