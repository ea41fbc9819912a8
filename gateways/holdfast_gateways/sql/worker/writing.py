"""Writes rows into the data files of a table."""

from __future__ import annotations

import uuid
from collections.abc import Iterable
from pathlib import PurePosixPath

import pyarrow as pa
from pyiceberg.io.pyarrow import schema_to_pyarrow
from pyiceberg.manifest import DataFile
from pyiceberg.table import Transaction

from holdfast.errors import InvalidArgument
from holdfast_gateways.sql.engine.types import has_json
from holdfast_gateways.sql.sources.iceberg import arrow_schema
from holdfast_gateways.sql.sources.scope import Scope
from holdfast_gateways.sql.worker.json_fields import check_json
from holdfast_gateways.sql.worker.storing import stored
from holdfast_gateways.tables import VolumeFileIO
from holdfast_gateways.tables.corrections import table_of
from holdfast_gateways.tables.data_files import write_data_files
from holdfast_gateways.tables.snapshots import delete_files

_FILE_BYTES = 128 << 20
"""Rows are gathered in memory up to this size, and then written as a file."""


class FileWriter:
    """Writes data files, matching columns by name. If its `with` block raises, it deletes them."""

    def __init__(self, scope: Scope, transaction: Transaction) -> None:
        io = table_of(transaction).io
        assert isinstance(io, VolumeFileIO)
        self._metadata, self._io = transaction.table_metadata, io
        self._schema = schema_to_pyarrow(self._metadata.schema(), {}, False)
        self._json = [it for it in arrow_schema(self._metadata) if has_json(it.type)]
        self._file_bytes = min(_FILE_BYTES, scope.limits.memory_bytes // 16)
        self._held: list[pa.RecordBatch] = []
        self._held_bytes = 0
        self._files: list[DataFile] = []

    def __enter__(self) -> FileWriter:
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        if error is not None:
            self.discard()

    def write(self, batches: Iterable[pa.RecordBatch], are_new: bool = False) -> None:
        """Takes rows. Their JSON is checked only if they `are_new` to the table."""
        for batch in batches:
            if unknown := set(batch.schema.names) - set(self._schema.names):
                raise InvalidArgument(f"the table has no column {min(unknown)!r}")
            if batch.num_rows:
                columns = [_column(batch, field) for field in self._schema]
                self._held.append(pa.record_batch(columns, self._schema))
                self._held_bytes += self._held[-1].nbytes
                for field in self._json if are_new else ():
                    check_json(self._held[-1][field.name], field.type, field.name)
            if self._held_bytes >= self._file_bytes:
                self.flush()

    def copy(self, files: Iterable[DataFile]) -> None:
        """Adds files of the table under new names, without moving their data."""
        pairs = []
        for file in files:
            source = PurePosixPath(self._io.path_of(file.file_path))
            target = str(source.with_stem(f"restored-{uuid.uuid4()}"))
            pairs.append((str(source), target))
            content, _, *description = (file[at] for at in range(len(file)))
            self._files.append(DataFile(content, self._io.location_of(target), *description))
        self._io.volume.batch.copy(pairs)

    def flush(self) -> list[DataFile]:
        """Writes the buffered rows, and returns all the files written so far."""
        if self._held:
            rows = pa.Table.from_batches(self._held)
            self._held, self._held_bytes = [], 0
            self._files += write_data_files(self._metadata, self._io, rows)
            pa.default_memory_pool().release_unused()
        return self._files

    def discard(self) -> None:
        delete_files(self._io, [it.file_path for it in self._files])
        self._files = []


def _column(batch: pa.RecordBatch, field: pa.Field) -> pa.Array:
    values = batch[field.name] if field.name in batch.schema.names else pa.nulls(batch.num_rows)
    values = stored(values, field.type, field.name)
    if values.null_count and not field.nullable:
        raise InvalidArgument(f"column {field.name!r} is NOT NULL, and a row has no value for it")
    return values
