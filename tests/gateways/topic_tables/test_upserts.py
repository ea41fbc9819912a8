"""A table with one row for each key equals a model of its topic's changes."""

import json
import random
from datetime import UTC, datetime

import pyarrow as pa
import pytest
from pyiceberg.io.pyarrow import schema_to_pyarrow
from pyiceberg.transforms import BucketTransform
from pyiceberg.types import BinaryType, LongType, StringType

from holdfast import Record
from holdfast.errors import ConditionFailed, FailedPrecondition
from holdfast_gateways.tables import Warehouse, maintain_table
from holdfast_gateways.tables.compaction import Compaction
from holdfast_gateways.tables.file_change import FileChange
from holdfast_gateways.tables.snapshots import on_main
from holdfast_gateways.tables.topics import upserts
from holdfast_gateways.tables.topics.columns import RECORD_SCHEMA
from holdfast_gateways.tables.topics.files import PassFiles
from holdfast_gateways.tables.topics.marks import DELETE, KEEP, PUT, SKIP, TRUNCATE
from tests.support.iceberg.small_files import delete_positions
from tests.support.sql.serving import rows, running_gateway
from tests.support.streams.tables import TopicTable

NAME = ("db", "t")
UNCHANGED = "__debezium_unavailable_value"


class Latest:
    """A table whose records go straight to `upserted`."""

    def __init__(self, volume, **properties):
        self.warehouse, self.offset = Warehouse(volume), 0
        self.warehouse.create_namespace("db")
        table = self.warehouse.create_table(NAME, RECORD_SCHEMA, properties=properties)
        with table.update_schema() as update:
            update.add_column("n", LongType()).add_column("text", StringType())

    def record(self, key, action=PUT, partition=0, time_s=None, **values):
        self.offset += 1
        return values | {
            "action": action,
            "_record_key": None if key is None else str(key).encode(),
            "_record_partition": partition,
            "_record_offset": self.offset,
            "_record_timestamp": datetime.fromtimestamp(time_s or self.offset, UTC),
        }

    def apply(self, *records, topic="a"):
        state = self.warehouse.state_of(NAME)
        schema = schema_to_pyarrow(state.metadata.schema(), include_field_ids=False)
        table = pa.Table.from_pylist([it | {"_record_topic": topic} for it in records], schema)
        actions = pa.array([it["action"] for it in records], pa.int8())
        added, removed = upserts.upserted(state.metadata, PassFiles(state.io), table, actions)
        snapshot = FileChange(state.metadata, state.io, added, removed).write(False, False)
        assert self.warehouse.commit_on(NAME, state, on_main(snapshot))
        return added

    def fill(self, keys):
        return self.apply(*(self.record(it, n=it) for it in keys))

    def load(self):
        return self.warehouse.load_table(NAME)

    def read(self, *columns):
        found = self.load().scan().to_arrow().select(["_record_key", *columns])
        return sorted(((key and key.decode(), *rest) for key, *rest in rows(found)), key=repr)

    def files(self):
        """Returns the current data files and delete files, and checks the summary's totals."""
        table = self.load()
        snapshot = table.current_snapshot()
        manifests = snapshot.manifests(table.io)
        files = [e.data_file for it in manifests for e in it.fetch_manifest_entry(table.io)]
        data, deletes = ([it for it in files if it.content == kind] for kind in (0, 1))
        totals = [int(snapshot.summary[f"total-{it}-files"]) for it in ("data", "delete")]
        assert totals == [len(data), len(deletes)]
        return data, deletes


@pytest.fixture
def latest(library, new_name):
    return Latest(library.volume(new_name(), create=True))


@pytest.fixture
def no_file_is_small(monkeypatch):
    monkeypatch.setattr(upserts, "_SMALL_BYTES", 0)


def random_records(latest, chance, model, topic, step):
    """Returns records in an order in which a pass may read them, and applies them to the model.

    Halfway through every fourth step, the keys move to new partitions.
    """
    records, count = [], chance.choice([2, 20, 60])
    for at in range(count):
        action = chance.choices([PUT, DELETE, KEEP, SKIP, TRUNCATE], [150, 30, 4, 4, 1])[0]
        key = str(chance.randrange(80)) if action in (PUT, DELETE) else None
        n, text = chance.randrange(3), chance.choice([UNCHANGED, None, str(chance.random())])
        text = None if action == KEEP else text
        partition = (step + (at > count / 2)) // 4 * 2 + int(key or at) % 2
        records.append(latest.record(key, action, partition, n=n, text=text))
        if action == TRUNCATE:
            for each in [it for it in model if it[0] == topic]:
                del model[each]
        elif action == DELETE:
            model.pop((topic, key), None)
        elif action != SKIP:
            place = topic, key or latest.offset
            if text == UNCHANGED and place in model:
                text = model[place][-1]
            model[place] = key, topic, n, text
    order = chance.sample(range(100), 100)
    return sorted(records, key=lambda it: order[it["_record_partition"]])


