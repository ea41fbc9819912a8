"""The reply to a change names the snapshot before it, and RESTORE TABLE goes back to that."""

import pyarrow as pa
import pytest
from adbc_driver_flightsql import DatabaseOptions, dbapi
from pyiceberg.manifest import ManifestEntryStatus
from pyiceberg.types import LongType

from holdfast import SqlStats
from holdfast.errors import InvalidArgument, NotFound, PermissionDenied, Unsupported
from holdfast_gateways.tables import Warehouse
from tests.support.client.command_runner import runner
from tests.support.iceberg.small_files import delete_positions
from tests.support.sql.serving import put_parquet


@pytest.fixture
def load(volume):
    return lambda: Warehouse(volume).load_table("default.t")


def paths_of(table):
    return [task.file.file_path for task in table.scan().plan_files()]


def test_one_statement_undoes_each_change_and_each_undo(sql, load):
    sql("CREATE TABLE t PARTITIONED BY (p) AS SELECT range AS n, range % 2 AS p FROM range(4)")
    before, stats = sql("SELECT * FROM t ORDER BY n"), SqlStats()
    for change in (
        "DELETE FROM t",
        "UPDATE t SET n = -n WHERE n = 1",
        "INSERT OVERWRITE t VALUES (7, 7)",
    ):
        previous = load().current_snapshot().snapshot_id
        sql(change, stats=stats)
        assert stats.previous_snapshot_id == previous
        changed, history = load().scan().to_arrow(), load().snapshots()
        assert sql(stats.undo_statement, stats=stats) == [(4,)]
        assert sql("SELECT * FROM t ORDER BY n") == before
        assert load().snapshots()[:-1] == history
        assert load().current_snapshot().summary["total-records"] == "4"
    assert sql(stats.undo_statement) == [(1,)]
    assert load().scan().to_arrow() == changed
    for harmless in ("DELETE FROM t WHERE false", "INSERT INTO t VALUES (1, 1)"):
        sql(harmless, stats=stats)
        assert (stats.previous_snapshot_id, stats.undo_statement) == (None, None)


def test_no_file_is_added_again_after_its_removal(sql, load):
    """Java's expiry deletes each file that an expired snapshot has removed."""
    sql("CREATE TABLE t PARTITIONED BY (n) AS SELECT range AS n FROM range(2)")
    first, paths = load().current_snapshot().snapshot_id, paths_of(load())
    sql("DELETE FROM t WHERE n = 1")
    stats = SqlStats()
    sql("RESTORE t TO VERSION AS OF ?", first, stats=stats)
    table = load()
    removed = {
        entry.data_file.file_path
        for snapshot in table.snapshots()
        for manifest in snapshot.manifests(table.io)
        for entry in manifest.fetch_manifest_entry(table.io, discard_deleted=False)
        if entry.status == ManifestEntryStatus.DELETED
    }
    assert set(paths_of(table)) & set(paths) == set(paths) - removed != set()
    assert stats.scanned_bytes == 0
    assert sql("SELECT n FROM t WHERE n = 1") == [(1,)]


def test_restoring_follows_deletes_partitions_and_columns(sql, load, volume):
    sql("CREATE TABLE t AS SELECT range AS n FROM range(3)")
    table = load()
    [path] = paths_of(table)
    put_parquet(volume, "raw.parquet", {"n": [3]})
    table.add_files([f"s3://{volume.name}/raw.parquet"])
    table.manage_snapshots().create_tag(table.current_snapshot().snapshot_id, "whole").commit()
    delete_positions(table, [(path, 1)])
    holed = table.current_snapshot().snapshot_id
    assert sql(f"RESTORE t TO VERSION AS OF {holed}") == [(3,)]
    sql("DELETE FROM t WHERE n = 3")
    assert sql("RESTORE t TO VERSION AS OF 'whole'") == [(4,)]
    assert sql("SELECT n FROM t ORDER BY n") == [(0,), (1,), (2,), (3,)]
    assert f"s3://{volume.name}/raw.parquet" in paths_of(load())
    sql("DELETE FROM t")
    with load().transaction() as change:
        change.update_schema().rename_column("n", "m").add_column("k", LongType()).commit()
        change.update_spec().add_identity("m").commit()
    assert sql(f"RESTORE t TO VERSION AS OF {holed}") == [(3,)]
    assert sql("SELECT * FROM t WHERE m >= 0 ORDER BY m") == [(0, None), (2, None), (3, None)]


def test_refusals(sql, load, limited):
    sql("CREATE TABLE t AS SELECT 1 AS n")
    statement = f"RESTORE TABLE t TO VERSION AS OF {load().current_snapshot().snapshot_id}"
    sql("DELETE FROM t")
    with pytest.raises(PermissionDenied):
        sql(statement, client=limited(actions=["read", "list"]))
    with pytest.raises(NotFound, match="no snapshot"):
        sql("RESTORE TABLE t TO VERSION AS OF 1")
    with pytest.raises(InvalidArgument, match="too early"):
        sql("RESTORE TABLE t TO VERSION AS OF")
    with pytest.raises(Unsupported, match="WHERE"):
        sql(f"{statement} WHERE n = 1")
    sql("CREATE OR REPLACE TABLE t AS SELECT 'one' AS n")
    with pytest.raises(InvalidArgument, match="other columns") as refusal:
        sql(statement)
    sql(refusal.value.message.partition(": use ")[2])
    assert sql("SELECT n FROM t") == [(1,)]


def test_other_clients_learn_the_way_back(sql, served, gateway, volume, load, tmp_path):
    sql("CREATE TABLE t AS SELECT range AS n FROM range(3)")
    name, first = f'"{volume.name}".default.t', load().current_snapshot().snapshot_id
    login = {DatabaseOptions.AUTHORIZATION_HEADER.value: f"Bearer {served.key}"}
    with dbapi.connect(gateway.url, login, autocommit=True) as db, db.cursor() as cursor:
        cursor.execute(f"DELETE FROM {name} WHERE n = 0")
        reply = cursor.fetch_arrow_table()
    assert reply == pa.table({"count": [1]})
    assert reply.schema.metadata[b"holdfast.previous_snapshot_id"] == b"%d" % first
    assert sql("SELECT parent_id FROM \"t$snapshots\" WHERE operation <> 'append'") == [(first,)]
    done = runner(served, tmp_path / "context.toml")("sql", f"DELETE FROM {name}")
    assert done.stdout.split() == ["count", "2"]
    assert sql(done.stderr.splitlines()[-1].removeprefix("To undo: ")) == [(2,)]
