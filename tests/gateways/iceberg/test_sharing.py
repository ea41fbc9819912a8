"""Files that two tables use, and tables in snapshots and clones, through the REST catalog."""

import pyarrow as pa
import pytest
from pyiceberg.exceptions import ForbiddenError

from holdfast.errors import FailedPrecondition
from tests.support.iceberg.clients import ROWS, connect, data_files, ids, put_rows
from tests.support.iceberg.histories import AT_ONCE, clean
from tests.support.iceberg.small_files import NAME, filled

SOURCES = {"holdfast.source-folders": "db/,raw/"}


@pytest.mark.parametrize("has_name_mapping", [True, False])
def test_files_that_an_unseen_table_has_taken_stay(catalog, warehouse, limited, has_name_mapping):
    table, narrow = filled(catalog, 1, **AT_ONCE), limited(prefixes=["db/"])
    catalog.create_namespace("other")
    borrower = catalog.create_table(
        "other.t", ROWS.schema, properties=SOURCES if has_name_mapping else {}
    )
    if has_name_mapping:
        borrower.add_files(data_files(table))
    else:
        with borrower.transaction() as change, change.update_snapshot().fast_append() as append:
            append.append_data_file(next(iter(table.scan().plan_files())).file)
    table.overwrite(ROWS)
    assert "cannot list" in clean(narrow).skipped[0]
    assert clean(warehouse).files_deleted > 0
    for each in (narrow, warehouse):
        with pytest.raises(FailedPrecondition, match="another table uses its files"):
            each.purge_table(NAME)
    assert ids(warehouse.load_table("other.t")) == [0, 1]
    catalog.purge_table("other.t")
    catalog.purge_table(NAME)
    assert not list(warehouse.volume.list("db/t", recursive=True))


def test_a_key_that_cannot_mark_a_tables_files_cannot_take_them(library, url, catalog, volume):
    table = filled(catalog, 1)
    catalog.create_namespace("other")
    rules = [f"read,list volume={volume.name}", f"write,delete volume={volume.name} prefix=other/"]
    with connect(url, volume.name, token=library.keys.create(rules=rules).token) as own:
        borrower = own.create_table("other.t", ROWS.schema, properties=SOURCES)
        with pytest.raises(ForbiddenError, match="copy them"):
            borrower.add_files(data_files(table))
        with pytest.raises(ForbiddenError, match="copy them"):
            own.register_table("other.twin", table.metadata_location)
        volume.put("raw/metadata/notes.txt", b"")
        borrower.refresh().add_files([put_rows(volume, "raw/data/a.parquet")])
        assert ids(borrower) == [1, 2, 3]


def test_pyiceberg_reads_the_files_of_a_snapshot_or_clone(served, url, catalog, volume):
    table = filled(catalog, 1, **SOURCES)
    table.add_files([put_rows(volume, "raw/a.parquet", pa.table({"id": [7]}))])
    volume.snapshot("s")
    clone = volume.clone(f"{volume.name}-c")
    put_rows(volume, "raw/a.parquet", pa.table({"id": [8]}))
    with connect(url, f"{volume.name}@s", token=served.key) as frozen:
        assert ids(frozen.load_table(NAME)) == [0, 1, 7]
        catalog.purge_table(NAME)
        assert ids(frozen.load_table(NAME)) == [0, 1, 7]
    with connect(url, clone.name, token=served.key) as copy:
        copy.load_table(NAME).append(pa.table({"id": [9]}))
        clone.snapshot("s")
        copy.load_table(NAME).delete("id = 0")
        assert ids(copy.load_table(NAME)) == [1, 7, 9]
    with connect(url, f"{clone.name}@s", token=served.key) as frozen:
        assert ids(frozen.load_table(NAME)) == [0, 1, 7, 9]