def test_the_table_equals_a_model(latest, monkeypatch):
    chance, model = random.Random(1), {}
    for step in range(16):
        monkeypatch.setattr(upserts, "_SMALL_BYTES", chance.choice([0, 0, 0, 1 << 20]))
        topic = chance.choice("aab")
        latest.apply(*random_records(latest, chance, model, topic, step), topic=topic)
        if step == 3:
            latest.load().update_schema().add_column("later", BinaryType()).commit()
        elif step == 7:
            latest.load().update_spec().add_identity("n").commit()
        elif step == 12:
            latest.load().update_spec().add_field("_record_key", BucketTransform(2)).commit()
        elif step == 10:
            maintain_table(latest.warehouse, NAME)
        assert latest.read("_record_topic", "n", "text") == sorted(model.values(), key=repr), step
    data, deletes = latest.files()
    targets = [it.lower_bounds[2147483546].decode() for it in deletes]
    assert len(set(targets)) == len(targets) > 0 and {it.file_path for it in data} >= set(targets)


def test_a_topic_gives_the_latest_value_of_each_key(library, served, new_name, no_file_is_small):
    pair = TopicTable(library, name := new_name(), partitions=2, table_mode="upsert")
    chance, model = random.Random(1), {}
    for step in range(6):
        records = []
        for at in range(40 if step == 0 else 12):
            key, value = str(chance.randrange(30)), None
            if chance.random() < 0.2:
                model.pop(key, None)
            else:
                n = at + (step > 3) / 2  # The fractions rewrite the column.
                text = UNCHANGED if key in model and at % 2 else str(chance.random())
                model[key] = key, n, model[key][2] if text == UNCHANGED else text
                value = json.dumps({"n": n, "text": text}).encode()
            records.append(Record(value, key.encode(), timestamp_ms=1000 * step + at))
        pair.topic.produce_many(records)
        assert any(not pair.write().get("activity") for _ in range(5))
        found = [(it["_record_key"].decode(), it["n"], it["text"]) for it in pair.rows()]
        assert sorted(found) == sorted(model.values()), step
        if step == 1:
            pair.topic.configure(partitions=5)
    assert pair.load().current_snapshot().summary["total-delete-files"] != "0"
    library.delete_topic(name)
    with running_gateway(served):
        found = library.sql(f'SELECT decode(_record_key), n, text FROM "{name}".db.events')
        assert sorted(rows(found)) == sorted(model.values())
        assert rows(library.sql(f'SELECT count(*) FROM "{name}".db.events')) == [(len(model),)]


def test_offsets_decide_within_a_partition_and_times_between_partitions(latest):
    record = latest.record
    latest.apply(record("a", time_s=9, n=1), record("a", time_s=5, n=2), record("b", time_s=9, n=1))
    latest.apply(record("b", time_s=1, n=2), record("c", partition=1, time_s=9, n=1))
    assert latest.read("n") == [("a", 2), ("b", 2), ("c", 1)]
    assert not latest.apply(record("c", time_s=7, n=2), record("c", DELETE, time_s=8))
    latest.apply(record("a", partition=1, time_s=7, n=3), record("a", time_s=6, n=4))
    assert latest.read("n") == [("a", 3), ("b", 2), ("c", 1)]
    latest.apply(record(None, TRUNCATE, time_s=8), record("d", time_s=2, n=1))
    assert latest.read("n") == [("c", 1), ("d", 1)]


def test_unchanged_values_are_carried_over_as_text_json_and_bytes(latest):
    update = latest.load().update_schema()
    update.add_column("json", StringType()).add_column("bytes", BinaryType()).commit()
    same = {"text": UNCHANGED, "json": f'"{UNCHANGED}"', "bytes": UNCHANGED.encode()}
    latest.apply(latest.record("a", text="t", json="[1]", bytes=b"b"))
    latest.apply(latest.record("a", n=1, **same), latest.record("a", n=2, **same))
    latest.apply(latest.record("new", n=3, **same))
    assert latest.read("n", *same) == [("a", 2, "t", "[1]", b"b"), ("new", 3, *same.values())]


