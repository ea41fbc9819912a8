"""MERGE INTO. Random ones are compared with DuckDB in test_random_statements.py."""

import datetime as dt
import uuid
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal

import pyarrow as pa
import pytest
from adbc_driver_flightsql import DatabaseOptions, dbapi

import holdfast
from holdfast.errors import InvalidArgument, NotFound, PermissionDenied, Unsupported
from holdfast_gateways.sql.worker.commits import commit
from holdfast_gateways.tables import Warehouse
from holdfast_gateways.tables.data_files import write_data_files
from tests.support.sql.serving import rows

UPSERT = "WHEN MATCHED THEN UPDATE SET * WHEN NOT MATCHED THEN INSERT *"
ONE_ROW = f"MERGE INTO t USING (VALUES (?, ?)) s (id, n) ON t.id = s.id {UPSERT}"


def table_of(volume):
    return Warehouse(volume).load_table("default.t")


def files_of(volume):
    return {task.file.file_path for task in table_of(volume).scan().plan_files()}


def read_by_pyiceberg(volume):
    return sorted(rows(table_of(volume).scan().to_arrow()), key=repr)


def stored_files(volume):
    return sum(it.path.endswith(".parquet") for it in volume.list(recursive=True))


def test_the_first_clause_that_applies_is_taken_in_one_commit(sql, volume):
    sql("CREATE TABLE t (id INT NOT NULL, part TEXT, n BIGINT) PARTITIONED BY (part)")
    sql("INSERT INTO t SELECT value, 'p' || value, 10 FROM range(1, 7) r(value)")
    before, stats = files_of(volume), holdfast.SqlStats()
    statement = """
        MERGE INTO t AS old
        USING (VALUES (1, 0), (2, 5), (3, 200), (4, -1), (7, 1), (8, 2), (9, 0)) AS new (id, n)
        ON old.id = new.id
        WHEN MATCHED AND new.n = 0 THEN DELETE
        WHEN NOT MATCHED BY TARGET AND n = 1 THEN INSERT (N, id) VALUES (n, id)
        WHEN MATCHED AND 100 / new.n > 0 THEN UPDATE SET old.n = old.n + new.n
        WHEN MATCHED AND new.n > 0 THEN UPDATE SET part = ?
        WHEN NOT MATCHED AND n > 0 THEN INSERT VALUES (id, 'new', 100 / n)
        WHEN NOT MATCHED BY SOURCE AND id = 5 THEN UPDATE SET n = -n
    """
    assert sql(statement, "moved", stats=stats) == [(6,)]
    assert read_by_pyiceberg(volume) == [
        *((2, "p2", 15), (3, "moved", 10), (4, "p4", 10), (5, "p5", -10), (6, "p6", 10)),
        *((7, None, 1), (8, "new", 50)),
    ]
    assert len(before & files_of(volume)) == 2
    assert len(table_of(volume).snapshots()) == 2
    assert sql(stats.undo_statement) == [(6,)]
    assert sql("SELECT sum(id), sum(n) FROM t") == [(21, 60)]


def test_an_upsert_from_a_topic_can_be_repeated(sql, library, volume):
    topic = library.topic(volume.name, create=True, partitions=1)
    for key, value in ((b"a", b"1"), (b"b", b"2"), (b"a", b"3")):
        topic.produce(value, key=key)
    sql("CREATE TABLE t (value INT, key TEXT)")
    newest = f"""
        SELECT CAST(key AS TEXT) AS key, CAST(value AS TEXT) AS value FROM topics."{topic.name}"
        QUALIFY row_number() OVER (PARTITION BY key ORDER BY "offset" DESC) = 1
    """
    for _ in range(2):
        assert sql(f"MERGE INTO t USING ({newest}) s ON t.key = s.key {UPSERT}") == [(2,)]
        assert read_by_pyiceberg(volume) == [(2, "b"), (3, "a")]
    statement = f"""
        MERGE INTO t USING topics."{topic.name}" ON t.value = "offset" WHEN MATCHED THEN DELETE
    """
    assert sql(statement) == [(1,)]
    library.delete_topic(topic.name)


def test_null_keys_match_nothing_and_new_rows_are_an_append(sql, volume):
    sql("CREATE TABLE t (id INT, n INT)")
    sql("INSERT INTO t VALUES (NULL, 1), (1, 1)")
    stats = holdfast.SqlStats()
    assert sql(ONE_ROW, None, 2, stats=stats) == [(1,)]
    assert stats.undo_statement is None
    assert sql(ONE_ROW.replace("t.id = s.id", "t.id IS NOT DISTINCT FROM s.id"), None, 3) == [(2,)]
    absent = "MERGE INTO t USING (VALUES (1), (1)) ON id = col0 WHEN NOT MATCHED THEN "
    assert sql(f"{absent} INSERT (id) VALUES (col0)") == [(0,)]
    assert read_by_pyiceberg(volume) == [(1, 1), (None, 3), (None, 3)]
    operations = [it.summary.operation.value for it in table_of(volume).snapshots()]
    assert operations == ["append", "append", "overwrite"]
    first = table_of(volume).snapshots()[0].snapshot_id
    statement = """
        MERGE INTO t USING t FOR VERSION AS OF ? AS s ON t.n = s.n
        WHEN NOT MATCHED BY SOURCE THEN DELETE
    """
    assert sql(statement, first) == [(2,)]


