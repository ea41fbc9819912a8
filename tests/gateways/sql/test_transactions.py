"""A connection without autocommit reads, and changes nothing that a rollback would have to undo."""

import pandas as pd
import pyarrow as pa
import pytest
from adbc_driver_flightsql import DatabaseOptions, dbapi
from pyarrow import flight

from holdfast_kvstore.sql.flight import pack
from holdfast_proto import flight_pb2 as pb

REFUSED = {"expected_exception": dbapi.NotSupportedError, "match": "autocommit=True"}


@pytest.fixture(params=["password", "token"])
def db(request, gateway, library, sql, volume):
    sql("CREATE TABLE t AS SELECT range AS n FROM range(3)")
    key = library.keys.create(volumes=[volume.name])
    options = {DatabaseOptions.AUTHORIZATION_HEADER.value: f"Bearer {key.token}"}
    if request.param == "password":
        options = {"username": key.id, "password": key.secret}
    options[f"{DatabaseOptions.RPC_CALL_HEADER_PREFIX.value}holdfast-volume"] = volume.name
    with dbapi.connect(gateway.url, options) as connection:
        yield connection


def test_a_transaction_reads_and_refuses_every_change(db, volume):
    before = [it.path for it in volume.list(recursive=True)]
    copy = f"COPY t TO 'holdfast://{volume.name}/t.csv'"
    for before_it in (db.adbc_get_info, db.rollback, db.commit):
        before_it()
        with db.cursor() as cursor:
            assert cursor.execute("SELECT count(*) FROM t WHERE n > ?", (0,)).fetchall() == [(2,)]
        for method, *arguments in (
            ("adbc_ingest", "t", pa.table({"n": [7]}), "replace"),
            ("execute", "DELETE FROM t"),
            ("execute", copy),
            ("executescript", "DROP TABLE t"),
            ("executemany", "INSERT INTO t VALUES (?)", [(7,), (8,)]),
        ):
            with db.cursor() as cursor, pytest.raises(**REFUSED):
                getattr(cursor, method)(*arguments)
    assert pd.read_sql("SELECT n FROM t ORDER BY n", db)["n"].tolist() == [0, 1, 2]
    assert [it.path for it in volume.list(recursive=True)] == before


def test_a_prepared_statement_follows_the_mode_of_its_connection(db, sql):
    insert = "INSERT INTO t VALUES (?)"
    with db.cursor() as cursor:
        cursor.adbc_prepare(insert)
        db.adbc_connection.set_autocommit(True)
        cursor.executemany(insert, [(3,)])
        db.adbc_connection.set_autocommit(False)
        with pytest.raises(**REFUSED):
            cursor.executemany(insert, [(4,)])
    assert sql("SELECT max(n) FROM t") == [(3,)]


def test_a_client_that_keeps_its_token_is_refused_by_the_transactions_id(served, gateway, volume):
    options = flight.FlightCallOptions(
        headers=[(b"authorization", f"Bearer {served.key}".encode())]
    )
    query = f'CREATE TABLE "{volume.name}".db.t (n INT)'
    command = pb.CommandStatementQuery(query=query, transaction_id=b"1")
    descriptor = flight.FlightDescriptor.for_command(pack("CommandStatementQuery", command))
    with (
        flight.connect(gateway.url) as client,
        pytest.raises(pa.ArrowException, match="autocommit"),
    ):
        client.get_flight_info(descriptor, options)
    assert not list(volume.list())
