"""The text of statements in the audit log, and queries of its archive."""

import pyarrow as pa
import pytest
from adbc_driver_flightsql import DatabaseOptions, dbapi

import holdfast
from holdfast.local_cluster.waiting import wait_for


@pytest.fixture
def statements(library):
    """Returns the statements that were recorded during the test."""
    library.audit.configure(statements=True)
    cursor = library.audit.page(newest_first=True, limit=1).cursor
    yield lambda: list(library.audit.records(cursor=cursor, category="query"))
    library.audit.configure(statements=False)


def test_each_statement_is_recorded_once_with_its_key(sql, volume, limited, statements):
    client = limited(volumes=[volume.name])
    texts = ["CREATE TABLE t (n INT)", "INSERT INTO t VALUES (?)", "SELECT n FROM t WHERE n = ?"]
    for text in texts:
        sql(text, *[7] * text.count("?"), client=client)
    with pytest.raises(holdfast.InvalidArgument):
        sql("SELECT (", client=client)
    found = statements()
    assert [(it.action, it.detail, it.outcome) for it in found] == [
        ("Update", texts[0], "done"),
        ("Update", texts[1], "done"),
        ("Query", texts[2], "done"),
        ("Plan", "SELECT (", "failed"),
    ]
    key_id = client.keys.list()[0].id
    origins = {(it.key, it.volume, it.protocol, it.address, it.gateway) for it in found}
    assert origins == {(key_id, volume.name, "sql", "127.0.0.1", "127.0.0.1")}


def test_ingest_and_prepared_statements_are_recorded(gateway, served, volume, statements):
    options = {DatabaseOptions.AUTHORIZATION_HEADER.value: f"Bearer {served.key}"}
    query = f'SELECT n FROM "{volume.name}"."default".t WHERE n > ?'
    with dbapi.connect(gateway.url, options, autocommit=True) as it, it.cursor() as cursor:
        cursor.adbc_ingest("t", pa.table({"n": [1, 2]}), catalog_name=volume.name)
        for least in (0, 1):
            cursor.execute(query, [least])
            assert len(cursor.fetchall()) == 2 - least
    ingest, *queries = statements()
    assert ingest.detail == f"table={volume.name}.default.t create=True if_exists=fail"
    assert [(it.action, it.detail) for it in queries] == [("Query", query)] * 2


def test_archived_records_can_be_queried(sql, library, volume):
    volume.update(audit="all")
    volume.batch.stat(["x" * 1000] * 2500, return_exceptions=True)
    wait_for("a segment", lambda: any(it.archived for it in library.audit.usage()), 60)
    where = f"volume = '{volume.name}' AND category = 'read' AND time <= now()"
    assert sql(f"SELECT count(*) FROM system.audit WHERE {where}") == [(2500,)]
    assert sql("SELECT count(*) FROM system.audit WHERE category = 'other'") == [(0,)]
