"""A table's only writer never conflicts with background compaction."""

import pyarrow as pa
import pytest
from pyiceberg.exceptions import ValidationException
from pyiceberg.table.snapshots import ancestors_of

from holdfast_gateways.tables import compaction, maintain_table
from tests.support.iceberg.clients import connect, data_files, ids
from tests.support.iceberg.histories import AT_ONCE, clean, history
from tests.support.iceberg.small_files import NAME, filled

NINE = pa.table({"id": [9]})


@pytest.fixture(autouse=True)
def _two_files_are_worth_merging(monkeypatch):
    monkeypatch.setattr(compaction, "_FILES_MIN", 2)


def compact(warehouse):
    return maintain_table(warehouse, NAME, in_background=True)


def roll_back(table):
    table.manage_snapshots().rollback_to_snapshot(table.history()[0].snapshot_id).commit()


@pytest.mark.variations
@pytest.mark.parametrize(
    ("change", "expected", "version"),
    [
        (lambda table: table.delete("id = 1"), [0, 2, 3], "1"),
        (lambda table: table.delete("id < 3"), [3], "2"),
        (lambda table: table.overwrite(NINE), [9], "2"),
        (roll_back, [0, 1], "2"),
    ],
    ids=["version 1", "delete", "overwrite", "rollback"],
)
def test_a_change_needs_no_refresh(catalog, warehouse, change, expected, version):
    table = filled(catalog, 2, **{"format-version": version})
    assert compact(warehouse).files_rewritten == 2
    appender = catalog.load_table(NAME)
    compacted = appender.current_snapshot()
    change(table)
    assert ids(table) == expected
    line = list(ancestors_of(table.current_snapshot(), table.metadata))
    assert change is roll_back or line == table.snapshots()[::-1]
    assert compacted in table.snapshots()
    for snapshot in line:
        assert snapshot.summary["total-records"] == str(
            len(ids(table, snapshot_id=snapshot.snapshot_id))
        )
        new = [
            it
            for it in snapshot.manifests(table.io)
            if it.added_snapshot_id == snapshot.snapshot_id
        ]
        assert {it.sequence_number for it in new} <= {snapshot.sequence_number}
    numbers = [it.sequence_number for it in table.snapshots()]
    assert version == "1" or numbers == sorted({*numbers})
    appender.append(NINE)
    appender.transaction().set_properties(AT_ONCE).commit_transaction()
    assert clean(warehouse).files_deleted > 0
    assert ids(table.refresh()) == [*expected, 9]


def test_an_incremental_reader_goes_on_from_compactions_that_have_yielded(catalog, warehouse):
    table = filled(catalog, 2)
    compact(warehouse)
    seen = catalog.load_table(NAME).current_snapshot().snapshot_id
    table.delete("id = 1")
    table.append(NINE)
    assert table.incremental_append_scan(from_snapshot_id_exclusive=seen).to_arrow() == NINE
    inverse = table.snapshots()[-3]
    assert (inverse.parent_snapshot_id, inverse.summary.operation.value) == (seen, "replace")
    assert inverse.summary["source-snapshot-id"] == str(seen)
    assert ids(table, snapshot_id=inverse.snapshot_id) == [0, 1, 2, 3]


def test_two_compactions_yield_at_once(warehouse):
    table = warehouse.create_table(NAME, NINE.schema)
    table.update_spec().add_identity("id").commit()
    for _ in range(2):
        table.append(pa.table({"id": [0, 1]}))
    for _ in range(2):
        assert maintain_table(warehouse, NAME, rewrite_s=0, in_background=True).files_rewritten == 2
    table.delete("id = 1")
    line = list(ancestors_of(table.current_snapshot(), table.metadata))[::-1]
    assert [len(ids(table, snapshot_id=it.snapshot_id)) for it in line] == [2, 4, 4, 4, 4, 4, 2]
    assert [it.summary["total-data-files"] for it in line] == [*"2432342"]


@pytest.mark.full
def test_real_conflicts_remain(catalog, warehouse):
    first = filled(catalog, 2)
    stale = catalog.load_table(NAME)
    compact(warehouse)
    after_compaction = catalog.load_table(NAME)
    first.delete("id = 1")
    for table in (stale, after_compaction):
        with pytest.raises(ValidationException):
            table.delete("id = 0")
    assert ids(first.refresh()) == [0, 2, 3]


def test_compaction_pauses_after_it_has_yielded(catalog, warehouse):
    table = filled(catalog, 2)
    compact(warehouse)
    table.delete("id = 1")
    before = history(table)
    assert compact(warehouse).due_in_s <= 60 and history(table) == before
    assert maintain_table(warehouse, NAME).files_rewritten == 2


@pytest.mark.full
@pytest.mark.parametrize(("release", "files"), [("0.11.1", 3), ("0.12.0", 2)])
def test_only_appends_that_are_not_retried_undo_it(served, url, warehouse, release, files):
    with connect(url, warehouse.volume.name, token=served.key) as catalog:
        catalog._session.headers["User-Agent"] = f"PyIceberg/{release}"
        table = filled(catalog, 2)
        compact(warehouse)
        table.append(NINE)
        assert (ids(table), len(data_files(table))) == ([0, 1, 2, 3, 9], files)
