"""Writes the data files of a table."""

from __future__ import annotations

import pyarrow as pa
from pyiceberg.io import FileIO
from pyiceberg.io import pyarrow as iceberg_io
from pyiceberg.manifest import DataFile
from pyiceberg.table.metadata import TableMetadata


def write_data_files(metadata: TableMetadata, io: FileIO, rows: pa.Table) -> list[DataFile]:
    """Stores rows of the table's current columns, in at least one file for each partition."""
    return list(iceberg_io._dataframe_to_data_files(metadata, rows, io))
