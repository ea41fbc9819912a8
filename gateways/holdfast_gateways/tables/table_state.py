"""One version of an Iceberg table."""

from __future__ import annotations

from dataclasses import dataclass

from pyiceberg.table.metadata import TableMetadata

from holdfast_gateways.tables.file_io import VolumeFileIO


@dataclass(frozen=True, slots=True)
class TableState:
    """One version of a table."""

    metadata: TableMetadata
    metadata_location: str
    """The location of the metadata file. It is empty for a table that is only staged."""
    io: VolumeFileIO
    etag: str = ""
    """The ETag of the table's pointer, on which the next commit is conditional."""

    @property
    def directory(self) -> str:
        """The path of the table's location, with a final "/"."""
        return self.io.path_of(self.metadata.location.rstrip("/")) + "/"
