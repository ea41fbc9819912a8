"""Compaction keeps every row, whatever other writers do meanwhile."""

import uuid
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from pyiceberg import manifest as m
from pyiceberg.table.snapshots import Operation
from pyiceberg.transforms import BucketTransform, DayTransform, TruncateTransform
from pyiceberg.types import ListType, LongType, NestedField, StringType, StructType, UUIDType

from holdfast.errors import FailedPrecondition, QuotaExceeded
from holdfast_gateways.tables import Warehouse, maintain_table
from tests.support.iceberg.clients import ROWS, data_files, ids, put_rows
from tests.support.iceberg.small_files import (
    NAME,
    before_the_commit,
    delete_positions,
    filled,
    paths,
)


@pytest.mark.parametrize("version", ["1", "2"])
def test_small_files_become_one_in_a_replace_snapshot(warehouse, version):
    table = filled(warehouse, 3, **{"format-version": version})
    old = table.current_snapshot().snapshot_id
    assert maintain_table(warehouse, NAME, in_background=True).files_rewritten == 0
    report = maintain_table(warehouse, NAME)
    assert (report.files_rewritten, report.files_written, report.manifests_rewritten) == (3, 1, 3)
    snapshot = table.refresh().current_snapshot()
    assert snapshot.summary.operation == Operation.REPLACE
    assert (snapshot.summary["total-records"], snapshot.summary["total-data-files"]) == ("6", "1")
    assert len(snapshot.manifests(table.io)) == len(data_files(table)) == 1
    assert ids(table) == ids(table, snapshot_id=old) == list(range(6))
    before = paths(warehouse.volume)
    maintain_table(warehouse, NAME)
    assert paths(warehouse.volume) == before


def test_values_of_all_types_stay_as_they_are(warehouse):
    point = pa.struct([("x", pa.int32())])
    rows = pa.table(
        {
            "id": [1, 2, 3],
            "a text.": ["x" * 5000, "", None],
            "number": [float("nan"), -0.0, None],
            "money": [Decimal("1.20"), Decimal("-9" + "9" * 30), None],
            "at": pa.array(["9999-12-31 23:59:59.999999", "0001-01-01", None]).cast(
                "timestamp[us]"
            ),
            "uuid": pa.array([bytes(16), b"\xff" * 16, None], pa.uuid()),
            "points": pa.array([[{"x": 1}, None], [], None], pa.list_(point)),
            "named": pa.array([[("a", {"x": 1})], [], None], pa.map_(pa.string(), point)),
            "lines": pa.array([[[{"x": 1}], None], [[]], None], pa.list_(pa.list_(point))),
        }
    )
    table = warehouse.create_table(NAME, rows.schema)
    table.append(rows.slice(0, 1))
    table.append(rows.slice(1))
    table.update_schema().rename_column("lines.element.element.x", "y").commit()
    maintain_table(warehouse, NAME)
    (location,) = data_files(table.refresh())
    stored = pq.read_table(pa.BufferReader(warehouse.volume.get(table.io.path_of(location))))
    expected = repr([column.to_pylist() for column in rows.columns[:-1]])
    assert repr([column.to_pylist() for column in stored.columns[:-1]]) == expected
    assert stored["lines"].to_pylist() == [[[{"y": 1}], None], [[]], None]


def test_files_keep_their_partitions_through_changes_of_schema_and_spec(warehouse):
    days = pa.array(["2026-01-01", "2026-01-02", None]).cast("timestamp[us]")
    rows = pa.table({"id": pa.array([1, 2, 3], pa.int32()), "at": days, "old": ["a", "b", "c"]})
    table = warehouse.create_table(NAME, rows.schema)
    for change in (
        lambda spec: spec,
        lambda spec: spec.add_field("at", DayTransform(), "day"),
        lambda spec: spec.remove_field("day").add_field("id", BucketTransform(1), "bucket"),
    ):
        change(table.update_spec()).commit()
        table.append(rows)
        table.append(rows)
    with table.update_schema() as schema:
        schema.delete_column("old").update_column("id", LongType())
    table.update_schema().add_column("old", StringType()).commit()
    assert maintain_table(warehouse, NAME).files_written == 1 + 3 + 1
    assert ids(table.refresh()) == [1] * 6 + [2] * 6 + [3] * 6
    assert ids(table, row_filter="at >= '2026-01-02T00:00:00'") == [2] * 6
    assert table.scan().to_arrow()["old"].null_count == 18


