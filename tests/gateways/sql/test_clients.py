"""ADBC, JDBC, pyarrow's Flight client, the command line and the console."""

import csv
import io
import json
import subprocess
from functools import partial
from pathlib import Path

import pyarrow as pa
import pytest
from adbc_driver_flightsql import dbapi
from playwright.sync_api import expect
from pyarrow import flight

from holdfast import SqlStats
from holdfast.local_cluster.waiting import wait_for
from holdfast_cli.exit_codes import ExitCode
from holdfast_kvstore.sql.flight import pack
from holdfast_kvstore.sql.sql_values import rows_of
from holdfast_proto import flight_pb2 as pb
from ops.programs import find
from tests.support.client.command_runner import runner
from tests.support.gateways.console_browser import chromium, console_page, log_in
from tests.support.gateways.console_user import User
from tests.support.sql.serving import put_parquet, running_gateway


def test_adbc_ingests_binds_and_browses(adbc, volume):
    data = pa.table({"id": [1, 2], "name": pa.array(["a", "b"]).dictionary_encode()})
    assert adbc.adbc_ingest("t", data) == 2
    assert adbc.adbc_ingest("t", data.select(["name", "id"]), "append") == 2
    with pytest.raises(dbapi.Error, match="already exists"):
        adbc.adbc_ingest("t", data)
    with pytest.raises(dbapi.Error, match="no column 'other'"):
        adbc.adbc_ingest("t", pa.table({"other": [1]}), "append")
    adbc.adbc_ingest("t", data, "replace")
    adbc.executemany("INSERT INTO t VALUES (?, ?)", [(3, "c"), (4, None)])
    adbc.execute("INSERT INTO t VALUES (5, 'e')")  # Its result is not fetched.
    found = adbc.execute("SELECT name FROM t WHERE id > ? ORDER BY id", (1,)).fetchall()
    assert found == [("b",), ("c",), (None,), ("e",)]
    parameters = adbc.adbc_prepare("SELECT 1 FROM t WHERE id = ? AND name IN (?) LIMIT ?")
    assert parameters.types == [pa.int64(), pa.string(), pa.int64()]
    assert (
        adbc.execute("SELECT repeat('x', 3000) FROM range(8000)").fetch_arrow_table().num_rows
        == 8000
    )

    db = adbc.connection
    assert db.adbc_get_info()["vendor_name"] == "Holdfast"
    assert db.adbc_get_table_types() == ["SYSTEM TABLE", "TABLE"]
    assert db.adbc_get_table_schema("t", catalog_filter=volume.name).names == ["id", "name"]
    (catalog,) = db.adbc_get_objects(catalog_filter=volume.name).read_all().to_pylist()
    (table,) = catalog["catalog_db_schemas"][0]["db_schema_tables"]
    assert [it["column_name"] for it in table["table_columns"]] == ["id", "name"]


def test_an_ingest_that_breaks_off_stores_nothing(adbc, sql):
    batch = pa.record_batch({"n": [1]})

    def batches():
        yield batch
        raise OSError("the source has failed")

    adbc.adbc_ingest("t", batch)
    for _ in range(3):
        with pytest.raises((dbapi.Error, OSError)):
            adbc.adbc_ingest(
                "t", pa.RecordBatchReader.from_batches(batch.schema, batches()), "append"
            )
    adbc.adbc_ingest("t", batch, "append")
    assert sql("SELECT count(*) FROM t") == [(2,)]


def test_a_statement_waits_for_a_gateway_that_is_not_listed_yet(sql, library, monkeypatch):
    listed, answers = type(library).gateways, [[]]
    monkeypatch.setattr(
        type(library), "gateways", lambda *asked: answers.pop() if answers else listed(*asked)
    )
    assert sql("SELECT 1") == [(1,)] and not answers


def test_a_wrong_password_is_refused(gateway, library):
    login = {"username": library.keys.create().id, "password": "wrong"}
    with pytest.raises(dbapi.Error, match=r"(?i)unauthenticated"):
        dbapi.connect(gateway.url, login, autocommit=True)


