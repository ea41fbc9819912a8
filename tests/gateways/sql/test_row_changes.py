"""DELETE, UPDATE, INSERT OVERWRITE, partitions, COPY and a table's history."""

import datetime as dt
import math
from concurrent.futures import ThreadPoolExecutor

import pytest

from holdfast.errors import InvalidArgument, NotFound, PermissionDenied, Unsupported
from holdfast_gateways.tables import Warehouse


def files_of(volume):
    table = Warehouse(volume).load_table("default.t")
    return {task.file.file_path: task.file for task in table.scan().plan_files()}


def read_by_pyiceberg(volume, **options):
    rows = Warehouse(volume).load_table("default.t").scan(**options).to_arrow()
    return sorted(rows["n"].to_pylist())


def test_only_the_files_with_matching_rows_are_rewritten(sql, volume):
    sql("CREATE TABLE t (n BIGINT NOT NULL, part TEXT) PARTITIONED BY (part)")
    sql("INSERT INTO t SELECT value, nullif('p' || (value % 3), 'p0') FROM range(9) r(value)")
    before = files_of(volume)
    assert sql("DELETE FROM t WHERE part <> 'p1' AND n > 2") == [(2,)]
    assert len(before.keys() & files_of(volume).keys()) == 2
    assert sql("UPDATE t AS x SET Part = 'p1', n = -n WHERE x.part IS NULL AND n > 0") == [(2,)]
    assert read_by_pyiceberg(volume, row_filter="part = 'p1'") == [-6, -3, 1, 4, 7]
    assert sql("DELETE FROM t WHERE n IN (SELECT max(n) AS m FROM t) OR t.n = 0") == [(2,)]
    assert sql("UPDATE t SET n = n + (SELECT count(*) FROM t)") == [(5,)]
    assert read_by_pyiceberg(volume) == [-1, 2, 6, 7, 9]
    assert sql("DELETE FROM t WHERE false") == [(0,)]
    assert sql("DELETE FROM t") == [(5,)]
    history = (
        "SELECT operation, summary['total-records'] FROM \"t$snapshots\" ORDER BY committed_at"
    )
    assert sql(history) == [
        ("append", "9"),
        *(("overwrite", count) for count in "7755"),
        ("delete", "0"),
    ]


def test_a_condition_is_evaluated_once_for_each_row(sql):
    sql("CREATE TABLE t AS SELECT value AS n, false AS chosen FROM range(200000) r(value)")
    [(count,)] = sql("UPDATE t SET chosen = true WHERE random() < 0.5")
    found = sql("SELECT count(*), count(DISTINCT n), count(*) FILTER (WHERE chosen) FROM t")
    assert found == [(200_000, 200_000, count)]


def test_a_change_that_fails_leaves_the_table_as_it_was(sql, volume, limited):
    sql("CREATE TABLE t (n BIGINT NOT NULL, f DOUBLE) PARTITIONED BY (f)")
    sql("INSERT INTO t VALUES (0, 0), (1, 1)")
    for statement, reason in {
        "UPDATE t SET n = nullif(n, 1)": "NOT NULL",
        "UPDATE t SET n = 1 / n": "zero",
        "UPDATE t SET n = 1, N = 2": "twice",
        "UPDATE t SET m = 1": "no column 'm'",
        "UPDATE t SET f = CAST('NaN' AS DOUBLE)": "NaN",
        "DELETE FROM t WHERE n = 0 LIMIT 1": "LIMIT",
        "DELETE FROM t WHERE n = 0) OR (true": "closes nothing",
        "DELETE FROM t WHERE": "too early",
        "INSERT OVERWRITE t VALUES (NULL, 1)": "(?i)NULL",
    }.items():
        with pytest.raises(InvalidArgument, match=reason):
            sql(statement)
    with pytest.raises(PermissionDenied):
        sql("DELETE FROM t", client=limited(actions=["read", "list"]))
    assert read_by_pyiceberg(volume) == [0, 1]
    assert sum(it.path.endswith(".parquet") for it in volume.list(recursive=True)) == 2


@pytest.mark.full
def test_concurrent_changes_lose_nothing(sql):
    sql("CREATE TABLE t AS SELECT 0 AS id, 0 AS n")
    statements = ["UPDATE t SET n = n + 1 WHERE id = 0", "INSERT INTO t VALUES (1, 0)"] * 8
    with ThreadPoolExecutor(3) as threads:
        assert list(threads.map(sql, statements)) == [[(1,)]] * 16
    assert sql("SELECT count(*), sum(n) FROM t") == [(9, 8)]