@pytest.mark.parametrize("transform", [TruncateTransform(2), BucketTransform(1)], ids=str)
def test_partitions_of_a_binary_column_are_merged(warehouse, transform):
    rows = pa.table({"id": [1, 2], "key": [b"\xff\0a", b"\xff\0b"]})
    table = warehouse.create_table(NAME, rows.schema)
    table.update_spec().add_field("key", transform, "part").commit()
    table.append(rows)
    table.append(rows)
    assert maintain_table(warehouse, NAME).files_written == 1
    assert table.refresh().scan().to_arrow().to_pylist() == rows.to_pylist() * 2


def test_files_that_lack_a_struct_with_required_fields_are_merged(warehouse):
    table = filled(warehouse, 2)
    inner = StructType(NestedField(5, "text", StringType(), required=True))
    kinds = [LongType(), UUIDType(), ListType(6, LongType()), inner]
    fields = [NestedField(at, f"f{at}", it, required=True) for at, it in enumerate(kinds, 1)]
    table.update_schema().add_column("new", StructType(*fields)).commit()
    assert maintain_table(warehouse, NAME).files_written == 1
    assert table.refresh().scan().to_arrow()["new"].to_pylist() == [None] * 4


def test_a_file_that_is_listed_twice_does_not_stop_compaction(warehouse):
    table = filled(warehouse, 3)
    table.add_files(data_files(table)[:1], check_duplicate_files=False)
    assert maintain_table(warehouse, NAME).files_rewritten == 2
    assert ids(table.refresh()) == [0, 1, 2, 3, 4, 4, 5, 5]


def test_files_that_fill_the_memory_are_not_merged_again(warehouse):
    rows = pa.table({"id": [7] * 20_000})
    table = warehouse.create_table(NAME, rows.schema)
    for _ in range(4):
        table.append(rows)
    assert maintain_table(warehouse, NAME, memory_bytes=16 * 300_000).files_written == 2
    assert maintain_table(warehouse, NAME, memory_bytes=16 * 300_000).files_rewritten == 0
    assert ids(table.refresh()) == [7] * 80_000


def test_position_deletes_are_applied_and_then_dropped(warehouse):
    table = filled(warehouse, 3)
    third, second, first = data_files(table)
    delete_positions(table, [(first, 0), (second, 0), (second, 1)])
    delete_positions(table, [(first, 0), (third, 1)])
    assert ids(table) == [1, 4]
    maintain_table(warehouse, NAME)
    (task,) = table.refresh().scan().plan_files()
    assert (task.file.record_count, ids(table)) == (2, [1, 4])
    assert table.current_snapshot().summary["total-delete-files"] == "0"
    assert len(table.current_snapshot().manifests(table.io)) == 1


def test_deletes_stay_while_a_file_needs_them(warehouse):
    table = filled(warehouse, 2)
    own = data_files(table)[-1]
    table.add_files(
        [added := put_rows(warehouse.volume, "raw/a.parquet", pa.table({"id": [8, 9]}))]
    )
    delete_positions(table, [(own, 0), (added, 0)])
    assert maintain_table(warehouse, NAME).files_rewritten == 2
    assert ids(table.refresh()) == [1, 2, 3, 9]


def test_a_table_with_equality_deletes_keeps_its_files(warehouse):
    table = filled(warehouse, 2)
    delete_positions(table, [("", 0)], m.DataFileContent.EQUALITY_DELETES)
    report = maintain_table(warehouse, NAME)
    assert report.files_rewritten == 0 and "only position deletes" in report.skipped[0]
    manifests = table.refresh().current_snapshot().manifests(table.io)
    numbers = [it.sequence_number for one in manifests for it in one.fetch_manifest_entry(table.io)]
    assert sorted(numbers) == [1, 2, 3]


