"""The table properties that the catalog honours."""

import gzip
import json

import pytest
from pyiceberg import exceptions as iceberg

from tests.support.iceberg.clients import ROWS, ids

DELETING = {
    "write.metadata.delete-after-commit.enabled": "true",
    "write.metadata.previous-versions-max": "1",
}


def metadata_files(volume):
    return [it.path for it in volume.list(recursive=True) if it.path.endswith(".metadata.json")]


@pytest.mark.parametrize(("enabled", "count"), [("true", 2), ("false", 4)])
def test_old_metadata_files_are_deleted_on_request(catalog, volume, enabled, count):
    properties = DELETING | {"write.metadata.delete-after-commit.enabled": enabled}
    table = catalog.create_table("db.t", ROWS.schema, properties=properties)
    for _ in range(3):
        table.append(ROWS)
    assert (len(metadata_files(volume)), len(table.metadata.metadata_log)) == (count, 1)


def test_a_log_cannot_have_files_outside_the_location_deleted(warehouse, volume):
    table = warehouse.create_table("db.t", ROWS.schema, properties=DELETING)
    other = warehouse.create_table("db.other", ROWS.schema)
    path = table.io.path_of(table.metadata_location)
    log = {"metadata-log": [{"metadata-file": other.metadata_location, "timestamp-ms": 1}]}
    volume.put(path, json.dumps(json.loads(volume.get(path)) | log).encode())
    table.refresh().append(ROWS)
    assert ids(other.refresh()) == []


def test_a_load_outlives_the_deletion_of_its_metadata_file(warehouse, monkeypatch):
    table = warehouse.create_table("db.t", ROWS.schema, properties=DELETING)

    def get_later(path, **options):
        monkeypatch.undo()
        table.append(ROWS)
        table.append(ROWS)
        return warehouse.volume.get(path, **options)

    monkeypatch.setattr(warehouse.volume, "get", get_later)
    assert len(ids(warehouse.load_table("db.t"))) == 6


@pytest.mark.parametrize(("chosen", "folder"), [("t/meta/", "t/meta"), ("elsewhere", "t/metadata")])
def test_metadata_is_compressed_and_placed_on_request(catalog, volume, chosen, folder):
    properties = {
        "write.metadata.compression-codec": "GZIP",
        "write.metadata.path": f"s3://{volume.name}/{chosen}",
    }
    table = catalog.create_table(
        "db.t", ROWS.schema, f"s3://{volume.name}/t", properties=properties
    )
    table.transaction().set_properties(a="b").commit_transaction()
    last = metadata_files(volume)[-1]
    assert last.startswith(f"{folder}/00001-") and last.endswith(".gz.metadata.json")
    assert json.loads(gzip.decompress(volume.get(last)))["properties"]["a"] == "b"
    assert catalog.load_table("db.t").properties["a"] == "b"


def test_reserved_properties_act_and_are_not_stored(catalog):
    properties = {"format-version": "1", "uuid": "x"}
    table = catalog.create_table("db.t", ROWS.schema, properties=properties)
    assert table.format_version == 1
    table.transaction().set_properties(
        {"format-version": "2", "snapshot-count": "9"}
    ).commit_transaction()
    assert table.format_version == 2
    assert table.properties == {
        "write.parquet.compression-codec": "zstd",
        "history.expire.max-snapshot-age-ms": "432000000",
        "holdfast.history.max-snapshots": "1000",
    }


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("commit.retry.num-retries", "-1"),
        ("history.expire.max-snapshot-age-ms", "5 days"),
        ("holdfast.maintenance.enabled", "off"),
        ("write.metadata.compression-codec", "zstd"),
        ("write.metadata.previous-versions-max", "many"),
        ("encryption.key-id", "k"),
        ("format-version", "-2"),
    ],
)
def test_a_bad_value_is_refused(catalog, name, value):
    with pytest.raises(iceberg.BadRequestError, match=name):
        catalog.create_table("db.t", ROWS.schema, properties={name: value})
    with pytest.raises(iceberg.BadRequestError, match="names no column"):
        catalog.create_table(
            "db.t", ROWS.schema, properties={"write.metadata.metrics.column.x": ""}
        )
    table = catalog.create_table("db.t", ROWS.schema)
    with pytest.raises(iceberg.BadRequestError, match=name):
        table.transaction().set_properties({name: value}).commit_transaction()
