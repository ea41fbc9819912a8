"""Which snapshots expire, and which files are deleted."""

import time
import uuid
from types import SimpleNamespace

import pyarrow as pa
import pytest
from pyiceberg.table import snapshots
from pyiceberg.table import update as u
from pyiceberg.table.statistics import StatisticsFile

from holdfast.errors import FailedPrecondition, NotFound, PermissionDenied
from holdfast_gateways.tables import Warehouse, expiry, maintain_table, orphans
from tests.support.iceberg.clients import ROWS, connect, data_files, ids, put_rows
from tests.support.iceberg.histories import AGE, AT_ONCE, GRACE, clean, history
from tests.support.iceberg.small_files import NAME, before_the_commit, filled, paths


def expire(warehouse):
    return maintain_table(warehouse, NAME, in_background=True)


def put_orphan(table):
    path = f"{table.io.path_of(table.location())}/data/00000-0-{uuid.uuid4()}.parquet"
    put_rows(table.io.volume, path)
    return path


def set_ref(table, name, kind, snapshot_id, **retention):
    update = u.SetSnapshotRefUpdate(ref_name=name, type=kind, snapshot_id=snapshot_id, **retention)
    table.catalog.commit(NAME, [], [update])


def test_a_new_table_keeps_five_days_and_an_older_one_everything(warehouse):
    table = filled(warehouse, 3)
    assert table.properties[AGE] == "432000000"
    assert expire(warehouse).snapshots_expired == 0
    table.transaction().remove_properties(AGE).set_properties({GRACE: "0"}).commit_transaction()
    before = history(table)
    assert clean(warehouse).due_in_s == float("inf")
    assert [len(ids(table.refresh(), snapshot_id=it)) for it in before] == [2, 4, 6]


def test_tags_and_branches_have_their_own_retention(warehouse):
    table = filled(warehouse, 7, **{AGE: "0", "history.expire.min-snapshots-to-keep": "2"})
    all_ids = history(table)
    set_ref(table, "kept", "tag", all_ids[0])
    set_ref(table, "brief", "tag", all_ids[1], max_ref_age_ms=1)
    set_ref(table, "side", "branch", all_ids[3], min_snapshots_to_keep=1)
    assert expire(warehouse).snapshots_expired == 3
    assert history(table) == [all_ids[at] for at in (0, 3, 5, 6)]
    assert set(table.refs()) == {"main", "kept", "side"}
    # Time travel must not take the tagged snapshots for those that followed them.
    assert [entry.snapshot_id for entry in table.history()] == all_ids[5:]


def test_a_branch_keeps_its_retention_when_it_is_written(warehouse):
    table = filled(warehouse, 2, **AT_ONCE)
    set_ref(table, "main", "branch", history(table)[-1], max_snapshot_age_ms=3_600_000)
    table.refresh().append(ROWS)
    assert clean(warehouse).snapshots_expired == 0 and len(history(table)) == 4


def test_a_tag_that_is_made_during_expiry_keeps_its_snapshot(warehouse, monkeypatch):
    table = filled(warehouse, 2, **AT_ONCE)
    before = history(table)
    before_the_commit(warehouse, monkeypatch, lambda: set_ref(table, "late", "tag", before[0]))
    expire(warehouse)
    assert history(table) == before


@pytest.mark.parametrize(
    ("modules", "days"), [([snapshots], -365), ([expiry, orphans], 365)], ids=["writer", "gateway"]
)
def test_a_wrong_clock_expires_and_deletes_nothing(warehouse, monkeypatch, modules, days):
    wrong_s = time.time() + days * 86_400
    clock = SimpleNamespace(time=lambda: wrong_s, time_ns=lambda: int(wrong_s * 1e9))
    for module in modules:
        monkeypatch.setattr(module, "time", clock)
    table = filled(warehouse, 3)
    orphan = put_orphan(table)
    for _ in range(3):
        expire(warehouse)
    assert len(history(table)) == 3 and warehouse.volume.exists(orphan)


