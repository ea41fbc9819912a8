"""Tables with many small files, and ways to interfere with their compaction."""

import uuid

import pyarrow as pa
from pyiceberg import manifest as m
from pyiceberg.table.snapshots import Operation
from pyiceberg.table.update.snapshot import _FastAppendFiles
from pyiceberg.typedef import Record

from tests.support.iceberg.clients import ROWS, put_rows

NAME = ("db", "t")


def filled(warehouse, count, **properties):
    table = warehouse.create_table(NAME, ROWS.schema, properties=properties)
    for number in range(count):
        table.append(pa.table({"id": [2 * number, 2 * number + 1]}))
    return table


def paths(volume):
    return {entry.path for entry in volume.list(recursive=True)}


class DeleteManifestWriter(m.ManifestWriterV2):
    def content(self):
        return m.ManifestContent.DELETES


class AddDeletes(_FastAppendFiles):
    def new_manifest_writer(self, spec):
        output = self.new_manifest_output()
        return DeleteManifestWriter(spec, self.schema(), output, self.snapshot_id, "deflate")


def delete_positions(table, positions, content=m.DataFileContent.POSITION_DELETES):
    """Commits a delete file, as an engine that merges on read does."""
    volume = table.io.volume
    path = f"{table.io.path_of(table.location())}/data/{uuid.uuid4()}-deletes.parquet"
    rows = pa.table(list(zip(*positions, strict=True)), ["file_path", "pos"])
    file = m.DataFile.from_args(
        content=content,
        file_path=put_rows(volume, path, rows),
        file_format=m.FileFormat.PARQUET,
        partition=Record(),
        record_count=len(rows),
        file_size_in_bytes=volume.stat(path).size,
        equality_ids=[1] if content == m.DataFileContent.EQUALITY_DELETES else None,
    )
    with table.transaction() as change, AddDeletes(Operation.DELETE, change, table.io) as snapshot:
        snapshot.append_data_file(file)


def before_the_commit(warehouse, monkeypatch, action):
    """Runs another writer's change between the last check of a compaction and its commit."""
    put, actions = warehouse.volume.put, [action]

    def put_later(path, data, **options):
        if path == "db/t.iceberg" and actions:
            actions.pop()()
        return put(path, data, **options)

    monkeypatch.setattr(warehouse.volume, "put", put_later)
