"""What a query may read and use."""

import gc
import select
import socket
from types import SimpleNamespace

import duckdb
import pytest
from adbc_driver_flightsql import DatabaseOptions, dbapi

import holdfast
from holdfast.errors import (
    DeadlineExceeded,
    HoldfastError,
    InvalidArgument,
    NotFound,
    PermissionDenied,
    QuotaExceeded,
    Unauthenticated,
)
from holdfast_gateways.sql.engine.database import Database
from holdfast_gateways.sql.protocol import QueryLimits
from tests.chaos.certificate import write_self_signed
from tests.support.datanode.waiting import wait_for
from tests.support.patience import PATIENT
from tests.support.sql.serving import put_parquet, rows, running_gateway

ENDLESS = "SELECT sum(value % 7) FROM range(1000000000000000) r(value)"


def test_no_statement_reaches_local_files_or_urls(sql, library, gateway, tmp_path):
    local = tmp_path / "own.csv"
    local.write_text("a\nlocal\n")
    url = gateway.url.replace("grpc+tcp", "http")
    for statement in (
        f"SELECT * FROM '{local}'",
        f'SELECT * FROM "file://{local}"',
        f"SELECT * FROM '{url}/a.parquet'",
        f"COPY (SELECT 1) TO '{tmp_path}/out.csv'",
        f"CREATE EXTERNAL TABLE t STORED AS CSV LOCATION '{local}'",
        "SET enable_external_access = true",
        f"ATTACH '{tmp_path}/own.db'",
        "INSTALL httpfs",
        "LOAD httpfs",
        "PRAGMA enable_profiling",
        f"EXPORT DATABASE '{tmp_path}'",
        "SELECT * FROM 'input://1'",
        "SELECT * FROM 'spill://files/duckdb_temp_storage_DEFAULT-0.tmp'",
        f"PIVOT '{local}' ON a",
        f"DESCRIBE '{local}'",
    ):
        with pytest.raises(PermissionDenied):
            sql(statement)
    for statement in (
        f"SELECT * FROM read_csv('{local}')",
        f"SELECT * FROM 'holdfast://./../..{local}'",
        f"EXPLAIN ANALYZE COPY (SELECT 1) TO '{tmp_path}/out.csv'",
        f";COPY (SELECT 1) TO '{tmp_path}/out.csv'",
        f"; CREATE EXTERNAL TABLE t STORED AS CSV LOCATION '{local}'",
        f"CREATE TABLE t AS COPY (SELECT 1) TO '{tmp_path}/out.csv'",
        f"CREATE TABLE t (a INT); COPY t TO '{tmp_path}/out.csv' OPTIONS ('a' 'b')",
        *(f"SELECT * FROM {it}('{local}')" for it in ("read_text", "glob", "query_table")),
        *(f"SELECT * FROM {it}()" for it in ("duckdb_temporary_files", "enable_logging")),
        "SELECT * FROM read_blob('spill://files/*')",
        f"SELECT (SELECT content FROM main.read_text('{local}'))",
        f"SELECT * FROM query($$FROM '{local}'$$)",
        f"SELECT json_serialize_plan($$FROM '{local}'$$)",
        f"SELECT * FROM t FOR VERSION AS OF (SELECT size FROM read_text('{local}'))",
        f"SELECT * FROM text_search('a', 'b', (SELECT content FROM read_text('{local}')))",
        "CALL enable_logging()",
        f'SELECT * FROM "{local.name}"',
        "SELECT 1 INTO t",
        "SELEC 1",
    ):
        with pytest.raises((InvalidArgument, NotFound)) as raised:
            sql(statement)
        assert "Traceback" not in raised.value.message
    assert list(tmp_path.iterdir()) == [local]
    wait_for(lambda: list(library.audit.records(action="Copy", actor=f"tenant:{library.tenant}")))


