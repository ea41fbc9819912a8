"""A table's files follow it to another namespace, and a copy never deletes the original's."""

import json

import pyarrow as pa
import pytest
from pyiceberg.exceptions import CommitFailedException, TableAlreadyExistsError
from pyiceberg.transforms import IdentityTransform

from holdfast.errors import FailedPrecondition, PermissionDenied, QuotaExceeded
from holdfast_gateways.tables import maintain_table
from tests.support.iceberg.clients import ROWS, connect, data_files, ids, put_rows
from tests.support.iceberg.small_files import (
    NAME,
    delete_positions,
    filled,
    paths,
)

MOVED = ("private", "t")


@pytest.fixture(autouse=True)
def _target(warehouse):
    warehouse.create_namespace("private")


def in_namespace(volume, name):
    return {it for it in paths(volume) if it.startswith(f"{name}/") and not it.endswith("/")}


@pytest.mark.variations
@pytest.mark.parametrize("version", ["1", "2"])
@pytest.mark.parametrize("location", [None, "db/chosen"])
def test_a_moved_table_leaves_nothing_to_the_keys_of_its_old_namespace(
    served, library, url, warehouse, volume, version, location
):
    location = location and f"s3://{volume.name}/{location}"
    settings = {"format-version": version}
    table = warehouse.create_table(NAME, ROWS.schema, location=location, properties=settings)
    table.append(ROWS)
    first = table.current_snapshot().snapshot_id
    table.update_spec().add_field("id", IdentityTransform(), "part").commit()
    table.append(pa.table({"id": [4, 5]}))
    table.delete("id = 2")
    with connect(url, volume.name, token=served.key) as catalog:
        catalog.rename_table(NAME, MOVED).append(pa.table({"id": [6]}))
    assert in_namespace(volume, "db") == {"db/.namespace.json"}
    key = library.keys.create(prefixes=["private/"]).token
    with connect(url, volume.name, token=key) as catalog:
        moved = catalog.load_table(MOVED)
        assert ids(moved) == [1, 3, 4, 5, 6]
        assert ids(moved, row_filter="id = 5") == [5]
        assert ids(moved, snapshot_id=first) == [1, 2, 3]
        for manifest in moved.current_snapshot().manifests(moved.io):
            assert manifest.manifest_length == len(moved.io.new_input(manifest.manifest_path))
        catalog.purge_table(MOVED)
    assert in_namespace(volume, "private") == {"private/.namespace.json"}


def test_deleted_rows_stay_deleted_and_added_files_stay_in_place(warehouse, volume):
    table = filled(warehouse, 2)
    table.add_files([added := put_rows(volume, "raw/a.parquet", pa.table({"id": [8, 9]}))])
    own = sorted(set(data_files(table)) - {added})
    delete_positions(table, [(own[0], 0), (own[1], 0), (added, 1)])
    assert ids(table.refresh()) == [1, 3, 8]
    moved = warehouse.rename_table(NAME, MOVED)
    assert ids(moved) == [1, 3, 8]
    assert added in data_files(moved)
    maintain_table(warehouse, MOVED)
    assert ids(moved.refresh()) == [1, 3, 8]


def test_files_that_another_table_has_added_outlive_the_move(warehouse):
    table, other = filled(warehouse, 1), warehouse.create_table("db.other", ROWS.schema)
    other.add_files(data_files(table))
    assert ids(warehouse.rename_table(NAME, MOVED)) == ids(other) == [0, 1]


