"""Iceberg tables: statements that change them, pruning, evolution and deletes."""

import datetime as dt
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal

import pyarrow as pa
import pytest
from pyiceberg.manifest import DataFile, DataFileContent, FileFormat, ManifestContent
from pyiceberg.manifest import ManifestWriterV2 as ManifestWriter
from pyiceberg.typedef import Record
from pyiceberg.types import LongType, StringType

from holdfast import SqlStats
from holdfast.errors import AlreadyExists, InvalidArgument, NotFound, Unsupported
from holdfast_gateways.tables import Warehouse
from tests.support.sql.serving import put_parquet


@pytest.fixture
def warehouse(volume):
    created = Warehouse(volume)
    created.create_namespace("default")
    return created


def test_create_insert_replace_and_drop(sql, volume):
    sql("CREATE TABLE db.t (id BIGINT NOT NULL, price DECIMAL(9, 2), at TIMESTAMP, tags TEXT[])")
    noon = dt.datetime.fromisoformat("2026-01-02T12:00")
    assert sql("INSERT INTO db.t VALUES (1, 1.25, ?, ['a']), (2, NULL, NULL, [])", noon) == [(2,)]
    assert sql("/* ? */ insert into DB.T (id) SELECT max(id) + ? FROM db.t; -- it's", 1) == [(1,)]
    with pytest.raises(InvalidArgument, match="'id' is NOT NULL"):
        sql("INSERT INTO db.t (price) VALUES (1)")
    expected = [(1, Decimal("1.25"), noon, ["a"]), (2, None, None, []), (3, None, None, None)]
    assert sql(f'SELECT * FROM "{volume.name}".db.t ORDER BY id') == expected
    assert Warehouse(volume).load_table("db.t").scan().to_arrow().num_rows == 3

    hostile = "'); DROP TABLE db.t; -- $1 ?"
    sql('CREATE TABLE "A b" AS SELECT ? AS "x.Y", now() AS at, row_number() OVER () AS n', hostile)
    assert sql('SELECT "x.Y", n FROM "A b" WHERE "x.Y" = ?', hostile) == [(hostile, 1)]
    with pytest.raises(AlreadyExists):
        sql("CREATE TABLE db.t AS SELECT 1 AS a")
    assert sql("CREATE TABLE IF NOT EXISTS db.t AS SELECT 1 AS a") == [(0,)]
    sql("CREATE OR REPLACE TABLE db.t AS SELECT CAST(id AS TEXT) AS id FROM db.t WHERE id > 2")
    assert sql("SELECT * FROM db.t") == [("3",)]
    assert sql("DESCRIBE db.t") == [("id", "VARCHAR", "YES")]
    assert (volume.name, "db", "t", "TABLE") in sql("SHOW TABLES")
    sql("DROP TABLE db.t PURGE")
    sql("DROP TABLE IF EXISTS db.t")
    sql("DROP SCHEMA db")
    with pytest.raises(NotFound, match=r"db\.t"):
        sql("SELECT * FROM db.t")
    with pytest.raises(Unsupported, match="TRUNCATE"):
        sql('TRUNCATE "A b"')


def test_a_statement_that_fails_midway_changes_nothing(sql, volume):
    sql("CREATE TABLE t AS SELECT 1 AS n")
    failing = "SELECT 1 / (50000 - range) AS n FROM range(60000)"
    for start in ("INSERT INTO t", "CREATE OR REPLACE TABLE t AS", "CREATE TABLE u AS"):
        with pytest.raises(InvalidArgument, match="Division by zero"):
            sql(f"{start} {failing}")
    assert sql("SELECT * FROM t") == [(1,)]
    assert Warehouse(volume).list_tables("default") == [("default", "t")]


def test_concurrent_inserts_all_land(sql):
    sql("CREATE TABLE t (n BIGINT)")
    with ThreadPoolExecutor(3) as threads:
        list(threads.map(lambda n: sql(f"INSERT INTO t VALUES ({n})"), range(6)))
    assert sql("SELECT n FROM t ORDER BY n") == [(n,) for n in range(6)]


