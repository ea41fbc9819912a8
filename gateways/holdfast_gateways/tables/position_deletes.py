"""Position delete files that each belong to one data file."""

from __future__ import annotations

import uuid

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from pyiceberg import manifest as m
from pyiceberg.table.metadata import TableMetadata

from holdfast_gateways.tables.file_io import VolumeFileIO
from holdfast_gateways.tables.properties import folder_of

_PATH_ID, _POSITION_ID = 2147483546, 2147483545
_SCHEMA = pa.schema(
    pa.field(name, kind, nullable=False, metadata={"PARQUET:field_id": str(field_id)})
    for name, kind, field_id in [
        ("file_path", pa.dictionary(pa.int8(), pa.string()), _PATH_ID),
        ("pos", pa.int64(), _POSITION_ID),
    ]
)


def target_of(file: m.DataFile) -> str | None:
    """Returns the location of the only data file that a position delete file names, or None."""
    lower, upper = ((it or {}).get(_PATH_ID) for it in (file.lower_bounds, file.upper_bounds))
    is_single = file.content == m.DataFileContent.POSITION_DELETES and lower == upper
    return lower.decode(errors="replace") if lower and is_single else None


def write_deletes(
    metadata: TableMetadata, io: VolumeFileIO, target: m.DataFile, positions: np.ndarray
) -> m.DataFile:
    """Stores the ascending positions of a data file's deleted rows."""
    location = io.location_of(f"{folder_of(metadata, io, 'data')}/{uuid.uuid4()}-deletes.parquet")
    paths = pa.DictionaryArray.from_arrays(np.zeros(len(positions), np.int8), [target.file_path])
    with io.new_output(location).create() as stream:
        pq.write_table(
            pa.table([paths, positions], schema=_SCHEMA),
            stream,
            compression="zstd",
            use_dictionary=["file_path"],
            column_encoding={"pos": "DELTA_BINARY_PACKED"},
            store_schema=False,
        )
        nbytes = stream.tell()
    bounds = {_PATH_ID: target.file_path.encode()}
    file = m.DataFile.from_args(
        content=m.DataFileContent.POSITION_DELETES,
        file_path=location,
        file_format=m.FileFormat.PARQUET,
        partition=target.partition,
        record_count=len(positions),
        file_size_in_bytes=nbytes,
        lower_bounds=bounds,
        upper_bounds=bounds,
    )
    file.spec_id = target.spec_id
    return file
