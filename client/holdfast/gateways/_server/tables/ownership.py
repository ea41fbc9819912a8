"""Decides which files are a table's own, so that they go when it is purged or moved.

Whoever can write a pointer can name any table's files in it, and the key that purges or moves the
table may be stronger than that writer's.
"""

from __future__ import annotations

import uuid
from collections.abc import Iterator
from contextlib import suppress
from typing import TYPE_CHECKING

from pyiceberg import exceptions as iceberg
from pyiceberg.typedef import Identifier

from holdfast.errors import (
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    PermissionDenied,
    Unsupported,
)
from holdfast.gateways._server.tables import properties
from holdfast.gateways._server.tables.avro import FILE_BYTES_MAX, LocationReader
from holdfast.gateways._server.tables.entries import directory_of

if TYPE_CHECKING:
    from holdfast.gateways._server.tables.warehouse import TableState, Warehouse

REGISTERED = "metadata/holdfast-registered"
"""In a location: an empty file which says that several tables may share the location's files."""
UNREFERENCED = "metadata/holdfast-unreferenced"
"""In a location: the files that maintenance has found unreferenced, and will delete."""
UNREADABLE = (
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    PermissionDenied,
    Unsupported,
    iceberg.NoSuchTableError,
)
"""What loading a table raises if it is gone, damaged or closed to the key."""


def own_paths(state: TableState) -> set[str]:
    """Returns the files, or the one directory, that go when the table leaves its location."""
    directory, metadata = state.directory, state.metadata
    if not properties.flag(metadata, properties.GC_ENABLED, True):
        return set()  # Another table shares the files.
    if directory.endswith(f"{suffix_of(metadata.table_uuid)}/"):
        return {directory}
    # A directory that the user chose may hold other files. The pointer's writer has shown only
    # that it can write where the metadata file is.
    folder = state.io.path_of(state.metadata_location).rpartition("/")[0] + "/"
    within = directory if folder == f"{directory}metadata/" else folder
    paths = {path for path in _files_of(state) if path.startswith(within)}
    return paths | {directory + REGISTERED, directory + UNREFERENCED}


def has_twin(warehouse: Warehouse, name: Identifier, state: TableState) -> bool:
    """Returns whether the table may be a copy of another one, whose files it names.

    A table in the very directory that the catalog chose for its name is the original.
    """
    chosen = directory_of(name).removesuffix("/") + suffix_of(state.metadata.table_uuid)
    return state.directory != f"{chosen}/" and any(
        other.metadata.table_uuid == state.metadata.table_uuid
        and other.directory.startswith(state.directory)
        for other in _other_tables(warehouse, name, state)
    )


def is_used_by_others(warehouse: Warehouse, name: Identifier, state: TableState) -> bool:
    """Returns whether a registered table, or one with added files, names files of `state`."""
    return any(
        path.startswith(state.directory)
        for other in _other_tables(warehouse, name, state)
        if properties.may_have_outside_files(other.metadata)
        or warehouse.volume.exists(other.directory + REGISTERED)
        for path in _files_of(other)
    )


def _other_tables(
    warehouse: Warehouse, name: Identifier, state: TableState
) -> Iterator[TableState]:
    """Yields the tables that the key can read, around `name` and around the location."""
    names = {*warehouse.visible_tables(name)}
    with suppress(InvalidArgument, iceberg.NoSuchNamespaceError):
        names |= {*warehouse.visible_tables(tuple(state.directory.removesuffix("/").split("/")))}
    for other in sorted(names - {name}):
        with suppress(*UNREADABLE):
            yield warehouse.state_of(other)


def _files_of(state: TableState) -> Iterator[str]:
    """Yields the paths of the table's files that are in the volume."""
    metadata, io = state.metadata, state.io
    locations = {state.metadata_location, *(one.metadata_file for one in metadata.metadata_log)}
    locations |= {one.statistics_path for one in metadata.statistics}
    locations |= {one.statistics_path for one in metadata.partition_statistics}
    reader = LocationReader()

    def named_in(files: set[str]) -> set[str]:
        named: set[str] = set()
        for file in files:
            content = b""
            with suppress(NotFound, InvalidArgument):
                content = io.volume.get(io.path_of(file), length=FILE_BYTES_MAX + 1)
            named |= reader.locations(content)
        return named

    lists = {snapshot.manifest_list for snapshot in metadata.snapshots}
    manifests = named_in(lists)
    locations |= lists | manifests | named_in(manifests)
    for location in locations:
        with suppress(InvalidArgument):
            yield io.path_of(location)


def suffix_of(table_uuid: uuid.UUID) -> str:
    """Ends the name of a directory that the catalog chose, and that only this table uses."""
    return f"-{table_uuid.hex[:12]}"