def test_rows_that_another_engine_has_deleted_stay_deleted(latest, no_file_is_small):
    (file,) = latest.fill(range(10))
    delete_positions(latest.load(), [(file.file_path, 0), (file.file_path, 1)])
    latest.apply(latest.record(1, text=UNCHANGED, partition=1, time_s=1), latest.record(2, DELETE))
    assert latest.read("text") == [("1", UNCHANGED), *[(str(it), None) for it in range(3, 10)]]
    latest.apply(*(latest.record(it, DELETE) for it in range(3, 8)))
    assert latest.read() == [("1",), ("8",), ("9",)] and file not in latest.files()[0]


def test_a_few_updates_do_not_copy_a_large_file(latest):
    chance = random.Random(1)
    (file,) = latest.apply(
        *(latest.record(it, text=chance.randbytes(400).hex()) for it in range(999))
    )
    for key in range(3):
        added = latest.apply(latest.record(key, text="new"))
        assert sum(it.file_size_in_bytes for it in added) < file.file_size_in_bytes / 20
    assert [it.record_count for it in latest.files()[1]] == [3]


def test_compaction_conflicts_only_for_the_files_that_it_has_rewritten(latest, monkeypatch):
    monkeypatch.setattr(upserts, "_SMALL_BYTES", 0)
    latest.load().update_spec().add_identity("text").commit()
    latest.apply(*(latest.record(it, text="xy"[it // 10]) for it in range(20)))
    latest.apply(*(latest.record(it, DELETE) for it in (0, 1, 2, 3, 10)))

    def compact_while_deleting(key):
        compaction = Compaction(latest.warehouse.state_of(NAME), 2 << 30, fully=False)
        (group,) = compaction.groups()
        compaction.rewrite(group)
        latest.apply(latest.record(key, DELETE))
        compaction.commit(latest.warehouse, NAME)

    with pytest.raises(ConditionFailed, match="deleted rows"):
        compact_while_deleting(4)
    compact_while_deleting(11)
    assert {int(key) for (key,) in latest.read()} == {*range(5, 10), *range(12, 20)}
    assert [[it.record_count for it in files] for files in latest.files()] in (
        [[5, 10], [2]],
        [[10, 5], [2]],
    )


def test_maintenance_keeps_the_current_delete_files_and_frees_the_others(
    library, new_name, no_file_is_small
):
    ages = {"history.expire.max-snapshot-age-ms": "1", "holdfast.maintenance.orphan-age-ms": "1"}
    latest = Latest(volume := library.volume(new_name(), create=True), **ages)
    latest.fill(range(100))
    for key in range(5):
        latest.apply(latest.record(key, DELETE))

    def is_freed():
        maintain_table(latest.warehouse, NAME, in_background=True)
        return sum("-deletes" in it.path for it in volume.list(recursive=True)) == 1

    assert any(is_freed() for _ in range(20))
    assert len(latest.read()) == 95


def test_files_and_manifests_stay_bounded_without_maintenance(latest, no_file_is_small):
    chance = random.Random(1)
    latest.load().transaction().set_properties(
        {"commit.manifest.min-count-to-merge": "4"}
    ).commit_transaction()
    for _ in range(12):
        latest.fill(chance.sample(range(30), 10))
    data, deletes = latest.files()
    table = latest.load()
    assert len(deletes) <= len(data) <= 6
    assert len(table.current_snapshot().manifests(table.io)) <= 6


def test_format_version_1_is_refused(library, new_name):
    latest = Latest(library.volume(new_name(), create=True), **{"format-version": "1"})
    with pytest.raises(FailedPrecondition, match="format version 2"):
        latest.fill([1])


def test_an_unchanged_array_keeps_its_value(library, new_name):
    pair = TopicTable(library, new_name(), table_mode="upsert")
    for n, tags in enumerate((["a", "b"], ["__debezium_unavailable_value"])):
        pair.topic.produce(json.dumps({"n": n, "tags": tags, "other": [[1], []][:n]}), key="k")
        pair.write()
    assert pair.fields() == [{"n": 1, "tags": ["a", "b"], "other": [[1]]}]
    library.delete_topic(pair.topic.name)
