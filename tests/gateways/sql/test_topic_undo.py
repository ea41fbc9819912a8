"""Undoing a change to a topic's table keeps the records that have come since."""

import json
from concurrent.futures import ThreadPoolExecutor
from threading import Event

import pytest
from pyiceberg.exceptions import BadRequestError
from pyiceberg.types import StringType

import holdfast
from holdfast import SqlStats
from holdfast.errors import FailedPrecondition, InvalidArgument, PermissionDenied
from holdfast.local_cluster.waiting import wait_for
from holdfast_gateways.tables import Warehouse
from tests.support.iceberg.clients import connect, own_catalog
from tests.support.iceberg.small_files import delete_positions
from tests.support.streams.tables import TopicTable


@pytest.fixture
def make(gateway, library, volume):
    yield lambda **settings: TopicTable(library, volume.name, **settings)
    library.delete_topic(volume.name)


@pytest.fixture
def run(sql):
    return lambda statement, **options: sql(statement, namespace="db", **options)


@pytest.fixture
def undoable(run):
    """Runs a change, and returns the statement that undoes it."""

    def change(statement):
        run(statement, stats=(stats := SqlStats()))
        return stats.undo_statement

    return change


def send(pair, *numbers, **fields):
    values = ({"n": it, **fields} for it in numbers)
    pair.topic.produce_many(holdfast.Record(json.dumps(it), key=str(it["n"])) for it in values)
    pair.catch_up()


def numbers_of(pair):
    return sorted(pair.load().scan().to_arrow()["n"].to_pylist())


def test_going_back_over_several_mistakes_loses_nothing(make, run, undoable):
    send(pair := make(), 0, 1, 2)
    undo = undoable("DELETE FROM events WHERE n = 1")
    send(pair, 3, 4, added=True)
    run("UPDATE events SET n = -n WHERE n = 3")
    send(pair, 5, 6)
    run("INSERT INTO events (n) VALUES (99)")
    assert run("OPTIMIZE events") != [(0,)]
    run("DELETE FROM events WHERE n = 5")
    send(pair, 7)
    pair.cluster.streams.delete_records(pair.topic.name, 0)
    redo = undoable(undo)
    assert numbers_of(pair) == [*range(8)]
    assert run("SELECT n FROM events WHERE added ORDER BY n") == [(3,), (4,)]
    send(pair, 8)
    assert run(redo) == [(8,)]
    assert numbers_of(pair) == [-3, 0, 2, 4, 6, 7, 8, 99]


def test_whole_files_stay_and_position_deletes_are_undone(make, run, undoable):
    send(pair := make(), 0, 1)
    undo = undoable("INSERT OVERWRITE events SELECT * FROM events WHERE false")
    send(pair, 2, 3)
    [holed] = (it.file.file_path for it in pair.load().scan().plan_files())
    delete_positions(pair.load(), [(holed, 0)])
    send(pair, 4)
    [last] = {it.file.file_path for it in pair.load().scan().plan_files()} - {holed}
    assert run(undo) == [(5,)]
    assert numbers_of(pair) == [*range(5)]
    assert last in {it.file.file_path for it in pair.load().scan().plan_files()}


def test_a_restore_succeeds_beside_a_busy_topic(make, run, undoable):
    send(pair := make(), 0, 1)
    undo, is_done = undoable("DELETE FROM events WHERE n = 0"), Event()

    def produce():
        number = 1
        while not is_done.wait(0.02):
            pair.produce({"n": (number := number + 1)})
        return number

    with ThreadPoolExecutor() as threads:
        last = threads.submit(produce)
        try:
            for _ in range(3):
                run(undo)
        finally:
            is_done.set()
    pair.catch_up()
    assert numbers_of(pair) == [*range(last.result() + 1)]


def test_rows_return_in_the_types_that_columns_have_now(make, run, undoable):
    send(pair := make(), 0, 1, usage={"cost": 1})
    undo = undoable("DELETE FROM events WHERE n = 1")
    run("ALTER TABLE events ALTER usage.cost TYPE DOUBLE")
    send(pair, 2, usage={"cost": 0.5})
    run("DELETE FROM events WHERE n = 2")
    run("ALTER TABLE events ALTER n TYPE JSON")
    with pytest.raises(InvalidArgument, match="cannot change from string to JSON"):
        run("ALTER TABLE events ALTER _record_error TYPE JSON")
    run(undo)
    found = run("SELECT n, typeof(n), usage.cost FROM events ORDER BY n")
    assert found == [("0", "JSON", 1.0), ("1", "JSON", 1.0), ("2", "JSON", 0.5)]


