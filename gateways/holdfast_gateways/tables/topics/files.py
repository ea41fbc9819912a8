"""Writes the data files of one pass, and leaves none behind if the pass fails."""

from __future__ import annotations

from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
from pyiceberg.manifest import DataFile
from pyiceberg.table.metadata import TableMetadata
from pyiceberg.transforms import IdentityTransform
from pyiceberg.types import UUIDType

from holdfast.errors import FailedPrecondition, InvalidArgument
from holdfast_gateways.tables.data_files import write_data_files
from holdfast_gateways.tables.file_io import VolumeFileIO
from holdfast_gateways.tables.snapshots import delete_files
from holdfast_gateways.tables.warehouse import without_code

_PARTITIONS_MAX = 256
"""The most table partitions that one pass writes. Each takes its own file, and other tables wait
until the pass ends."""


class UnwritableError(Exception):
    """Some of these rows cannot be written, or they are too many at once."""

    def __init__(self, rows: int, reason: str) -> None:
        super().__init__(reason)
        self.rows = rows


class PassFiles(VolumeFileIO):
    """A `FileIO` that remembers the files that a pass writes, so that they can be discarded."""

    def __init__(self, io: VolumeFileIO) -> None:
        super().__init__(io.volume, io.origins)
        self._written: list[str] = []

    def new_output(self, location: str) -> Any:
        file = super().new_output(location)
        self._written.append(location)
        return file

    def write(self, metadata: TableMetadata, rows: pa.Table) -> list[DataFile]:
        """Stores rows. Raises UnwritableError if their values are the cause of a failure."""
        try:
            if _count_partitions(metadata, rows) > _PARTITIONS_MAX:
                raise UnwritableError(len(rows), "they are in too many partitions")
            return write_data_files(without_code(metadata), self, rows)
        except (InvalidArgument, ValueError, OverflowError) as error:
            raise UnwritableError(len(rows), str(error)) from None

    def discard(self) -> None:
        delete_files(self, self._written)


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
