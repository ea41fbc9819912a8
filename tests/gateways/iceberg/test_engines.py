"""Spark and Daft read and write tables through the catalog, with vended keys only."""

import json
import os
import random
import subprocess
import sys
from pathlib import Path

import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from holdfast_gateways.tables import Warehouse, maintain_table
from holdfast_gateways.tables.maintainer import MaintenanceLimits
from ops.programs import find
from tests.support.iceberg.clients import (
    ROWS,
    WAIT_S,
    data_files,
    ids,
    put_rows,
    read_with_duckdb,
)
from tests.support.sql.serving import running_gateway
from tests.support.streams.tables import TopicTable

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(900)]
_DAFT = """
import sys, daft
from pyiceberg.catalog import load_catalog
url, warehouse, token = sys.argv[1:]
table = load_catalog("holdfast", uri=url, warehouse=warehouse, token=token).load_table("db.t")
rows = daft.read_iceberg(table)
rows.join(rows, on="id").select(daft.col("id") * 10).write_iceberg(table, mode="append")
"""


def run(command, folder, **variables):
    environment = {name: value for name, value in os.environ.items() if not name.startswith("AWS")}
    environment |= {"AWS_EC2_METADATA_DISABLED": "true", "DO_NOT_TRACK": "1", **variables}
    done = subprocess.run(
        command, cwd=folder, env=environment, capture_output=True, text=True, timeout=800
    )
    assert done.returncode == 0, done.stderr[-6000:]
    return done.stdout


def run_spark(served, url, warehouses, statements, folder):
    """Returns the rows of the statements. `warehouses` has a volume for each catalog."""
    settings = {
        "master": "local[1]",
        "driver.host": "127.0.0.1",
        "ui.enabled": "false",
        "sql.shuffle.partitions": "1",
    }
    for name, warehouse in warehouses.items():
        own = {"type": "rest", "uri": url, "warehouse": warehouse, "token": served.key}
        settings[f"sql.catalog.{name}"] = "org.apache.iceberg.spark.SparkCatalog"
        settings |= {f"sql.catalog.{name}.{key}": value for key, value in own.items()}
    java = ["java", "-Xmx1g", "-XX:TieredStopAtLevel=1", "-cp", f"{find('spark')}/*"]
    java += ["--sun-misc-unsafe-memory-access=allow"]  # Arrow needs it, and Java 25 would deny it.
    java += [f"--add-opens=java.base/{one}=ALL-UNNAMED" for one in ("java.nio", "sun.nio.ch")]
    java += [f"-Dspark.{name}={value}" for name, value in settings.items()]
    program = Path(__file__).with_name("RunSql.java")
    shown = run([*java, program, *statements], folder, SPARK_LOCAL_IP="127.0.0.1")
    return [line for line in shown.splitlines() if line.startswith("row ")]


def test_daft_reads_joins_and_appends(served, url, catalog, volume, tmp_path):
    catalog.create_table("db.t", ROWS.schema).append(ROWS)
    command = [sys.executable, "-c", _DAFT, url, volume.name, served.key]
    run(command, tmp_path, PYTHONPATH=str(find("daft")), DAFT_ANALYTICS_ENABLED="0")
    assert ids(catalog.load_table("db.t")) == [1, 2, 3, 10, 20, 30]


def test_spark_reads_and_writes_a_table_and_its_clone(served, url, catalog, volume, tmp_path):
    catalog.create_table("db.t", ROWS.schema).append(ROWS)
    clone = volume.clone(f"{volume.name}-clone")
    statements = [
        "CREATE TABLE hf.db.joined PARTITIONED BY (id)"
        " AS SELECT a.id * b.id AS id FROM hf.db.t a JOIN hf.db.t b ON a.id = b.id",
        "ALTER TABLE hf.db.joined ADD COLUMN note string",
        "INSERT INTO hf.db.joined VALUES (16, 'new')",
        "INSERT INTO copy.db.t VALUES (4)",
        "SELECT sum(id), max(note) FROM hf.db.joined",
        "SELECT sum(id) FROM copy.db.t",
    ]
    warehouses = {"hf": volume.name, "copy": clone.name}
    assert run_spark(served, url, warehouses, statements, tmp_path) == ["row 30,new", "row 10"]
    assert ids(catalog.load_table("db.joined")) == [1, 4, 9, 16]
    assert ids(catalog.load_table("db.t")) == [1, 2, 3]
    assert ids(Warehouse(clone).load_table("db.t")) == [1, 2, 3, 4]


def test_sql_merges_into_a_table_of_spark(served, library, url, catalog, volume, tmp_path):
    def spark(*statements):
        return run_spark(served, url, {"hf": volume.name}, statements, tmp_path)

    spark(
        "CREATE TABLE hf.db.t PARTITIONED BY (bucket(2, id))"
        " TBLPROPERTIES ('write.delete.mode' = 'merge-on-read') AS SELECT id FROM range(8)",
        "DELETE FROM hf.db.t WHERE id = 1",
    )
    with running_gateway(served):
        library.sql("ALTER TABLE db.t ADD COLUMN note TEXT", volume=volume.name)
        library.sql(
            "MERGE INTO db.t USING (VALUES (1, 'a'), (2, 'b'), (3, NULL)) s (id, note)"
            " ON t.id = s.id WHEN MATCHED AND s.note IS NULL THEN DELETE"
            " WHEN MATCHED THEN UPDATE SET * WHEN NOT MATCHED THEN INSERT *",
            volume=volume.name,
        )
    assert spark("SELECT count(*), sum(id), min(note), max(note) FROM hf.db.t") == ["row 7,25,a,b"]


