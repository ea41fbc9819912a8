"""Tables in a volume, as the SQL gateway uses them: without HTTP."""

import zlib
from decimal import Decimal

import pyarrow as pa
import pytest
from pyiceberg.avro.encoder import BinaryEncoder
from pyiceberg.exceptions import CommitStateUnknownException
from pyiceberg.manifest import _manifest_cache

from holdfast.errors import FailedPrecondition, InvalidArgument, OutcomeUnknown
from holdfast_gateways.tables import Warehouse
from tests.support.iceberg.clients import ROWS, ids


def test_snapshots_and_clones_of_the_volume_cover_its_tables(library, warehouse):
    volume = warehouse.volume
    with warehouse.create_table_transaction("db.t", ROWS.schema) as creation:
        creation.append(ROWS)
        assert warehouse.list_tables("db") == []
    before, clone = Warehouse(volume.snapshot("s")), Warehouse(volume.clone(f"{volume.name}-c"))
    warehouse.purge_table("db.t")
    assert [entry.path for entry in volume.list(recursive=True)] == ["db/.namespace.json"]
    clone.load_table("db.t").append(ROWS)
    assert ids(before.load_table("db.t")) == [1, 2, 3]
    assert ids(clone.load_table("db.t")) == [1, 1, 2, 2, 3, 3]
    assert clone.load_table("db.t").location().startswith(f"s3://{volume.name}-c/db/t-")
    assert len(_manifest_cache) == 0  # It would be shared between tenants.


def test_a_table_cannot_name_code_or_files_elsewhere(warehouse, tmp_path):
    properties = {"write.py-location-provider.impl": "no.Such", "py-io-impl": "no.Such"}
    table = warehouse.create_table("db.t", ROWS.schema, properties=properties)
    table.append(ROWS)
    assert ids(warehouse.load_table("db.t")) == [1, 2, 3]
    table.transaction().set_properties({"write.data.path": str(tmp_path)}).commit_transaction()
    with pytest.raises(InvalidArgument, match="not a path in the warehouse"):
        table.append(ROWS)
    assert list(tmp_path.iterdir()) == []


def test_a_purge_of_a_chosen_location_keeps_other_files(warehouse):
    volume = warehouse.volume
    volume.put("shared/notes.txt", b"keep")
    warehouse.create_table("db.t", ROWS.schema, f"s3://{volume.name}/shared/").append(ROWS)
    warehouse.purge_table("db.t")
    assert [entry.path for entry in volume.list("shared/", recursive=True)] == ["shared/notes.txt"]


@pytest.mark.parametrize(
    "content", [b'{"version": 2}', b'{"metadata": "db/m", "directory": "other", "origins": []}']
)
def test_a_foreign_file_in_place_of_a_pointer_is_named_and_can_be_dropped(warehouse, content):
    warehouse.volume.put("db/t.iceberg", content)
    with pytest.raises(FailedPrecondition, match=r"db/t\.iceberg"):
        warehouse.load_table("db.t")
    warehouse.drop_table("db.t")
    warehouse.drop_namespace("db")
    assert warehouse.list_namespaces() == []


def test_a_commit_without_a_response_is_unknown_and_keeps_its_files(warehouse, monkeypatch):
    table, put = warehouse.create_table("db.t", ROWS.schema), warehouse.volume.put

    def unanswered(path, data, **options):
        entry = put(path, data, **options)
        if path == "db/t.iceberg":
            raise OutcomeUnknown("no response")
        return entry

    monkeypatch.setattr(warehouse.volume, "put", unanswered)
    with pytest.raises(CommitStateUnknownException):
        table.append(ROWS)
    assert ids(warehouse.load_table("db.t")) == [1, 2, 3]


def test_a_table_that_races_with_the_drop_of_its_namespace_stays_listed(warehouse, monkeypatch):
    put = warehouse.volume.put

    def after_a_drop(path, data, **options):
        if path == "db/t.iceberg":
            warehouse.drop_namespace("db")
        return put(path, data, **options)

    monkeypatch.setattr(warehouse.volume, "put", after_a_drop)
    warehouse.create_table("db.t", ROWS.schema)
    assert warehouse.list_tables("db") == [("db", "t")]


@pytest.mark.parametrize("codec", ["null", "gzip", "zstd", "bzip2"])
def test_a_purge_reads_manifests_of_any_codec_and_partitioning(warehouse, codec):
    volume, properties = warehouse.volume, {"write.avro.compression-codec": codec}
    volume.put("shared/notes.txt", b"keep")
    rows = pa.table({"file_path": [f"s3://{volume.name}/shared/notes.txt"], "n": [Decimal("1.5")]})
    location = f"s3://{volume.name}/shared"
    properties["write.object-storage.enabled"] = "true"
    properties["write.object-storage.partitioned-paths"] = "false"
    table = warehouse.create_table("db.t", rows.schema, location, properties=properties)
    table.update_spec().add_identity("file_path").add_identity("n").commit()
    table.append(rows)
    warehouse.purge_table("db.t")
    assert [entry.path for entry in volume.list("shared/", recursive=True)] == ["shared/notes.txt"]


def test_a_purge_refuses_a_manifest_that_expands_beyond_the_limit(warehouse):
    table = warehouse.create_table("db.t", ROWS.schema, f"s3://{warehouse.volume.name}/t")
    table.append(ROWS)
    path = table.io.path_of(table.current_snapshot().manifest_list)
    content = warehouse.volume.get(path)
    sync, zeros = content[-16:], zlib.compress(bytes(65 << 20), 1, wbits=-15)
    with warehouse.volume.open(path, "wb") as file:
        file.write(content.partition(sync)[0] + sync)
        BinaryEncoder(file).write_int(1)
        BinaryEncoder(file).write_bytes(zeros)
        file.write(sync)
    with pytest.raises(FailedPrecondition, match="larger than 64 MiB"):
        warehouse.purge_table("db.t")
    warehouse.drop_table("db.t")