@pytest.mark.filterwarnings("ignore::ResourceWarning")  # A worker never closes its spill file.
def test_the_engine_is_locked_without_the_checks_of_statements(tmp_path):
    (local := tmp_path / "own.csv").write_text("a\nlocal\n")
    database = Database(QueryLimits(spill_directory=str(tmp_path)))
    earlier = database.inputs.add(
        SimpleNamespace(url="a", version=("a", "1"), size=2, read=lambda *_: b"a\n")
    )
    database.end_call()
    with socket.create_server(("127.0.0.1", 0)) as server, database.connection as engine:
        url = f"http://127.0.0.1:{server.getsockname()[1]}"
        for statement in (
            f"FROM read_text('{local}')",
            f"FROM glob('{tmp_path}/*')",
            f"FROM read_text('spill://files/../../..{local}')",
            f"FROM read_csv('input://../..{local}')",
            f"FROM read_csv('{earlier}')",
            f"FROM read_csv('{url}/a.csv')",
            f"COPY (SELECT 1) TO '{tmp_path}/out.csv'",
            f"ATTACH '{tmp_path}/own.db'",
            f"INSTALL httpfs FROM '{url}'",
            f"LOAD '{local}'",
            "SET enable_external_access = true",
            f"SET temp_directory = '{tmp_path}'",
        ):
            with pytest.raises(duckdb.Error):
                engine.execute(statement).fetchall()
        assert not select.select([server], [], [], 0)[0]
    assert list(tmp_path.iterdir()) == [local]
    del database
    gc.collect()


def test_a_query_has_the_rights_of_its_key(sql, served, library, volume, limited):
    put_parquet(volume, "pub/a.parquet", {"n": [1]})
    volume.put("private/a.csv", b"n\n2\n")
    volume.symlink("../private/a.csv", "pub/link.csv")
    sql("CREATE TABLE t AS SELECT * FROM 'holdfast://./private/a.csv'")
    reader = limited(volumes=[volume.name], prefixes=["pub/"], actions=["read", "list"])
    assert sql("SELECT n FROM 'holdfast://./pub/*.parquet'", client=reader) == [(1,)]
    assert {row[3] for row in sql("SHOW TABLES", client=reader)} == {"SYSTEM TABLE"}
    for source in (
        "'holdfast://./private/a.csv'",
        "'holdfast://./pub/link.csv'",
        "t",
        "system.audit",
    ):
        with pytest.raises(PermissionDenied):
            sql(f"SELECT * FROM {source}", client=reader)
    with pytest.raises(PermissionDenied):
        sql("INSERT INTO t VALUES (3)", client=limited(actions=["read", "list"]))
    library.keys.revoke(reader.keys.list()[0].id)
    with pytest.raises(Unauthenticated):
        sql("SELECT n FROM 'holdfast://./pub/a.parquet'", client=reader)
    key = served.admin.create_tenant("sql-other").api_key
    with holdfast.connect(served.address, tenant="sql-other", key=key, timeouts=PATIENT) as other:
        assert sql("SELECT count(*) FROM system.files", client=other) == [(0,)]
        with pytest.raises(NotFound):
            sql("SELECT * FROM t", client=other)
    served.admin.delete_tenant("sql-other")


def test_memory_is_limited_and_cancelling_frees_the_only_slot(served, library):
    with running_gateway(served, memory_bytes=400 << 20, queries_max=1, spill_bytes=0) as small:
        for statement in (
            "SELECT value FROM range(1000000000) r(value) ORDER BY value % 1000",
            "SELECT md5(repeat('x', 200000 + n)) FROM range(8000) r(n)",  # It is not counted.
        ):
            with pytest.raises(QuotaExceeded, match="limit of 400 MiB"):
                library.sql(statement, gateway=small.url)
        with pytest.raises(DeadlineExceeded, match="cancelled"):
            library.sql(ENDLESS, gateway=small.url, deadline=0.5)
        assert rows(library.sql("SELECT 1", gateway=small.url)) == [(1,)]
        samples = [sample for family in small.metrics.collect() for sample in family.samples]
    assert {"gateway": "sql", "operation": "DoGet", "code": "quota_exceeded"} in [
        sample.labels for sample in samples
    ]


def test_time_is_limited(served, library):
    with (
        running_gateway(served, time_s=0.3) as hasty,
        pytest.raises(DeadlineExceeded, match=r"limit of 0\.3 s"),
    ):
        library.sql(ENDLESS, gateway=hasty.url)


def test_tls(served, library, tmp_path):
    files = (tmp_path / "cert.pem", tmp_path / "key.pem")
    write_self_signed(["127.0.0.1"], *files)
    with running_gateway(served, *files) as secure:
        options = {
            DatabaseOptions.TLS_ROOT_CERTS.value: files[0].read_text(),
            DatabaseOptions.AUTHORIZATION_HEADER.value: f"Bearer {served.key}",
        }
        with dbapi.connect(secure.url, options, autocommit=True) as db, db.cursor() as cursor:
            assert cursor.execute("SELECT 1").fetchall() == [(1,)]
        with pytest.raises(HoldfastError, match="did not respond"):
            library.sql("SELECT 1", gateway=secure.url)  # It does not trust the certificate.