@pytest.mark.parametrize("location", [None, "chosen"])
def test_only_the_tables_own_unreferenced_files_are_deleted(warehouse, location):
    volume, properties = warehouse.volume, AT_ONCE | {"write.metadata.previous-versions-max": "1"}
    where = location and f"s3://{volume.name}/{location}"
    table = warehouse.create_table(NAME, ROWS.schema, where, properties=properties)
    directory = table.io.path_of(table.location())
    theirs = [
        f"{directory}/data/notes.parquet",
        f"{directory}/data/part-00000-{uuid.uuid4()}-c000.snappy.parquet",
        f"{directory}/{uuid.uuid4()}.parquet",
        f"raw/{uuid.uuid4()}.parquet",
    ]
    table.add_files([put_rows(volume, path) for path in theirs])
    table.overwrite(ROWS)
    nested = warehouse.create_table("db.nested", ROWS.schema, f"{table.location()}/nested")
    nested.append(ROWS)
    statistics = put_rows(volume, f"{directory}/metadata/1-{uuid.uuid4()}.stats")
    sizes = {"file_size_in_bytes": 1, "file_footer_size_in_bytes": 1, "blob_metadata": []}
    file = StatisticsFile(snapshot_id=history(table)[-1], statistics_path=statistics, **sizes)
    table.update_statistics().set_statistics(file).commit()
    put_orphan(table)
    assert clean(warehouse).bytes_deleted > 0
    left = {it for it in paths(volume) if it.startswith((f"{directory}/", "raw/"))}
    own = {it for it in left - {*theirs} if "/nested/" not in it and "/holdfast-" not in it}
    kinds = sorted(it.rpartition(".")[2] for it in own)
    assert left >= {*theirs} and kinds == ["avro", "avro", "json", "json", "parquet", "stats"]
    assert ids(table.refresh()) == ids(nested.refresh()) == [1, 2, 3]


def test_readers_and_writers_in_flight_keep_their_files(warehouse):
    reader = filled(warehouse, 2, **AT_ONCE)
    report = maintain_table(warehouse, NAME)
    assert (report.snapshots_expired, report.files_deleted) == (2, 0)
    assert ids(reader) == [0, 1, 2, 3]
    with warehouse.load_table(NAME).transaction() as writer:
        writer.append(pa.table({"id": [4]}))
        assert maintain_table(warehouse, NAME).files_deleted > 0
    clean(warehouse)
    assert ids(warehouse.load_table(NAME)) == [0, 1, 2, 3, 4]
    with pytest.raises(NotFound):
        ids(reader)


@pytest.mark.parametrize("settings", [{GRACE: "3600000"}, {"gc.enabled": "false"}])
def test_young_files_and_those_of_a_table_without_gc_stay(warehouse, settings):
    table = filled(warehouse, 2, **(AT_ONCE | settings))
    put_orphan(table)
    before = paths(warehouse.volume)
    clean(warehouse)
    assert paths(warehouse.volume) > before
    assert len(history(table)) == (3 if "gc.enabled" in settings else 1)


def test_files_that_other_tables_refer_to_stay(warehouse):
    table = filled(warehouse, 1, **AT_ONCE)
    warehouse.create_namespace("other")
    warehouse.register_table("other.twin", table.metadata_location).append(pa.table({"id": [7]}))
    table.append(pa.table({"id": [8]}))
    warehouse.create_table("other.view", ROWS.schema).add_files(data_files(table)[:1])
    table.overwrite(ROWS)
    assert clean(warehouse).files_deleted > 0
    assert ids(warehouse.load_table("other.twin")) == [0, 1, 7]
    assert ids(warehouse.load_table("other.view")) == [8]


def test_a_key_that_cannot_see_a_registered_twin_deletes_nothing(warehouse, limited):
    table, narrow = filled(warehouse, 2, **AT_ONCE), limited(prefixes=["db/"])
    assert clean(narrow).files_deleted > 0
    warehouse.create_namespace("other")
    twin = warehouse.register_table("other.twin", table.refresh().metadata_location)
    table.overwrite(ROWS)
    assert "cannot list" in clean(narrow).skipped[0]
    assert ids(twin) == [0, 1, 2, 3]


