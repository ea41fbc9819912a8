"""Decides which files are a table's own, and so are deleted when it is purged or moved.

Whoever writes a table's pointer can make it name another table's files. Without these checks, a
purge or move by a key with more rights would delete those files.
"""

from __future__ import annotations

import uuid
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Protocol

from pydantic import ValidationError
from pyiceberg import exceptions as iceberg
from pyiceberg.typedef import Identifier

from holdfast import Volume
from holdfast.errors import (
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    PermissionDenied,
    Unsupported,
)
from holdfast_gateways.tables import properties
from holdfast_gateways.tables.avro import FILE_BYTES_MAX, LocationReader
from holdfast_gateways.tables.entries import Pointer, pointer_of
from holdfast_gateways.tables.table_state import TableState

SHARED = "metadata/holdfast-registered"
"""An empty file in a table's location, which marks that several tables may share its files.
A registration puts it there, and so does a commit that adds the table's files to another."""
UNREFERENCED = "metadata/holdfast-unreferenced"
"""A file in a table's location that lists the unreferenced files that maintenance will delete."""
UNREADABLE = (
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    PermissionDenied,
    Unsupported,
    iceberg.NoSuchTableError,
)
"""The errors from loading a table that is gone, damaged, or not readable with the key."""


class _Warehouse(Protocol):
    volume: Volume

    def visible_tables(self, name: Identifier, /) -> Iterable[Identifier]: ...
    def list_namespaces(self) -> list[Identifier]: ...
    def state_of(self, name: Identifier) -> TableState: ...


class Neighbors:
    """The other tables that the key can read, in the namespaces that contain a table's name or its
    location."""

    def __init__(self, warehouse: _Warehouse, name: Identifier, state: TableState) -> None:
        self._warehouse, self._state = warehouse, state
        names = {*warehouse.visible_tables(name)}
        with suppress(InvalidArgument, iceberg.NoSuchNamespaceError):
            names |= {*warehouse.visible_tables(tuple(state.directory.rstrip("/").split("/")))}
        self._names = sorted(names - {name})
        overlapping = dict(self._states(self._overlapping()))
        self._shares_directory = any(
            other.directory.startswith(state.directory) for other in overlapping.values()
        )
        table_uuid = state.metadata.table_uuid
        twins = (it for it, other in overlapping.items() if other.metadata.table_uuid == table_uuid)
        self.twin = next(twins, None)
        """The name of an overlapping table with the same UUID: a copy or the original, or None."""

    def own_paths(self) -> set[str]:
        """Returns the files, or the one directory, to delete when the table is purged or moved."""
        state = self._state
        directory, metadata = state.directory, state.metadata
        if self.twin is not None or not properties.flag(metadata, properties.GC_ENABLED, True):
            return set()  # Another table shares the files.
        if directory.endswith(f"{suffix_of(metadata.table_uuid)}/") and not self._shares_directory:
            return {directory}
        # The directory may hold other files. So delete only in the metadata file's folder, where
        # the pointer's author evidently has write access, or in the whole directory if that folder
        # is its `metadata/`.
        folder = state.io.path_of(state.metadata_location).rpartition("/")[0] + "/"
        within = directory if folder == f"{directory}metadata/" else folder
        paths = {path for path in _files_of(state) if path.startswith(within)}
        return paths | {directory + SHARED, directory + UNREFERENCED}

    def may_use(self, paths: set[str]) -> bool:
        """Returns whether another table uses any of `own_paths`, or the key cannot rule it out."""
        volume, prefixes = self._warehouse.volume, tuple(it for it in paths if it.endswith("/"))
        if not paths:
            return False
        is_shared = volume.exists(self._state.directory + SHARED)
        try:
            if is_shared:
                self._warehouse.list_namespaces()
            return any(
                path in paths or path.startswith(prefixes)
                for _, other in self._states(self._names, strictly=is_shared)
                if is_shared
                or properties.may_have_outside_files(other.metadata)
                or volume.exists(other.directory + SHARED)
                for path in _files_of(other)
            )
        except PermissionDenied:
            return True

    def _overlapping(self) -> Iterator[Identifier]:
        """Yields the tables whose locations overlap this table's. It reads only pointers."""
        pointers, own = [pointer_of(it) for it in self._names], self._state.directory
        contents = self._warehouse.volume.batch.get(pointers, return_exceptions=True)
        for name, content in zip(self._names, contents, strict=True):
            with suppress(ValidationError, *UNREADABLE):
                if isinstance(content, Exception):
                    raise content
                other = f"{Pointer.model_validate_json(content).directory}/"
                if other.startswith(own) or own.startswith(other):
                    yield name

    def _states(
        self, names: Iterable[Identifier], strictly: bool = False
    ) -> Iterator[tuple[Identifier, TableState]]:
        for name in names:
            with suppress(*(iceberg.NoSuchTableError,) if strictly else UNREADABLE):
                yield name, self._warehouse.state_of(name)


def named_in(state: TableState, reader: LocationReader, files: set[str]) -> set[str]:
    """Returns the locations in a table's manifests or manifest lists."""
    io, named = state.io, set[str]()
    for file in files:
        content = b""
        with suppress(NotFound, InvalidArgument):
            content = io.volume.get(io.path_of(file), length=FILE_BYTES_MAX + 1)
        named |= reader.locations(content)
    return named


def _files_of(state: TableState) -> Iterator[str]:
    metadata, io = state.metadata, state.io
    locations = {state.metadata_location, *(one.metadata_file for one in metadata.metadata_log)}
    locations |= {one.statistics_path for one in metadata.statistics}
    locations |= {one.statistics_path for one in metadata.partition_statistics}
    reader = LocationReader()
    lists = {snapshot.manifest_list for snapshot in metadata.snapshots}
    try:
        manifests = named_in(state, reader, lists)
        locations |= lists | manifests | named_in(state, reader, manifests)
    except FailedPrecondition as cause:
        raise FailedPrecondition(
            f"the table cannot be purged, because {cause}: drop it, and delete its files yourself"
        ) from None
    for location in locations:
        with suppress(InvalidArgument):
            yield io.path_of(location)


def suffix_of(table_uuid: uuid.UUID) -> str:
    """Returns the suffix of a directory that the catalog has chosen for this table alone."""
    return f"-{table_uuid.hex[:12]}"
