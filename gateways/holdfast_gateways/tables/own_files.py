"""The files of a table that maintenance may rewrite and delete, and how it reads manifests."""

from __future__ import annotations

import re
from contextlib import suppress
from typing import Any

from pyiceberg.io import FileIO
from pyiceberg.manifest import ManifestEntry, ManifestFile
from pyiceberg.table.snapshots import Snapshot

from holdfast.errors import FailedPrecondition, HoldfastError, InvalidArgument
from holdfast_gateways.tables.file_io import VolumeFileIO, _File
from holdfast_gateways.tables.properties import folder_of
from holdfast_gateways.tables.table_state import TableState

_GENERATED_NAME = re.compile(
    r"(?!part-).*[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}.*\.(parquet|orc|avro|json|stats|puffin)"
)
"""Matches the file names of Iceberg's writers, which contain a UUID. Names that start with "part-"
have one too, but Spark writes them without Iceberg."""


class OwnFiles(VolumeFileIO):
    """A `FileIO` that opens only files that Iceberg's writers have put in the table's location.

    A table's writer can name any file in a manifest, and maintenance may run with a key that has
    more rights. Without this restriction, compaction could copy a file that the writer may not read
    into the table.
    """

    def __init__(self, state: TableState) -> None:
        super().__init__(state.io.volume, state.io.origins)
        kinds = ("data", "metadata")
        self._folders = (
            *(f"{state.directory}{kind}/" for kind in kinds),
            *(f"{folder_of(state.metadata, self, kind)}/" for kind in kinds),
        )

    def is_in_folders(self, path: str) -> bool:
        return path.startswith(self._folders)

    def owns(self, location: str) -> bool:
        """Returns whether a file is in the table's folders, and has a writer-generated name."""
        with suppress(InvalidArgument):
            path = self.path_of(location)
            return self.is_in_folders(path) and bool(_GENERATED_NAME.fullmatch(name_of(path)))
        return False

    def new_input(self, location: str) -> _File:
        """Returns a file of the table. Raises InvalidArgument for any other."""
        if not self.owns(location):
            raise InvalidArgument(f"{location} is not one of the table's own files")
        return _UnlinkedFile(location, self.volume, self.path_of(location))


class _UnlinkedFile(_File):
    def open(self, seekable: bool = True) -> Any:
        file = super().open()
        if file.entry.inode != self._volume.stat(self._path).inode:
            file.close()
            raise FailedPrecondition(f"{self.location} is a symbolic link, or has been replaced")
        return file


def name_of(location: str) -> str:
    """Returns a file's base name, which identifies a table's own file in any form of location."""
    return location.rpartition("/")[2]


def manifests_of(snapshot: Snapshot, io: FileIO) -> list[ManifestFile]:
    """Returns all manifests of a snapshot. Raises FailedPrecondition if their list is damaged."""
    try:
        manifests = snapshot.manifests(io)
    except HoldfastError:
        raise
    except Exception as error:
        raise _damaged(snapshot.manifest_list) from error
    file_count = snapshot.summary["total-data-files"] if snapshot.summary else None
    if not manifests and file_count not in (None, "0"):
        raise _damaged(snapshot.manifest_list)
    return manifests


def entries_of(manifest: ManifestFile, io: FileIO) -> list[ManifestEntry]:
    """Returns all live entries of a manifest. Raises FailedPrecondition if it is damaged."""
    try:
        entries = manifest.fetch_manifest_entry(io)
    except HoldfastError:
        raise
    except Exception as error:
        raise _damaged(manifest.manifest_path) from error
    # Avro has no end mark, so a file that was cut between two blocks looks whole.
    if len(entries) < (manifest.added_files_count or 0) + (manifest.existing_files_count or 0):
        raise _damaged(manifest.manifest_path)
    return entries


def _damaged(location: str) -> FailedPrecondition:
    return FailedPrecondition(f"{location} is truncated or damaged: restore it from a snapshot")
