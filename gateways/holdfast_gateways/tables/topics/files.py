"""Reads the data files of a table, and writes those of one pass, which leaves none if it fails."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Self

import pyarrow as pa
import pyarrow.compute as pc
from pyiceberg.expressions import AlwaysTrue
from pyiceberg.io.pyarrow import ArrowScan, schema_to_pyarrow
from pyiceberg.manifest import DataFile
from pyiceberg.schema import Schema
from pyiceberg.table import FileScanTask
from pyiceberg.table.metadata import TableMetadata
from pyiceberg.transforms import IdentityTransform
from pyiceberg.types import UUIDType

from holdfast.errors import FailedPrecondition, InvalidArgument
from holdfast_gateways.tables.corrections import Planner, deleted_positions, read_batches
from holdfast_gateways.tables.data_files import write_data_files
from holdfast_gateways.tables.file_io import VolumeFileIO
from holdfast_gateways.tables.own_files import OwnFiles, manifests_of
from holdfast_gateways.tables.properties import folder_of
from holdfast_gateways.tables.snapshots import delete_files
from holdfast_gateways.tables.table_state import TableState
from holdfast_gateways.tables.warehouse import without_code

BUFFER_BYTES = 64 << 20
"""The most rows that a rewrite holds before it writes them, by their size in memory."""
_BATCH_ROWS = 8192
_DEFAULTS = {"write.parquet.dict-size-bytes": str(64 << 10)}
"""Events have many columns of unique values, such as ids. Their dictionaries would cost a third of
the time to write a file, and make it larger."""
_PARTITIONS_MAX = 256
"""The most table partitions that one pass writes. Each takes its own file, and other tables wait
until the pass ends."""


class UnwritableError(Exception):
    """Some of these rows cannot be written, or they are too many at once."""


class PassFiles(VolumeFileIO):
    """A `FileIO` that remembers the files that a pass writes, so that they can be discarded.

    As a context manager, it discards them at the end, unless a commit may refer to them.
    """

    def __init__(self, io: VolumeFileIO) -> None:
        super().__init__(io.volume, io.origins)
        self._written: list[str] = []
        self.may_be_committed = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if not self.may_be_committed:
            self.discard()

    def new_output(self, location: str) -> Any:
        file = super().new_output(location)
        self._written.append(location)
        return file

    def write(self, metadata: TableMetadata, rows: pa.Table) -> list[DataFile]:
        """Stores rows. Raises UnwritableError if their values are the cause of a failure."""
        try:
            if _count_partitions(metadata, rows) > _PARTITIONS_MAX:
                raise UnwritableError("they are in too many partitions")
            settings = _DEFAULTS | without_code(metadata).properties
            return write_data_files(
                metadata.model_copy(update={"properties": settings}), self, rows
            )
        except (InvalidArgument, ValueError, OverflowError) as error:
            raise UnwritableError(str(error)) from None

    def discard(self) -> None:
        delete_files(self, self._written)
        self._written.clear()


def live_files(state: TableState) -> list[FileScanTask]:
    """Returns the data files of a table's current snapshot, each with its position deletes."""
    snapshot = state.metadata.current_snapshot()
    manifests = manifests_of(snapshot, state.io) if snapshot else []
    return [*Planner(state.metadata, state.io, AlwaysTrue()).plan_files(manifests)]


def live_rows(state: TableState, task: FileScanTask, columns: Schema) -> Iterator[pa.RecordBatch]:
    """Yields the rows of a data file that are not deleted. It must be one of the table's own."""
    scan = ArrowScan(state.metadata, OwnFiles(state), columns, AlwaysTrue())
    arrow = schema_to_pyarrow(columns, {}, False)
    for batch in read_batches(scan, task.file, deleted_positions(state.io, task)):
        for start in range(0, len(batch), _BATCH_ROWS):
            yield batch.slice(start, _BATCH_ROWS).cast(arrow)


def in_folder(metadata: TableMetadata, io: VolumeFileIO, name: str) -> TableMetadata:
    """Returns metadata with which data files are written to a folder of their own."""
    folder = io.location_of(f"{folder_of(metadata, io, 'data')}/{name}")
    settings = without_code(metadata).properties | {"write.data.path": folder}
    return metadata.model_copy(update={"properties": settings})


def _count_partitions(metadata: TableMetadata, rows: pa.Table) -> int:
    schema, values = metadata.schema(), {}
    for field in metadata.spec().fields:
        name = schema.find_column_name(field.source_id) or ""
        kind = schema.find_type(field.source_id)
        if kind == UUIDType() and field.transform == IdentityTransform():
            raise FailedPrecondition(f"partition the table by the UUID {name} as bucket(N, {name})")
        first, *inner = [name] if name in rows.column_names else name.split(".")
        column = pc.struct_field(rows[first], inner) if inner else rows[first]
        values[field.name] = field.transform.pyarrow_transform(kind)(column)
    return len(pa.table(values).group_by(list(values)).aggregate([])) if values else 1