def test_scans_are_spread_and_other_queries_are_not(served, library, sql, adbc, volume):
    def has_endpoints(statement, expected, endpoints):
        """After a long pause, a gateway is missing from the list until it announces itself."""
        wait_for("both gateways", lambda: len(library.gateways("sql")) == 2, 60)
        stats = SqlStats()
        assert sorted(n for (n,) in sql(statement, stats=stats)) == expected
        assert stats.endpoints <= endpoints
        return stats.endpoints == endpoints

    for number in range(3):
        put_parquet(volume, f"{number}.parquet", {"n": [number], f"only{number}": [True]})
        sql(f"{'INSERT INTO t' if number else 'CREATE TABLE t AS'} SELECT {number} AS n")
    with running_gateway(served):
        for source in ("t", f"'holdfast://{volume.name}/*.parquet'"):
            for case in (
                (f"SELECT n + 1 FROM {source} WHERE n >= 0", [1, 2, 3], 2),
                (f"SELECT count(*) FROM {source}", [3], 1),
                (f"WITH unused AS (SELECT * FROM {source}) SELECT * FROM range(1)", [0], 1),
                (f"SELECT 7 FROM {source} LIMIT 1", [7], 1),
                (f"SELECT n FROM {source} WHERE n = (SELECT max(n) FROM {source})", [2], 1),
            ):
                wait_for("the spread scan", partial(has_endpoints, *case), 60)
            assert sorted(row[0] for row in adbc.execute(f"SELECT * FROM {source}")) == [0, 1, 2]


def test_tickets_are_bound_to_key_time_and_versions(served, library, gateway, sql, volume):
    def as_key(key):
        return flight.FlightCallOptions(headers=[(b"authorization", f"Bearer {key}".encode())])

    def tickets(url, source):
        command = pack(
            "CommandStatementQuery", pb.CommandStatementQuery(query=f"SELECT * FROM {source}")
        )
        with flight.connect(url) as client:
            info = client.get_flight_info(flight.FlightDescriptor.for_command(command), own)
        return [endpoint.ticket.ticket for endpoint in info.endpoints]

    def two_tickets(source):
        return wait_for(
            "both gateways", lambda: len(found := tickets(gateway.url, source)) == 2 and found, 60
        )

    def fetch(ticket, options):
        with flight.connect(gateway.url) as client:
            return client.do_get(flight.Ticket(ticket), options).read_all()["n"].to_pylist()

    own = as_key(served.key)
    for number in range(2):
        put_parquet(volume, f"{number}.parquet", {"n": [number]})
        sql(f"{'INSERT INTO t' if number else 'CREATE TABLE t AS'} SELECT {number} AS n")
    with running_gateway(served, ticket_life_s=-1) as other:
        table = two_tickets(f'"{volume.name}".default.t')
        files = two_tickets(f"'holdfast://{volume.name}/*.parquet'")
        (expired,) = tickets(other.url, "(SELECT 1 AS n)")
    sql("CREATE OR REPLACE TABLE t AS SELECT 'new' AS n")
    put_parquet(volume, "1.parquet", {"n": [9]})
    assert sorted(n for ticket in table for n in fetch(ticket, own)) == [0, 1]
    assert fetch(files[0], own) == [0]
    for ticket, options, cause in (
        (files[1], own, "has changed since"),
        (expired, own, "has expired"),
        (files[0] + b"x", own, "was changed"),
        (files[0], as_key(library.keys.create().token), "another key"),
    ):
        with pytest.raises((flight.FlightError, pa.ArrowException), match=cause):
            fetch(ticket, options)


def test_the_command_prints_three_formats(served, gateway, tmp_path):
    run = runner(served, tmp_path / "context.toml")
    text = "[red]a,\x1b[0m"
    statement = ("sql", "SELECT ? AS b, 1.5e0 AS a, NULL AS c, DATE '2026-01-02' AS d", "-p", text)
    done = run(*statement)
    assert done.output.splitlines()[:2] == ["b\ta\tc\td", "[red]a,\\x1b[0m\t1.5\tNULL\t2026-01-02"]
    assert "0 B scanned" in done.output
    assert f'"{text}",1.5,,2026-01-02' in run(*statement, "--format", "csv").stdout
    assert json.loads(run(*statement, "--json").stdout) == [
        {"b": text, "a": 1.5, "c": None, "d": "2026-01-02"}
    ]
    assert "nope" in run("sql", "-", stdin="\ufeffSELECT nope", expect=ExitCode.USAGE).output


