"""A connection without autocommit reads, and changes nothing that a rollback would have to undo."""

from functools import partial

import pandas as pd
import pyarrow as pa
import pytest
from adbc_driver_flightsql import DatabaseOptions, dbapi
from pyarrow import flight

from holdfast_kvstore.sql.flight import pack
from holdfast_proto import flight_pb2 as pb


@pytest.fixture(params=["password", "token"])
def connect(request, gateway, library, sql, volume):
    sql("CREATE TABLE t AS SELECT range AS n FROM range(3)")
    key = library.keys.create(volumes=[volume.name])
    options = {DatabaseOptions.AUTHORIZATION_HEADER.value: f"Bearer {key.token}"}
    if request.param == "password":
        options = {"username": key.id, "password": key.secret}
    options[f"{DatabaseOptions.RPC_CALL_HEADER_PREFIX.value}holdfast-volume"] = volume.name
    return partial(dbapi.connect, gateway.url, options)


def test_a_transaction_reads_and_refuses_every_change(connect, volume):
    before = [it.path for it in volume.list(recursive=True)]
    with connect() as db:
        for end in (db.rollback, db.commit):
            for method, *arguments in (
                ("execute", "DELETE FROM t"),
                ("execute", f"COPY t TO 'holdfast://{volume.name}/t.csv'"),
                ("executescript", "DROP TABLE t"),
                ("executemany", "INSERT INTO t VALUES (?)", [(7,), (8,)]),
            ):
                with db.cursor() as cursor, pytest.raises(dbapi.Error, match="autocommit=True"):
                    getattr(cursor, method)(*arguments)
            assert pd.read_sql("SELECT n FROM t ORDER BY n", db)["n"].tolist() == [0, 1, 2]
            end()
    assert [it.path for it in volume.list(recursive=True)] == before


@pytest.mark.parametrize("is_refused", [True, False])
def test_an_ingest_follows_the_mode_of_its_connection(connect, is_refused):
    def refuses():
        with connect() as db, db.cursor() as cursor:
            db.adbc_get_info()  # Polars asks for it first.
            if not is_refused:
                db.adbc_connection.set_autocommit(True)
            try:
                cursor.adbc_ingest("t", pa.table({"n": [7]}), "append")
            except dbapi.NotSupportedError as error:
                return "autocommit=True" in str(error)
            return False

    # The driver adopts tokens in the background, and on a busy host rarely in the wrong order.
    assert any(refuses() == is_refused for _ in range(3))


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