def test_partitions_and_overwriting(sql, volume):
    query = "SELECT n, to_timestamp(n * 43200) AS at, 'ab' || n AS s FROM range(4) r(n)"
    sql(f"CREATE TABLE t PARTITIONED BY (days(at), truncate(2, s), bucket(1, n)) AS {query}")
    assert sorted(it.partition[0] for it in files_of(volume).values()) == [0, 1]
    assert sql("DELETE FROM t WHERE at < '1970-01-02' AND s LIKE 'ab1%'") == [(1,)]
    assert sql("INSERT OVERWRITE TABLE t SELECT * FROM t WHERE n > 0") == [(2,)]
    assert read_by_pyiceberg(volume) == [2, 3]
    sql("CREATE OR REPLACE TABLE t PARTITIONED BY (n) AS SELECT value AS n FROM range(3) r(value)")
    assert len(files_of(volume)) == 3
    assert sql("SELECT n FROM t WHERE n = 1") == [(1,)]
    sql("CREATE OR REPLACE TABLE t AS SELECT 7 AS n, 8 AS m")
    assert read_by_pyiceberg(volume) == [7]
    [(third,)] = sql('SELECT snapshot_id FROM "t$snapshots" WHERE is_current')
    sql("CREATE OR REPLACE TABLE t AS SELECT 'text' AS n")
    assert sql(f"SELECT * FROM t VERSION AS OF {third}") == [(7, 8)]
    sql("CREATE OR REPLACE TABLE t PARTITIONED BY (n) AS SELECT 5 AS n")
    assert read_by_pyiceberg(volume) == [5]
    assert sql("INSERT OVERWRITE t SELECT * FROM t WHERE false") == [(0,)]
    assert read_by_pyiceberg(volume) == []
    for item in ("missing", "day(n)", "bucket(0, n)", "n + 1", "n, n"):
        with pytest.raises(InvalidArgument):
            sql(f"CREATE TABLE u (n INT) PARTITIONED BY ({item})")
    with pytest.raises((InvalidArgument, Unsupported)):
        sql("INSERT OVERWRITE t PARTITION (n = 1) VALUES (1, 2)")


def test_optimize_merges_files_also_when_maintenance_is_off(sql, volume):
    sql("CREATE TABLE t (n INT)")
    sql("ALTER TABLE t SET TBLPROPERTIES ('holdfast.maintenance.enabled' = 'false')")
    for number in range(3):
        sql("INSERT INTO t VALUES (?)", number)
    assert sql("OPTIMIZE t") == [(3,)]
    assert (len(files_of(volume)), read_by_pyiceberg(volume)) == (1, [0, 1, 2])
    properties = Warehouse(volume).load_table("default.t").properties
    assert properties["holdfast.maintenance.enabled"] == "false"


def test_inserts_merge_small_manifests(sql, volume):
    sql(
        "CREATE TABLE t TBLPROPERTIES ('commit.manifest.min-count-to-merge' = '2') AS SELECT 0 AS n"
    )
    first = Warehouse(volume).load_table("default.t").current_snapshot().snapshot_id
    for number in (1, 2, 3):
        sql("INSERT INTO t VALUES (?)", number)
    table = Warehouse(volume).load_table("default.t")
    assert [len(it.manifests(table.io)) for it in table.snapshots()] == [1, 2, 1, 2]
    assert read_by_pyiceberg(volume) == [0, 1, 2, 3]
    added = table.incremental_append_scan(from_snapshot_id_exclusive=first).to_arrow()
    assert sorted(added["n"].to_pylist()) == [1, 2, 3]


def test_time_travel(sql):
    sql("CREATE TABLE t AS SELECT 1 AS n")
    sql("UPDATE t SET n = 2")
    (at, first), (then, _) = sql('SELECT committed_at, snapshot_id FROM "t$snapshots" ORDER BY 1')
    for source in (
        f"t FOR TIMESTAMP AS OF '{at}'",
        f"default.t TIMESTAMP AS OF TIMESTAMP '{then.replace(tzinfo=None)}' - INTERVAL '0.001 s'",
        f"t FOR VERSION AS OF {first}",
        f'"t@{at.astimezone(dt.timezone(dt.timedelta(hours=2))).isoformat()}" t',
    ):
        assert sql(f"SELECT t.n FROM {source} WHERE n > 0") == [(1,)], source
    both = "SELECT old.n AS o, t.n FROM t FOR SYSTEM_TIME AS OF ? old, t FOR TIMESTAMP AS OF now()"
    assert sql(both, at) == [(1, 2)]
    with pytest.raises(NotFound, match="no snapshot of 2001"):
        sql("SELECT * FROM t FOR TIMESTAMP AS OF '2001-01-01'")
    with pytest.raises(InvalidArgument, match="not a time"):
        sql("SELECT * FROM t FOR TIMESTAMP AS OF NULL")
    sql("INSERT OVERWRITE t SELECT * FROM t VERSION AS OF ?", first)
    assert sql("SELECT n FROM t") == [(1,)]


@pytest.mark.variations
@pytest.mark.parametrize("ending", ["parquet", "csv", "jsonl"])
def test_copy_to_a_volume(sql, volume, limited, ending):
    rows = [(1, 'a,"b"\n=c', math.pi), (2, None, None)]
    sql("CREATE TABLE t AS SELECT * FROM (VALUES (?, ?, ?), (?, ?, ?))", *rows[0], *rows[1])
    url = f"'holdfast://./out/t.{ending}'"
    assert sql(f"COPY t TO {url}") == [(2,)]
    with pytest.raises(InvalidArgument, match="zero"):
        sql(f"COPY (SELECT 1 / (900000 - range) FROM range(1000000)) TO {url}")
    with pytest.raises(PermissionDenied):
        sql(f"COPY (SELECT 1) TO {url}", client=limited(actions=["read", "list"]))
    assert sql(f"SELECT * FROM {url} ORDER BY 1") == rows
    sql(f"COPY t TO 'holdfast://./plain' STORED AS {ending}")
    assert volume.get("plain") == volume.get(f"out/t.{ending}")