def test_no_text_is_a_formula_in_the_format_for_spreadsheets(served, gateway, tmp_path):
    run = runner(served, tmp_path / "context.toml")
    texts = ["=1+1", "+49", "-x", "@a", " =1", "\t=1", "a;=1", "a\n=1", "a=1", "Zoë"]
    safe = ["'=1+1", "'+49", "'-x", "'@a", "' =1", "\t'=1", "a;'=1", "a\n'=1", "a=1", "Zoë"]
    values = ", ".join(f"('{text}')" for text in texts)
    numbers = "-1 AS i, CAST(-1.5 AS DOUBLE) AS f, CAST(-2 AS DECIMAL(3, 1)) AS d"
    statement = f'SELECT col0 AS "=a", {numbers} FROM (VALUES {values})'
    for name, header, cells in (("csv", "=a", texts), ("spreadsheet", "'=a", safe)):
        output = run("sql", statement, "--format", name).stdout
        assert output.startswith("\ufeff") == (name == "spreadsheet")
        assert list(csv.reader(io.StringIO(output.removeprefix("\ufeff")))) == [
            [header, "i", "f", "d"],
            *([cell, "-1", "-1.5", "-2.0"] for cell in cells),
        ]


@pytest.mark.heavy
def test_jdbc(gateway, library, volume):
    key = library.keys.create(volumes=[volume.name])
    address = gateway.url.partition("://")[2]
    url = f"jdbc:arrow-flight-sql://{address}?useEncryption=false&holdfast-volume={volume.name}"
    java = ["java", "-XX:TieredStopAtLevel=1", "--add-opens=java.base/java.nio=ALL-UNNAMED"]
    java += ["-Duser.timezone=UTC"]
    program = ["-cp", f"{find('flight-jdbc')}/*", Path(__file__).with_name("JdbcClient.java")]
    output = subprocess.check_output(
        [*java, *program, url, key.id, key.secret], text=True, timeout=200
    )
    assert output.splitlines() == [
        "Holdfast",
        "inserted 1",
        "2 it's 2.50",
        "transactions false",
        "updated 1",
        "9999-01-02 03:04:05.678 03:04:05 2026-01-02",
        f"{volume.name} db t",
        "id BIGINT",
        "name VARCHAR",
        "price DECIMAL",
    ]


@pytest.mark.heavy
def test_the_console_page(served, gateway, volume):
    markup = "<img src=x onerror=alert(1)>"
    url = f"http://{served.gateway_address('console')}/"
    with chromium() as browser, console_page(browser, url) as page:
        log_in(page, served.key)
        page.get_by_role("link", name="Query").click()
        page.get_by_label("Statement").fill(f"SELECT range AS n, '{markup}' AS s FROM range(300)")
        page.keyboard.press("Control+Enter")
        expect(page.get_by_text("The first 200 of 300 rows")).to_be_visible()
        expect(page.get_by_role("cell", name=markup).first).to_be_visible()
        page.get_by_label("Statement").fill("SELECT -range AS n, '=1+1' AS s FROM range(300)")
        page.get_by_role("button", name="Run").click()
        expect(page.get_by_role("cell", name="=1+1").first).to_be_visible()
        with page.expect_download() as started:
            page.get_by_role("button", name="Download for spreadsheets").click()
        lines = started.value.path().read_text().splitlines()
        assert (len(lines), lines[0], lines[-1]) == (301, '\ufeff"n","s"', '"-299","\'=1+1"')
        page.get_by_label("Statement").fill("SELECT nope")
        page.get_by_role("button", name="Run").click()
        expect(page.get_by_role("alert")).to_contain_text("nope")


def test_the_console_turns_only_so_many_values_into_text(served, gateway):
    query = partial(User(served, served.key), "POST query")
    nested = "SELECT map(['a'], [[{'b': 1}]]) AS m FROM range(3)"
    assert query(statement=nested)["spreadsheet"].count("\n") == 4
    flags = query(statement="SELECT range > 0 FROM range(2000000)")
    assert (flags["row_count"], len(flags["rows"]), flags["spreadsheet"]) == (2_000_000, 200, None)
    cell = "SELECT array_agg(range > 0) FROM range(2000000)"
    assert "select fewer" in query(400, statement=cell)["message"]


def test_large_parameters_go_in_a_prepared_statement(sql):
    assert sql("SELECT ?, length(?)", 1, "x" * 100_000) == [(1, 100_000)]


def test_an_interval_is_printed_as_people_write_it(gateway, library):
    spans = "INTERVAL '14 months 1 hour', [TIMESTAMP '2026-01-03 00:00:01.5' - DATE '2026-01-01']"
    assert list(rows_of(library.sql(f"SELECT {spans}"))) == [
        ("14 months, 1:00:00", ["2 days, 0:00:01.500000"])
    ]