def test_values_get_the_types_of_a_table_that_pyiceberg_wrote(sql, volume):
    (warehouse := Warehouse(volume)).create_namespace("default")
    columns = {
        "Id": pa.array([1, 2]),
        "big": pa.array([2**53 + 1] * 2),
        "price": pa.array([None, None], pa.decimal128(30, 20)),
        "at": pa.array([None, None], pa.timestamp("us", "UTC")),
        "u": pa.array([None, None], pa.uuid()),
        "point": pa.array([{"x": 1, "y": "a"}, None]),
        "tags": pa.array([["a"], None]),
        "labels": pa.array([[("k", 1)], None], pa.map_(pa.string(), pa.int32())),
    }
    warehouse.create_table("default.t", pa.table(columns).schema).append(pa.table(columns))
    statement = """
        MERGE INTO t USING (VALUES (1, 0.1), (2, 0.1), (3, 0.1)) s (k, price) ON "Id" = k
        WHEN MATCHED AND t.point.x = 1 THEN UPDATE SET price = s.price, u = ?
        WHEN MATCHED THEN UPDATE SET big = 2e0, at = '2026-01-31 09:00:00+09:00', tags = ['b']
        WHEN NOT MATCHED THEN INSERT ("Id", price, point) VALUES (k, 0.3, {x: k, y: 'c'})
    """
    assert sql(statement, str(key := uuid.UUID(int=7))) == [(3,)]
    at = dt.datetime(2026, 1, 31, tzinfo=dt.UTC)
    assert read_by_pyiceberg(volume) == [
        (1, 2**53 + 1, Decimal("0.1"), None, key, {"x": 1, "y": "a"}, ["a"], [("k", 1)]),
        (2, 2, None, at, None, None, ["b"], None),
        (3, None, Decimal("0.3"), None, None, {"x": 3, "y": "c"}, None, None),
    ]


def test_a_clause_is_chosen_once_for_each_row(sql):
    sql("CREATE TABLE t AS SELECT value AS id, 0 AS a, 0 AS b FROM range(20000) r(value)")
    statement = """
        MERGE INTO t USING range(20000) s(value) ON id = value
        WHEN MATCHED AND random() < 0.5 THEN UPDATE SET a = 1, b = 1
    """
    [(count,)] = sql(statement)
    found = sql("SELECT count(DISTINCT id), count(*), sum(a), sum(a * b) FROM t")
    assert found == [(20_000, 20_000, count, count)]
    far_apart = (
        "MERGE INTO t USING range(20001) s(value) ON id = value % 20000 WHEN MATCHED THEN DELETE"
    )
    with pytest.raises(InvalidArgument, match="several rows of the source"):
        sql(far_apart)


@pytest.mark.parametrize(
    ("condition", "left"),
    [
        ("m IN (SELECT n FROM t)", [2, 3]),
        ("m NOT IN (SELECT n FROM t)", [1, 2, 3]),
        ("m NOT IN (SELECT n FROM t WHERE n > 0)", [1, 3]),
        ("NOT EXISTS (SELECT 1 FROM t u WHERE u.n = s.m)", [1]),
    ],
)
def test_a_clause_can_have_a_subquery(sql, condition, left):
    sql("CREATE TABLE t (id INT, n INT)")
    sql("INSERT INTO t VALUES (1, 1), (2, 2), (3, NULL)")
    source = "(VALUES (1, 2), (2, 7), (3, NULL)) s (id, m)"
    sql(f"MERGE INTO t USING {source} ON t.id = s.id WHEN MATCHED AND {condition} THEN DELETE")
    assert sql("SELECT id FROM t ORDER BY id") == [(it,) for it in left]