def test_500_small_inserts_leave_few_files_that_spark_and_duckdb_read(
    served, library, url, catalog, volume, tmp_path
):
    expected = [(number, f"text {number}") for number in range(500)]
    with running_gateway(served, maintenance=MaintenanceLimits()):
        library.sql("CREATE TABLE db.t (id BIGINT, text VARCHAR)", volume=volume.name)
        for row in expected:
            library.sql("INSERT INTO db.t VALUES (?, ?)", row, volume=volume.name)
        table = catalog.load_table("db.t")
        wait_for("compaction", lambda: len(data_files(table.refresh())) < 8, 5 * WAIT_S)
    assert len(table.current_snapshot().manifests(table.io)) < 8
    at_once = {
        "history.expire.max-snapshot-age-ms": "0",
        "holdfast.maintenance.orphan-age-ms": "0",
        "write.metadata.previous-versions-max": "1",
        "write.metadata.compression-codec": "gzip",
    }
    table.transaction().set_properties(at_once).commit_transaction()
    for _ in range(2):
        maintain_table(Warehouse(volume), ("db", "t"))
    assert len(list(volume.list(recursive=True))) < 10
    assert read_with_duckdb(volume, table.refresh(), tmp_path) == expected
    shown = run_spark(
        served, url, {"hf": volume.name}, ["SELECT * FROM hf.db.t ORDER BY id"], tmp_path
    )
    assert shown == [f"row {number},{text}" for number, text in expected]


def test_spark_reads_added_files_and_its_own_deletes_after_maintenance(
    served, url, catalog, volume, tmp_path
):
    sources = {"holdfast.source-folders": "raw/"}
    added = catalog.create_table("db.added", ROWS.schema, properties=sources)
    added.add_files([put_rows(volume, "raw/a.parquet")])
    writes = [
        "CREATE TABLE hf.db.t (id bigint, odd bigint, points array<struct<x: int>>)"
        " PARTITIONED BY (odd) TBLPROPERTIES ('write.delete.mode' = 'merge-on-read',"
        " 'history.expire.max-snapshot-age-ms' = '0', 'holdfast.maintenance.orphan-age-ms' = '0')",
        "INSERT INTO hf.db.t SELECT id, id % 2, NULL FROM hf.db.added",
        "INSERT INTO hf.db.t SELECT id, id % 2, array(named_struct('x', 1)) FROM range(4, 8)",
        "DELETE FROM hf.db.t WHERE id IN (3, 4)",
        "SELECT count(*) FROM hf.db.t.delete_files",
    ]
    assert run_spark(served, url, {"hf": volume.name}, writes, tmp_path) == ["row 2"]
    reports = [maintain_table(Warehouse(volume), ("db", "t")) for _ in range(2)]
    assert (reports[0].files_rewritten, reports[0].files_written) == (4, 2)
    assert len([it for it in volume.list("db/", recursive=True) if ".parquet" in it.path]) == 2
    reads = [
        "SELECT count(*) FROM hf.db.t.delete_files",
        "SELECT sum(id), count(*), count(points) FROM hf.db.t",
        "DELETE FROM hf.db.t WHERE id = 5",
        "SELECT sum(id) FROM hf.db.t WHERE odd = 1",
    ]
    shown = run_spark(served, url, {"hf": volume.name}, reads, tmp_path)
    assert shown == ["row 0", "row 21,5,3", "row 8"]


def test_spark_reads_the_table_of_a_topic(served, url, library, new_name, tmp_path):
    pair = TopicTable(library, name := new_name())
    pair.produce({"id": 1, "user": {"name": "ada"}, "tags": ["a", "b"], "log.level": "info"})
    pair.write()
    pair.produce({"id": "two"}, {"ID": 3, "user": {"age": 36}, "price": 1.5}, b"plain")
    pair.write()
    columns = "id, user.name, user.age, tags[1], `log.level`, price, string(_record_value)"
    query = f"SELECT {columns} FROM main.db.events ORDER BY _record_offset"
    assert run_spark(served, url, {"main": name}, [query], tmp_path) == [
        "row 1,ada,null,b,info,null,null",
        'row "two",null,null,null,null,null,null',
        "row 3,null,36,null,null,1.5,null",
        "row null,null,null,null,null,null,plain",
    ]
    library.delete_topic(name)


def test_spark_reads_an_upserted_table_whose_column_has_widened(
    served, url, library, new_name, tmp_path
):
    pair, draw = TopicTable(library, name := new_name(), table_mode="upsert"), random.Random(1)
    first = {key: {"n": 1, "text": draw.randbytes(100).hex()} for key in range(3000)}
    for changes in (first, {0: None, 1: {"n": 2}}, {2: {"n": 0.5}}, {3: None}):
        values = {key: it and json.dumps(it) for key, it in changes.items()}
        pair.topic.produce_many(holdfast.Record(it, str(key)) for key, it in values.items())
        pair.write()
    queries = [
        "SELECT count(*), sum(n) FROM main.db.events",
        "SELECT count(*) FROM main.db.events.delete_files",
    ]
    assert run_spark(served, url, {"main": name}, queries, tmp_path) == ["row 2998,2998.5", "row 1"]
    library.delete_topic(name)