def test_manifests_prune_files_without_changing_results(sql, warehouse):
    table = warehouse.create_table("default.t", pa.schema([("part", "string"), ("n", "int64")]))
    table.update_spec().add_identity("part").commit()
    sql("INSERT INTO t SELECT 'p' || (range / 10), range FROM range(40)")
    assert sql("SELECT count(*) FROM t WHERE n = 5 OR part = 'p1'") == [(11,)]
    assert sql("SELECT count(*) FROM t a, t b WHERE a.n < 2 AND b.n > 36") == [(6,)]
    assert sql("SELECT (SELECT max(n) FROM t), count(*) FROM t WHERE n < 2") == [(39, 2)]
    assert sql("SELECT (SELECT count(*) FROM t WHERE n > 30)") == [(9,)]
    assert sql("SELECT count(*) FROM t WHERE part ILIKE 'P1%' AND n NOT IN (1, 2, 3, 4)") == [(10,)]
    for task in table.refresh().scan(row_filter="part <> 'p2'").plan_files():
        warehouse.volume.delete(table.io.path_of(task.file.file_path))
    for condition in ("part = 'p2'", "n BETWEEN 20 AND 29", "part LIKE 'p2%'"):
        assert sql(f"SELECT count(n) FROM t WHERE {condition}") == [(10,)]
    assert sql("SELECT sum(n) FROM t WHERE n IN (21, 22)") == [(43,)]
    with pytest.raises(NotFound, match="part=p"):
        sql("SELECT count(*) FROM t")


def test_columns_are_found_by_id_and_old_versions_stay_readable(sql, library, warehouse):
    sql("CREATE TABLE t AS SELECT CAST(1 AS INT) a, 'old' b, 'gone' c, {'x': 1, 'y': 2} s")
    sql("CREATE TABLE flat AS SELECT a, b, c FROM t")
    warehouse.volume.snapshot("before")
    for name in ("flat", "t"):
        table = warehouse.load_table(("default", name))
        first = table.current_snapshot().snapshot_id
        table.update_schema().delete_column("c").rename_column("b", "z").commit()
        table.update_schema().rename_column("a", "b").update_column("a", LongType()).commit()
        table.update_schema().add_column("c", StringType()).commit()
        sql(f"INSERT INTO {name} (b, z, c) VALUES (10000000000, 'new', 'here')")
        found = sql(f"SELECT b, z, c FROM {name} WHERE b > 0 ORDER BY b")
        assert found == [(1, "old", None), (10000000000, "new", "here")]
        assert sql(f"SELECT a, c FROM \"{name}@{first}\" WHERE b = 'old'") == [(1, "gone")]
    table.refresh().update_schema().delete_column("s.x").commit()
    table.update_schema().add_column(("s", "x"), LongType()).commit()
    assert sql("SELECT s FROM t WHERE b = 1") == [({"y": 2, "x": None},)]
    assert sql(f'SELECT c FROM "{warehouse.volume.name}@before".default.t') == [("gone",)]


def add_file(table, content, location, monkeypatch, **statistics):
    file = DataFile.from_args(
        **statistics,
        content=content,
        file_path=location,
        file_format=FileFormat.PARQUET,
        partition=Record(),
        record_count=1,
        file_size_in_bytes=1,
    )
    file.spec_id = 0
    with monkeypatch.context() as patch, table.refresh().transaction() as transaction:
        if content != DataFileContent.DATA:
            patch.setattr(ManifestWriter, "content", lambda _: ManifestContent.DELETES)
        with transaction.update_snapshot().fast_append() as append:
            append.append_data_file(file)


def test_row_level_deletes_are_applied_or_refused(sql, warehouse, monkeypatch):
    sql("CREATE TABLE t AS SELECT range AS n FROM range(4)")
    table = warehouse.load_table("default.t")
    (task,) = table.scan().plan_files()
    deletes = {"file_path": [task.file.file_path] * 2, "pos": [0, 2]}
    put_parquet(warehouse.volume, "deletes.parquet", deletes)
    location = table.io.location_of("deletes.parquet")
    add_file(table, DataFileContent.POSITION_DELETES, location, monkeypatch)
    sql("INSERT INTO t VALUES (9)")
    stats = SqlStats()
    assert sql("SELECT n FROM t ORDER BY n", stats=stats) == [(1,), (3,), (9,)]
    assert stats.scanned_bytes > 0
    assert sql("SELECT count(*) FROM t") == [(3,)]
    assert sql("SELECT n FROM t WHERE n = 2") == []
    bounds = dict.fromkeys(("lower_bounds", "upper_bounds"), {1: (100).to_bytes(8, "little")})  # noqa: RUF024
    add_file(table, DataFileContent.EQUALITY_DELETES, location, monkeypatch, **bounds)
    for query in ("SELECT count(*) FROM t", "SELECT n FROM t WHERE n = 1"):
        with pytest.raises(Unsupported, match="equality deletes"):
            sql(query)


def test_a_manifest_cannot_name_a_local_file(sql, warehouse, monkeypatch, tmp_path):
    sql("CREATE TABLE t (n BIGINT)")
    location = f"file://{tmp_path}/own.parquet"
    add_file(warehouse.load_table("default.t"), DataFileContent.DATA, location, monkeypatch)
    with pytest.raises(InvalidArgument, match="not a path in the warehouse"):
        sql("SELECT * FROM t")
