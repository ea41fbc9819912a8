"""Both gateways maintain the tables that are written through them."""

import pyarrow as pa
import pytest
from structlog.testing import capture_logs

from holdfast.local_cluster.waiting import wait_for
from holdfast_gateways.tables.maintainer import MaintenanceLimits
from tests.support.iceberg.clients import (
    ROWS,
    WAIT_S,
    connect,
    data_files,
    ids,
    read_with_duckdb,
    running_catalog,
)
from tests.support.iceberg.histories import AGE, AT_ONCE
from tests.support.sql.serving import rows, running_gateway

EAGER = MaintenanceLimits(delay_s=0.05)


def passes(gateway):
    """Returns the number of passes by their code."""
    return {
        sample.labels["code"]: sample.value
        for family in gateway.metrics.collect()
        for sample in family.samples
        if sample.name == "holdfast_gateway_requests_total"
        and sample.labels["operation"] == "maintain_table"
    }


@pytest.mark.full
def test_small_inserts_through_sql_leave_few_files(served, library, warehouse, volume, tmp_path):
    with running_gateway(served, maintenance=EAGER):
        table = warehouse.create_table(
            "db.t", pa.schema([("id", pa.int64()), ("text", pa.string())]), properties={AGE: "0"}
        )
        expected = [(number, f"row {number}") for number in range(24)]
        for row in expected:
            library.sql("INSERT INTO db.t VALUES (?, ?)", row, volume=volume.name)

        def is_maintained():
            return len(table.refresh().snapshots()) == 1 and len(data_files(table)) < 8

        wait_for("maintenance", is_maintained, WAIT_S)
        assert rows(library.sql("SELECT * FROM db.t ORDER BY id", volume=volume.name)) == expected
    assert read_with_duckdb(volume, table, tmp_path) == expected


def test_the_catalog_maintains_tables_unless_they_turn_it_off(served, warehouse, volume):
    off = AT_ONCE | {"holdfast.maintenance.enabled": "false"}
    tables = [warehouse.create_table(it, ROWS.schema, properties=off) for it in ("db.off", "db.on")]
    for table in tables * 8:
        table.append(ROWS)
    first = tables[1].io.path_of(data_files(tables[1])[0])
    with (
        running_catalog(served, EAGER) as gateway,
        connect(gateway.url, volume.name, token=served.key) as catalog,
    ):
        catalog.load_table("db.off").transaction().set_properties(a="b").commit_transaction()
        with catalog.load_table("db.on").transaction() as change:
            change.remove_properties("holdfast.maintenance.enabled")
        wait_for("the deletion of a merged file", lambda: not volume.exists(first), WAIT_S)
    assert [len(data_files(it.refresh())) for it in tables] == [8, 1]
    assert ids(tables[0]) == ids(tables[1])


@pytest.mark.parametrize(
    ("limits", "code"),
    [
        ({}, "FailedPrecondition"),
        ({"memory_bytes": 1}, "QuotaExceeded"),
        ({"time_s": 0}, "DeadlineExceeded"),
    ],
)
def test_a_failure_is_logged_and_counted(served, warehouse, volume, limits, code):
    table = warehouse.create_table("db.t", ROWS.schema)
    table.append(ROWS)
    volume.truncate(table.io.path_of(table.current_snapshot().manifest_list), 100)
    with (
        capture_logs() as lines,
        running_catalog(served, MaintenanceLimits(delay_s=0.05, **limits)) as gateway,
        connect(gateway.url, volume.name, token=served.key) as catalog,
    ):
        catalog.load_table("db.t").transaction().set_properties(a="b").commit_transaction()
        wait_for("a failed pass", lambda: code in passes(gateway), WAIT_S)
    line = next(it for it in lines if it["event"] == "the maintenance of a table failed")
    assert (line["volume"], line["table"], line["error"]) == (volume.name, "db.t", code)
    assert served.key not in repr(lines)
