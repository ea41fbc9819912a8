"""The bounds of a table's history by count and by size."""

import json

import pytest
from pyiceberg.table import update as u

from holdfast.errors import InvalidArgument
from holdfast_gateways.tables import maintain_table, metadata_files
from tests.support.iceberg.clients import ROWS, ids
from tests.support.iceberg.histories import AGE, GRACE, clean, history
from tests.support.iceberg.small_files import NAME, filled, paths

COUNT = "holdfast.history.max-snapshots"
DAY_MS = 86_400_000


def rewrite_metadata(table, change):
    volume, path = table.io.volume, table.io.path_of(table.refresh().metadata_location)
    metadata = json.loads(volume.get(path))
    change(metadata)
    volume.put(path, json.dumps(metadata, separators=(",", ":")).encode())
    table.refresh()


def add_ancestors(table, count):
    """Repeats the entry of the first snapshot, with the ids 1 to `count`."""

    def change(metadata):
        first = metadata["snapshots"][0]
        old = [first | {"snapshot-id": n + 1, "parent-snapshot-id": n} for n in range(count)]
        first["parent-snapshot-id"] = count
        metadata["snapshots"][:0] = old

    rewrite_metadata(table, change)


def test_a_new_table_keeps_a_thousand_snapshots_unless_it_asks_for_an_age(warehouse):
    assert (
        COUNT not in warehouse.create_table("db.u", ROWS.schema, properties={AGE: "9"}).properties
    )
    table = filled(warehouse, 1)
    add_ancestors(table, 1200)
    table.append(ROWS)
    assert history(table)[:-2] == list(range(203, 1201))
    table.transaction().set_properties({AGE: str(DAY_MS)}).commit_transaction()
    table.transaction().set_properties({AGE: str(9 * DAY_MS), COUNT: "1000"}).commit_transaction()
    assert table.properties[COUNT] == "1000"
    table.transaction().remove_properties(AGE).commit_transaction()
    assert COUNT not in table.properties


@pytest.mark.parametrize(
    "properties",
    [
        {"gc.enabled": "false"},
        {"holdfast.maintenance.enabled": "false"},
        {"history.expire.min-snapshots-to-keep": "3"},
    ],
    ids=["gc", "maintenance", "minimum"],
)
def test_other_properties_override_the_count(warehouse, properties):
    assert len(history(filled(warehouse, 3, **properties | {COUNT: "1"}))) == 3


def test_the_count_spares_refs_and_what_undoes_a_change(warehouse):
    table = filled(warehouse, 2, **{COUNT: "2", GRACE: "0"})
    tagged, branched = history(table)
    table.manage_snapshots().create_tag(tagged, "tag").create_branch(branched, "side").commit()
    table.append(ROWS)
    table.delete("id < 100")
    undo = history(table)[-2:]
    table.append(ROWS)
    reader = warehouse.load_table(NAME)
    for _ in range(3):
        table.append(ROWS)
    assert history(table)[:-2] == [tagged, branched, *undo]
    # The files of an expired snapshot outlast one pass, for its readers, but not two.
    maintain_table(warehouse, NAME)
    assert ids(reader) == [1, 2, 3]
    clean(warehouse)
    assert table.io.path_of(reader.current_snapshot().manifest_list) not in paths(warehouse.volume)
    assert ids(table.refresh(), snapshot_id=undo[0]) == [0, 1, 1, 2, 2, 3, 3]


def test_what_undoes_a_change_ages_from_that_change(warehouse):
    table = filled(warehouse, 1, **{COUNT: "1", AGE: "0"})
    table.delete("id = 0")
    undo = history(table)
    for _ in range(2):
        table.append(ROWS)

    def make_the_change_young(metadata):
        metadata["snapshots"][1]["timestamp-ms"] += DAY_MS

    rewrite_metadata(table, make_the_change_young)
    maintain_table(warehouse, NAME, in_background=True)
    assert history(table)[:-1] == undo


@pytest.mark.parametrize("is_collected", [True, False])
def test_a_full_table_makes_room_or_says_how(warehouse, monkeypatch, is_collected):
    table = filled(warehouse, 1, **{AGE: str(5 * DAY_MS), "gc.enabled": str(is_collected)})
    add_ancestors(table, 2000)
    table.manage_snapshots().create_tag(1, "oldest").commit()
    assert len(history(table)) == 2001
    size = warehouse.volume.stat(table.io.path_of(table.metadata_location)).size
    monkeypatch.setattr(metadata_files, "METADATA_BYTES_MAX", size)
    if not is_collected:
        with pytest.raises(InvalidArgument, match=r"set the table property gc\.enabled to true"):
            table.append(ROWS)
        warehouse.commit(NAME, [], [u.SetPropertiesUpdate(updates={"gc.enabled": "true"})])
    table.refresh().append(ROWS)
    tagged, oldest, *others = history(table)
    assert tagged == 1 and 490 < oldest < 520 and others[:-2] == list(range(oldest + 1, 2001))


@pytest.mark.parametrize("has_twin", [False, True])
def test_a_busy_table_deletes_its_old_metadata_files(warehouse, has_twin):
    table, volume = (
        filled(warehouse, 1, **{"write.metadata.previous-versions-max": "2"}),
        warehouse.volume,
    )
    add_ancestors(table, 100)
    if has_twin:
        volume.copy("db/t.iceberg", "db/twin.iceberg")
    for number in range(7):
        warehouse.commit(NAME, [], [u.SetPropertiesUpdate(updates={"n": str(number)})])
    names = sorted(it.rpartition("/")[2] for it in paths(volume) if it.endswith(".metadata.json"))
    assert [int(it[:5]) for it in names] == list(range(0 if has_twin else 6, 9))