@pytest.mark.parametrize("cause", ["commit", "name", "quota", "damage", "permission"])
def test_a_move_that_fails_leaves_the_table_as_it_was(
    warehouse, volume, limited, monkeypatch, cause
):
    table, expected, mover = filled(warehouse, 2), [0, 1, 2, 3], warehouse

    def before_the_put(action):
        put, actions = volume.put, [action]

        def put_later(path, data, **options):
            if path == "private/t.iceberg" and actions:
                actions.pop()()
            return put(path, data, **options)

        monkeypatch.setattr(volume, "put", put_later)

    if cause == "commit":
        error, expected = CommitFailedException, [0, 1, 1, 2, 2, 3, 3]
        before_the_put(lambda: table.append(ROWS))
    elif cause == "name":
        error = TableAlreadyExistsError
        before_the_put(lambda: volume.put("private/t.iceberg", b"{}"))
    elif cause == "quota":
        error = QuotaExceeded
        volume.update(quota_bytes=volume.info().used_bytes + 3000)
    elif cause == "damage":
        error = FailedPrecondition
        volume.truncate(table.io.path_of(table.snapshots()[0].manifest_list), 900)
    else:
        error, mover = PermissionDenied, limited(prefixes=["db/", "private/.namespace.json*"])
    with pytest.raises(error):
        mover.rename(NAME, MOVED)
    assert ids(warehouse.load_table(NAME)) == expected
    assert in_namespace(volume, "private") <= {"private/.namespace.json", "private/t.iceberg"}


@pytest.mark.parametrize("copy", ["private.t", "db.copy", "db.t"])
@pytest.mark.parametrize("location", [None, "db/chosen"])
@pytest.mark.parametrize("suffix", ["", "/metadata"])
def test_purging_a_copied_pointer_spares_the_original(warehouse, volume, copy, location, suffix):
    location = location and f"s3://{volume.name}/{location}"
    warehouse.create_table(NAME, ROWS.schema, location=location).append(ROWS)
    warehouse.rename(NAME, ("db", "live"))
    before, pointer = in_namespace(volume, "db"), json.loads(volume.get("db/live.iceberg"))
    pointer["directory"] += suffix
    volume.put(copy.replace(".", "/") + ".iceberg", json.dumps(pointer).encode())
    warehouse.purge_table(copy)
    assert in_namespace(volume, "db") == before
    warehouse.purge_table("db.live")
    assert in_namespace(volume, "db") == {"db/.namespace.json"}


def test_a_copied_pointer_takes_no_files_along_and_lets_none_stay_unnoticed(warehouse, volume):
    filled(warehouse, 1)
    warehouse.create_namespace("public")
    volume.copy("db/t.iceberg", "private/copy.iceberg")
    warehouse.rename(("private", "copy"), ("public", "t"))
    assert in_namespace(volume, "public") == {"public/.namespace.json", "public/t.iceberg"}
    with pytest.raises(FailedPrecondition, match=r"public\.t is a copy"):
        warehouse.rename(NAME, MOVED)
    warehouse.drop_table("public.t")
    assert ids(warehouse.rename_table(NAME, MOVED)) == [0, 1]


@pytest.mark.parametrize("is_moved", [False, True])
def test_a_table_inside_the_location_of_another_one_outlives_it(warehouse, is_moved):
    outer = filled(warehouse, 1)
    inner = warehouse.create_table("db.inner", ROWS.schema, location=f"{outer.location()}/inner")
    inner.append(ROWS)
    files = [outer.io.path_of(it) for it in data_files(outer)]
    warehouse.rename(NAME, MOVED) if is_moved else warehouse.purge_table(NAME)
    assert ids(inner.refresh()) == [1, 2, 3]
    assert not any(map(warehouse.volume.exists, files))


def test_a_pointer_cannot_claim_the_directory_above_its_writer(warehouse, volume):
    warehouse.create_namespace(("db", "agent"))
    volume.put("db/payroll.csv", b"ada,1")
    metadata = json.loads(warehouse.stage(NAME, ROWS.schema).metadata.model_dump_json())
    metadata["metadata-log"] = [
        {"metadata-file": f"s3://{volume.name}/db/payroll.csv", "timestamp-ms": 1}
    ]
    volume.put("db/agent/t.json", json.dumps(metadata).encode())
    pointer = {"metadata": "db/agent/t.json", "directory": "db", "origins": []}
    volume.put("db/agent/t.iceberg", json.dumps(pointer).encode())
    warehouse.purge_table(("db", "agent", "t"))
    assert volume.get("db/payroll.csv") == b"ada,1"
