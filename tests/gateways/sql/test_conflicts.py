"""Tables that change, or are damaged, while a statement uses them."""

import pyarrow as pa
import pytest
from adbc_driver_flightsql import DatabaseOptions, dbapi

from holdfast.errors import InvalidArgument
from holdfast.local_cluster.waiting import wait_for
from holdfast_gateways.tables import Warehouse
from tests.support.sql.serving import running_gateway

MILLION = pa.record_batch({"n": pa.repeat(7, 1 << 20)})


@pytest.fixture(scope="module")
def gateway(served):
    with running_gateway(served, memory_bytes=512 << 20) as running:
        yield running


@pytest.fixture
def ingest(served, gateway, volume):
    """Ingests into `t`, and calls `meanwhile` between the first file and the commit."""

    def files():
        return sum(entry.path.endswith(".parquet") for entry in volume.list(recursive=True))

    def run(mode, meanwhile):
        def batches(before):
            yield from [MILLION] * 4
            wait_for("the first file", lambda: files() > before, 120)
            meanwhile()

        rows = pa.RecordBatchReader.from_batches(MILLION.schema, batches(files()))
        login = {DatabaseOptions.AUTHORIZATION_HEADER.value: f"Bearer {served.key}"}
        with dbapi.connect(gateway.url, login, autocommit=True) as db, db.cursor() as cursor:
            cursor.adbc_ingest("t", rows, mode, catalog_name=volume.name)

    return run


def test_rows_are_not_added_to_a_table_that_has_lost_their_columns(sql, ingest):
    sql("CREATE TABLE t (n BIGINT)")
    with pytest.raises(dbapi.Error, match="nothing was stored"):
        ingest("append", lambda: sql("CREATE OR REPLACE TABLE t AS SELECT 1 AS n, 2 AS m"))
    assert sql("SELECT count(*), count(n) FROM t") == [(1, 1)]


def test_a_replacement_that_meets_an_insert_is_a_conflict(sql, ingest):
    sql("CREATE TABLE t AS SELECT 1 AS n")
    with pytest.raises(dbapi.Error, match="nothing was stored"):
        ingest("replace", lambda: sql("INSERT INTO t VALUES (2)"))
    assert sql("SELECT n FROM t ORDER BY n") == [(1,), (2,)]


def test_a_replacement_follows_a_compaction(sql, ingest):
    sql("CREATE TABLE t AS SELECT 1 AS n, 2 AS m")
    sql("INSERT INTO t VALUES (3, 4)")
    ingest("replace", lambda: sql("OPTIMIZE t"))
    assert sql("SELECT DISTINCT * FROM t") == [(7,)]


def test_the_slower_of_two_creations_finds_that_the_table_exists(sql, ingest, volume):
    with pytest.raises(dbapi.Error, match="already exists"):
        ingest("create", lambda: sql("CREATE TABLE t (n BIGINT)"))
    assert not [it for it in volume.list(recursive=True) if it.path.endswith(".parquet")]


def test_a_manifest_is_not_read_past_its_end(sql, volume):
    sql("CREATE TABLE t AS SELECT 1 AS n")
    table = Warehouse(volume).load_table("default.t")
    path = table.io.path_of(table.current_snapshot().manifest_list)
    volume.truncate(path, volume.stat(path).size - 20)
    for statement in ("SELECT * FROM t", "INSERT INTO t VALUES (2)"):
        with pytest.raises(InvalidArgument, match="truncated or damaged"):
            sql(statement)
