"""Chats, spans and change records give tables that equal a model, in three engines."""

import json
import os
import random
import signal
from contextlib import suppress
from pathlib import Path

import duckdb
import pytest
from pyiceberg import types as t
from pyiceberg.schema import sanitize_column_names

import holdfast
from holdfast.local_cluster.waiting import wait_for
from tests.support.patience import PATIENT
from tests.support.rounds import draw_seed
from tests.support.streams import events
from tests.support.streams.tables import TopicTable

pytestmark = [pytest.mark.process, pytest.mark.slow]
DEADLINE_S = 180


class Streams:
    """Three topics, and the values that their tables must have, by key."""

    def __init__(self, cluster):
        print(f"seed {(seed := draw_seed())}")
        self.draw, self._cluster, self._count = random.Random(seed), cluster, 0
        modes = {"chats": "append", "spans": "append", "changes": "upsert"}
        self.pairs = {
            name: TopicTable(cluster, name, partitions=2, table_mode=it)
            for name, it in modes.items()
        }
        self._models = {name: {} for name in modes}

    def send(self, count):
        numbers, draw = range(self._count, self._count + count), self.draw
        self._count += count
        sent = {"changes": [events.change(draw, it) for it in numbers]}
        for name, event in (("chats", events.chat), ("spans", events.span)):
            sent[name] = [(it, value := event(draw, it), value) for it in numbers]
        for name, records in sent.items():
            self.pairs[name].topic.produce_many(
                holdfast.Record(value and json.dumps(value), json.dumps(key))
                for key, value, _ in records
            )
            self._models[name] |= {json.dumps(key): row for key, _, row in records}

    def catch_up(self):
        def is_done():
            return not any(it.progress().lag_records for it in self.pairs.values())

        wait_for("the tables", is_done, DEADLINE_S)

    def check(self, folder):
        self.catch_up()
        for name, pair in self.pairs.items():
            rows = [events.comparable(it) for it in self._models[name].values() if it]
            expected, table = sorted(rows, key=lambda it: it["number"]), pair.load()
            for engine, found in {
                "pyiceberg": table.scan().to_arrow().to_pylist(),
                "Holdfast": self._cluster.sql(f"FROM {pair.name}").to_pylist(),
                "DuckDB": read_with_duckdb(table, folder),
            }.items():
                values = events.values_of(table, sorted(found, key=lambda it: it["number"]))
                assert values == expected, f"{name} in {engine}"
            assert not pair.progress().error_rows


def read_with_duckdb(table, folder):
    """DuckDB's wheel lacks its Iceberg extension, so it reads the data and delete files."""

    def copy(file):
        with table.io.new_input(file.file_path).open() as stream:
            (path := folder / file.file_path.rpartition("/")[2]).write_bytes(stream.read())
        return path

    selects = []
    for task in table.scan().plan_files():
        deletes = [f"SELECT pos FROM '{copy(it)}'" for it in task.delete_files]
        deleted = " UNION ".join(["SELECT -1", *deletes])
        selects.append(f"FROM '{copy(task.file)}' WHERE file_row_number NOT IN ({deleted})")
    with duckdb.connect() as engine:
        rows = engine.sql(" UNION ALL BY NAME ".join(selects)).to_arrow_table()
    stored = sanitize_column_names(table.schema())
    return [in_order(it, stored.as_struct()) for it in rows.to_pylist()]


def in_order(cell, kind):
    """Orders the fields of structs as the schema does."""
    if cell is not None and isinstance(kind, t.StructType):
        return {it.name: in_order(cell.get(it.name), it.field_type) for it in kind.fields}
    if cell is not None and isinstance(kind, t.ListType):
        return [in_order(it, kind.element_type) for it in cell]
    return cell


def test_the_tables_equal_the_model(tmp_path):
    with holdfast.local(serve=["sql"]) as local, local.connect(timeouts=PATIENT) as cluster:
        streams = Streams(cluster)
        for count in (10, 60, 130):
            streams.send(count)
            streams.catch_up()
        streams.check(tmp_path)


def descendants(pid):
    found = []
    with suppress(OSError):
        for children in Path(f"/proc/{pid}/task").glob("*/children"):
            found += map(int, children.read_text().split())
    return [each for it in found for each in (it, *descendants(it))]


@pytest.mark.full
@pytest.mark.timeout(900)
def test_they_do_so_through_kills_of_each_process(tmp_path):
    """Each kill comes right after a pass has begun to write files."""
    with holdfast.local(serve=["sql"]) as local, local.connect(timeouts=PATIENT) as cluster:
        streams, gateway = Streams(cluster), local.gateways["sql"]
        victims = [gateway, *local.members, *local.data_nodes, *["workers"] * 5]
        streams.draw.shuffle(victims)

        def files():
            volumes = (it.warehouse.volume for it in streams.pairs.values())
            return {it.path for volume in volumes for it in volume.list(recursive=True)}

        for victim in victims:
            before = files()
            streams.send(20)
            wait_for("a new file", lambda before=before: files() - before, DEADLINE_S)
            for pid in descendants(gateway.pid) if victim == "workers" else ():
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            if victim != "workers":
                victim.kill()
                victim.start()
                local.wait_for_nodes(len(local.data_nodes))
            streams.catch_up()
        streams.check(tmp_path)
