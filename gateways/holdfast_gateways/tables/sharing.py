"""Marks the tables whose files another table takes, so that they delete nothing unchecked.

A table's maintenance may run with a key that cannot see the other table. It can see the mark.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import islice

from pyiceberg.table.update import AddSnapshotUpdate, TableUpdate

from holdfast import Volume
from holdfast.errors import FailedPrecondition, InvalidArgument, NotFound, PermissionDenied
from holdfast_gateways.tables.avro import LocationReader
from holdfast_gateways.tables.metadata_files import METADATA_SUFFIXES
from holdfast_gateways.tables.ownership import SHARED, named_in
from holdfast_gateways.tables.table_state import TableState

_LISTED_MAX = 100
"""The entries of a folder `metadata/` that are examined. Iceberg's metadata files sort early."""


def mark_shared(volume: Volume, directory: str) -> None:
    """Marks a table's location, given with a final "/". Raises PermissionDenied."""
    try:
        volume.put(directory + SHARED, b"")
    except PermissionDenied:
        with suppress(PermissionDenied):
            if volume.exists(directory + SHARED):
                return
        raise PermissionDenied(
            f"the files in {directory} may belong to a table whose maintenance could delete them, "
            "and this key cannot mark them as shared: copy them, or use a key that may write there"
        ) from None


def mark_lenders(state: TableState, updates: Iterable[TableUpdate]) -> None:
    """Marks each other table in whose location a commit's new manifests name a file."""
    volume = state.io.volume
    folders: set[str] = set()
    for path in _added_paths(state, updates):
        if not path.startswith(state.directory):
            folders.update(path[: at + 1] for at, each in enumerate(path) if each == "/")
    directories = sorted(folders)
    found = volume.batch.stat([f"{it}metadata/" for it in directories], return_exceptions=True)
    for directory, outcome in zip(directories, found, strict=True):
        if isinstance(outcome, PermissionDenied):
            is_table = f"{directory}data/" in folders  # Only the path can tell.
        elif isinstance(outcome, NotFound | FailedPrecondition):
            is_table = False
        else:
            is_table = _has_table_metadata(volume, directory)
        if is_table:
            mark_shared(volume, directory)


def _has_table_metadata(volume: Volume, directory: str) -> bool:
    with suppress(PermissionDenied):
        entries = islice(volume.list(f"{directory}metadata/"), _LISTED_MAX)
        return any(it.path.endswith(METADATA_SUFFIXES) for it in entries)
    return True


def _added_paths(state: TableState, updates: Iterable[TableUpdate]) -> Iterator[str]:
    """Yields the paths of a commit's new manifests, and of the files that they name."""
    added = [it.snapshot for it in updates if isinstance(it, AddSnapshotUpdate)]
    parents = {it.parent_snapshot_id for it in added}
    known = {it.manifest_list for it in state.metadata.snapshots if it.snapshot_id in parents}
    reader, lists = LocationReader(), {it.manifest_list for it in added}
    with suppress(PermissionDenied):  # A key that cannot read a manifest has not written it.
        manifests = named_in(state, reader, lists) - named_in(state, reader, known - lists)
        for location in lists | manifests | named_in(state, reader, manifests):
            with suppress(InvalidArgument):
                yield state.io.path_of(location)
