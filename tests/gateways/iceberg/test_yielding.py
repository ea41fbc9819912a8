"""A table's only writer never conflicts with background compaction."""

import pyarrow as pa
import pytest
from pyiceberg.exceptions import ValidationException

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
    change(table)
    assert ids(table) == expected
    numbers = [it.sequence_number for it in table.snapshots()]
    assert version == "1" or numbers == sorted({*numbers})
    appender.append(NINE)
    appender.transaction().set_properties(AT_ONCE).commit_transaction()
    assert clean(warehouse).files_deleted > 0
    assert ids(table.refresh()) == [*expected, 9]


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