@pytest.mark.variations
@pytest.mark.parametrize(
    ("change", "expected", "is_merged"),
    [
        (lambda table: table.append(pa.table({"id": [9]})), [0, 1, 2, 3, 9], True),
        (lambda table: table.delete("id = 1"), [0, 2, 3], False),
        (lambda table: table.overwrite(pa.table({"id": [9]})), [9], False),
        (lambda table: delete_positions(table, [(data_files(table)[0], 0)]), [0, 1, 3], False),
        (lambda it: it.update_schema().add_column("n", LongType()).commit(), [0, 1, 2, 3], False),
        (lambda table: maintain_table(table.catalog, NAME), [0, 1, 2, 3], False),
        (
            lambda it: (
                it.manage_snapshots().rollback_to_snapshot(it.history()[0].snapshot_id).commit()
            ),
            [0, 1],
            False,
        ),
    ],
    ids=["append", "delete", "overwrite", "position", "schema", "compaction", "rollback"],
)
def test_another_writers_change_survives(warehouse, monkeypatch, change, expected, is_merged):
    table, volume = filled(warehouse, 2), warehouse.volume
    before_the_commit(warehouse, monkeypatch, lambda: change(table))
    report = maintain_table(warehouse, NAME)
    assert (report.files_rewritten, bool(report.skipped)) == (2 * is_merged, not is_merged)
    assert ids(table.refresh()) == expected
    # A compaction that has lost leaves no file behind.
    named = {it.manifest_list for it in table.snapshots()}
    for manifest in (it for one in table.snapshots() for it in one.manifests(table.io)):
        named.add(manifest.manifest_path)
        named |= {it.data_file.file_path for it in manifest.fetch_manifest_entry(table.io)}
    stored = {it for it in paths(volume) if it.endswith((".avro", ".parquet"))}
    assert stored == set(map(table.io.path_of, named))


@pytest.mark.full
def test_two_compactions_race_with_appends(warehouse):
    filled(warehouse, 2, **{"commit.retry.num-retries": "50", "commit.retry.max-wait-ms": "20"})

    def append():
        for number in range(4, 16):
            warehouse.load_table(NAME).append(pa.table({"id": [number]}))

    def compact():
        while not appending.done():
            maintain_table(Warehouse(warehouse.volume), NAME)

    with ThreadPoolExecutor(3) as threads:
        appending = threads.submit(append)
        for future in [appending, threads.submit(compact), threads.submit(compact)]:
            future.result()
    assert ids(warehouse.load_table(NAME)) == list(range(16))


def test_rows_from_outside_the_location_are_never_copied_into_it(warehouse):
    table, volume = filled(warehouse, 2), warehouse.volume
    added = [put_rows(volume, f"raw/data/{uuid.uuid4()}.parquet") for _ in range(2)]
    table.add_files(added)
    assert maintain_table(warehouse, NAME).files_rewritten == 2
    (own,) = set(data_files(table.refresh())) - set(added)
    table.append(ROWS)
    volume.rename(table.io.path_of(own), "raw/moved.parquet")
    volume.symlink("../../../raw/moved.parquet", table.io.path_of(own))
    with pytest.raises(FailedPrecondition, match="symbolic link"):
        maintain_table(warehouse, NAME)


def test_a_file_with_other_rows_than_its_manifest_says_is_not_merged(warehouse):
    table = filled(warehouse, 2)
    table.append(ROWS)
    longer, shorter, _ = map(table.io.path_of, data_files(table))
    warehouse.volume.copy(shorter, longer)
    before = paths(warehouse.volume)
    with pytest.raises(FailedPrecondition, match="gave 6 rows, but the manifests promise 7"):
        maintain_table(warehouse, NAME)
    assert {it for it in paths(warehouse.volume) - before if it.endswith(".parquet")} == set()
    assert len(data_files(table.refresh())) == 3


def test_the_volumes_quota_pays(warehouse):
    table, volume = filled(warehouse, 2), warehouse.volume
    before = paths(volume)
    volume.update(quota_files=volume.info().files + 2)
    with pytest.raises(QuotaExceeded):
        maintain_table(warehouse, NAME)
    assert paths(volume) == before and ids(table.refresh()) == [0, 1, 2, 3]


@pytest.mark.parametrize("version", ["1", "2"])
def test_a_commit_does_not_copy_what_other_threads_fill_lazily(warehouse, version):
    metadata = filled(warehouse, 1, **{"format-version": version}).metadata
    copied = metadata.model_copy(deep=True)
    assert copied.schemas is not metadata.schemas and copied.schema() is metadata.schema()
    assert copied.spec() is metadata.spec()
    assert getattr(copied, "schema_", None) is getattr(metadata, "schema_", None)