def test_a_replaced_table_needs_the_columns_that_identify_records(make, run):
    send(pair := make(), 0, 1)
    undo = f"RESTORE events TO VERSION AS OF {pair.load().current_snapshot().snapshot_id}"
    send(pair, 2)
    run("CREATE OR REPLACE TABLE events AS SELECT * EXCLUDE _record_offset FROM events LIMIT 1")
    with pytest.raises(InvalidArgument, match="cannot keep the topic's records") as caught:
        run(undo)
    assert "CREATE OR REPLACE" not in str(caught.value)
    run("ALTER TABLE events ADD COLUMN _record_offset BIGINT")
    run(undo)
    assert run("SELECT n, _record_offset FROM events ORDER BY n") == [(0, 0), (1, 1), (2, 2)]


def test_a_replaced_nested_field_of_another_table_is_refused(sql, volume):
    sql("CREATE TABLE t AS SELECT {a: 1, b: 2} AS s")
    [(first,)] = sql('SELECT snapshot_id FROM "t$snapshots"')
    table = Warehouse(volume).load_table("default.t")
    table.update_schema().delete_column("s.a").commit()
    table.update_schema().add_column(("s", "a"), StringType()).commit()
    with pytest.raises(InvalidArgument, match="had other columns"):
        sql(f"RESTORE t TO VERSION AS OF {first}")


def test_an_upserted_table_gets_the_later_records_again(make, run, undoable, limited, volume):
    send(pair := make(table_mode="upsert"), 0, 1, 2, v=1)
    writer = limited(volumes=[volume.name])
    run(undoable("DELETE FROM events"), client=writer)
    undo = undoable("DELETE FROM events WHERE n = 1")
    pair.topic.produce(None, key="0")
    send(pair, 2, 3, v=2)
    with pytest.raises(PermissionDenied, match="`manage` on topic"):
        run(undo, client=writer)
    run(undo)
    expected = [(1, 1), (2, 2), (3, 2)]
    wait_for("the records", lambda: run("SELECT n, v FROM events ORDER BY n") == expected, 60)
    pair.topic.configure(cleanup_policy="compact,delete", delete_retention_ms=1)
    with pytest.raises(FailedPrecondition, match="tombstones"):
        run(undo)
    pair.cluster.streams.delete_records(pair.topic.name, 0, 4)
    with pytest.raises(FailedPrecondition, match="no longer has them all"):
        run(undo)


def test_other_engines_cannot_roll_back_over_records(make, run, served, volume):
    send(pair := make(), 0)
    first = pair.load().current_snapshot().snapshot_id
    send(pair, 1)
    second = pair.load().current_snapshot().snapshot_id
    with own_catalog(served) as url, connect(url, volume.name, token=served.key) as catalog:
        table = catalog.load_table("db.events")
        table.delete("n = 0")
        with pytest.raises(BadRequestError, match="use RESTORE TABLE"):
            table.manage_snapshots().rollback_to_snapshot(first).commit()
        table.manage_snapshots().rollback_to_snapshot(second).commit()
    assert numbers_of(pair) == [0, 1]


def test_undo_follows_a_column_through_a_rename_and_a_wider_type(make, run, undoable):
    headers = {"content-type": "text"}
    send(pair := make(), 1, 2, cost=10, headers=headers)
    undo = undoable("DELETE FROM events WHERE n = 1")
    run("ALTER TABLE events RENAME COLUMN cost TO price")
    send(pair, 3, price=4.5, headers=headers)
    run(undo)
    found = run('SELECT n, price, headers."content-type" FROM events ORDER BY n')
    assert found == [(1, 10, "text"), (2, 10, "text"), (3, 4.5, "text")]


def test_undo_widens_a_column_that_would_not_hold_the_restored_values(make, run, undoable):
    send(pair := make(), 1, v=2**60 + 1)
    undo = undoable("DELETE FROM events")
    send(pair, 2, v=4.5)
    run(undo)
    assert run("SELECT v FROM events ORDER BY n") == [(str(2**60 + 1),), ("4.5",)]


def test_error_rows_that_an_undo_brings_back_are_counted(make, run, undoable):
    (pair := make()).produce("{broken")
    pair.catch_up()
    undo = undoable("DELETE FROM events")
    send(pair, 1)
    assert not pair.progress().error_rows
    run(undo)
    wait_for("the count", lambda: pair.progress().error_rows == 1, 60)


def test_no_replay_where_compaction_may_have_removed_a_value(make, run, undoable):
    send(pair := make(table_mode="upsert", cleanup_policy="compact"), 1, 2, body="old")
    undo = undoable("DELETE FROM events WHERE n = 2")
    send(pair, 1, body="new")
    send(pair, 1, body="__debezium_unavailable_value")
    with pytest.raises(FailedPrecondition, match="compaction may have removed values"):
        run(undo)