def test_a_merge_that_fails_leaves_the_table_as_it_was(sql, volume, limited):
    sql("CREATE TABLE t (id INT NOT NULL, n INT)")
    sql("INSERT INTO t VALUES (1, 1)")
    start = "MERGE INTO t USING (VALUES (1, 5), (2, 0)) s (id, m) ON"
    matched = f"{start} t.id = s.id WHEN MATCHED"
    new = f"{start} t.id = s.id WHEN NOT MATCHED"
    for statement, reason in {
        f"{start} true WHEN MATCHED AND m = 5 THEN DELETE": "several rows of the source",
        f"{start} t.id = s.key WHEN MATCHED THEN DELETE": '"s" does not have a column named "key"',
        f"{start} t.id = s.id": "needs a clause",
        f"{matched} THEN UPDATE SET id = NULL": "NOT NULL",
        f"{matched} THEN UPDATE SET n = 3000000000": "cast",
        f"{matched} THEN UPDATE SET n = id": 'Ambiguous reference to column name "id"',
        f"{matched} THEN UPDATE SET n = other + 1": 'column "other" not found',
        f"{matched} THEN UPDATE SET n = other(m) + 1": "name other does not exist",
        f"{matched} THEN UPDATE SET m = 1": "no column 'm'",
        f"{matched} THEN UPDATE SET n = 1, N = 2": "twice",
        f"{matched} THEN UPDATE SET s.id = 1": "whole columns",
        f"{matched} THEN UPDATE SET (id, n) = (1, 2)": "whole columns",
        f"{matched} THEN UPDATE SET n = 1 WHERE false": "WHERE after an action",
        f"{matched} THEN UPDATE SET *": '"s" does not have a column named "n"',
        f"{matched} THEN UPDATE SET *, n = 1": "nothing after it",
        f"{matched} THEN UPDATE SET n = sum(m)": "aggregate",
        f"{matched} THEN DELETE WHEN MATCHED AND m = 5 THEN DELETE": "after the others",
        f"{matched} THEN INSERT VALUES (1, 2)": "WHEN NOT MATCHED with THEN INSERT",
        f"{new} THEN INSERT (n) VALUES (m)": "NOT NULL",
        f"{new} THEN INSERT VALUES (id, 1 / m)": "zero",
        f"{new} THEN INSERT VALUES (id)": "2 values in a row",
        f"{new} THEN INSERT VALUES (id, t.n)": 'table "t" not found',
        f"{new} AND t.n IS NULL THEN INSERT VALUES (id, m)": 'table "t" not found',
        f"{new} BY SOURCE THEN UPDATE SET *": "no source row",
        "MERGE INTO t USING t ON true WHEN MATCHED THEN DELETE": "give one an alias",
        "MERGE INTO t USING": "too early",
    }.items():
        with pytest.raises((InvalidArgument, Unsupported), match=reason):
            sql(statement)
    with pytest.raises(NotFound, match="missing"):
        sql("MERGE INTO t USING missing ON true WHEN MATCHED THEN DELETE")
    with pytest.raises(PermissionDenied):
        sql(ONE_ROW, 1, 2, client=limited(actions=["read", "list"]))
    assert (read_by_pyiceberg(volume), stored_files(volume)) == ([(1, 1)], 1)


def test_concurrent_upserts_store_each_key_once(sql, volume):
    sql("CREATE TABLE t (id INT, n INT)")
    statement = ONE_ROW.replace("SET *", "SET n = t.n + s.n")
    with ThreadPoolExecutor(3) as threads:
        counts = threads.map(lambda key: sql(statement, key, 1), sorted([1, 2, 3] * 3))
        assert list(counts) == [[(1,)]] * 9
    assert read_by_pyiceberg(volume) == [(1, 3), (2, 3), (3, 3)]


def test_an_upsert_follows_a_blind_append_and_no_other(sql, volume):
    sql("CREATE TABLE t (id INT, n INT)")
    sql("INSERT INTO t VALUES (0, 0)")
    for append, follows in [
        (lambda: sql("INSERT INTO t VALUES (1, 1)"), True),
        (lambda: sql(ONE_ROW, 2, 1), False),
        (lambda: (table := table_of(volume)).append(table.scan().to_arrow()), False),
    ]:
        table = table_of(volume)
        row = pa.Table.from_pylist([{"id": 9, "n": 9}], table.schema().as_arrow())
        files = write_data_files(table.metadata, table.io, row)
        append()
        assert (commit(table.transaction(), files, is_upsert=True) is not None) == follows


def test_a_prepared_merge_runs_for_each_row_of_parameters(sql, gateway, served, volume):
    sql("CREATE TABLE t (id INT, n INT)")
    login = {DatabaseOptions.AUTHORIZATION_HEADER.value: f"Bearer {served.key}"}
    statement = ONE_ROW.replace("INTO t", f'INTO "{volume.name}"."default".t')
    with dbapi.connect(gateway.url, login, autocommit=True) as db, db.cursor() as cursor:
        cursor.executemany(statement, [(1, 1), (2, 2), (1, 3)])
        assert cursor.rowcount == 3
    assert read_by_pyiceberg(volume) == [(1, 3), (2, 2)]