@pytest.mark.parametrize("below", ["", "/data/inner"])
def test_a_dropped_table_in_the_location_keeps_its_files(warehouse, below):
    table = filled(warehouse, 1, **AT_ONCE)
    dropped = warehouse.create_table("db.u", ROWS.schema, table.location() + below)
    dropped.append(ROWS)
    warehouse.drop_table("db.u")
    assert "another table" in clean(warehouse).skipped[0]
    assert ids(dropped) == [1, 2, 3]


@pytest.mark.parametrize("damage", ["missing", "garbage", "header"])
@pytest.mark.parametrize("kind", ["list", "manifest"])
def test_an_unreadable_manifest_stops_all_deletion(warehouse, kind, damage):
    table, volume = filled(warehouse, 1, **AT_ONCE), warehouse.volume
    snapshot = table.current_snapshot()
    (manifest,) = snapshot.manifests(table.io)
    path = table.io.path_of(snapshot.manifest_list if kind == "list" else manifest.manifest_path)
    content = volume.get(path)
    header = content[: content.index(content[-16:]) + 16]
    volume.put(path, header if damage == "header" else b"garbage")
    if damage == "missing":
        volume.delete(path)
    put_orphan(table)
    before = paths(volume)
    for _ in range(2):
        with pytest.raises((FailedPrecondition, NotFound), match=path.rpartition("/")[2]):
            maintain_table(warehouse, NAME)
    assert paths(volume) == before


def test_a_key_without_delete_compacts_but_deletes_nothing(warehouse, limited):
    table, writer = filled(warehouse, 2, **AT_ONCE), limited(actions=["read", "list", "write"])
    before = paths(warehouse.volume)
    with pytest.raises(PermissionDenied, match="delete"):
        clean(writer)
    assert paths(warehouse.volume) > before and len(data_files(table.refresh())) == 1


def test_a_clone_and_a_snapshot_of_the_volume_are_maintained_apart(warehouse):
    table, volume = filled(warehouse, 2, **AT_ONCE), warehouse.volume
    frozen, clone = Warehouse(volume.snapshot("s")), Warehouse(volume.clone(f"{volume.name}-c"))
    before = paths(volume)
    assert clean(clone).files_deleted > 0 and paths(volume) == before
    clean(warehouse)
    for each in (frozen.load_table(NAME), clone.load_table(NAME), table.refresh()):
        assert ids(each) == [0, 1, 2, 3]
    volume.delete_snapshot("s")
    assert clean(warehouse).files_deleted > 0
    assert ids(clone.load_table(NAME)) == ids(table.refresh()) == [0, 1, 2, 3]


@pytest.mark.variations
@pytest.mark.parametrize("is_renamed", [False, True])
def test_engines_read_a_volume_snapshot_after_maintenance(
    served, url, catalog, volume, limited, is_renamed
):
    volume.snapshot("empty")
    table, narrow = filled(catalog, 2, **AT_ONCE), limited(prefixes=["db/"])
    table = catalog.rename_table(NAME, "db.old") if is_renamed else table
    volume.snapshot("s")
    table.append(ROWS)
    if is_renamed:
        catalog.rename_table("db.old", NAME)
    report = clean(narrow)
    assert report.files_deleted > 0 and report.due_in_s < float("inf")
    with connect(url, f"{volume.name}@s", token=served.key) as frozen:
        assert ids(frozen.load_table(table.name())) == [0, 1, 2, 3]


def test_files_are_deleted_from_a_volume_that_is_full(warehouse, volume):
    orphan = put_orphan(filled(warehouse, 1, **AT_ONCE))
    maintain_table(warehouse, NAME)
    volume.update(quota_files=volume.info().files)
    maintain_table(warehouse, NAME)
    assert not volume.exists(orphan)
