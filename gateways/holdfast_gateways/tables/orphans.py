"""Deletes the files that no table refers to.

One pass lists the unreferenced files that are older than the table's grace period. After another
such period, a pass deletes those that are still unreferenced. The first period protects writes in
progress, and the second protects readers of snapshots that have just expired.
"""

from __future__ import annotations

import math
import re
import time
import zlib
from collections.abc import Iterator
from contextlib import suppress

from pyiceberg.exceptions import NoSuchTableError
from pyiceberg.manifest import ManifestFile
from pyiceberg.typedef import Identifier

from holdfast import Entry, Volume
from holdfast.errors import ConditionFailed, NotFound, PermissionDenied, QuotaExceeded
from holdfast_gateways.tables import properties
from holdfast_gateways.tables.entries import was_found
from holdfast_gateways.tables.expiry import now_ms
from holdfast_gateways.tables.metadata_files import METADATA_SUFFIXES
from holdfast_gateways.tables.own_files import OwnFiles, entries_of, manifests_of, name_of
from holdfast_gateways.tables.ownership import SHARED, UNREFERENCED
from holdfast_gateways.tables.table_state import TableState
from holdfast_gateways.tables.warehouse import Warehouse

_HEAD_BYTES = 4096
_RELISTED_FILES_MAX = 1000
"""A table with more files than this, all of them recent, is listed only once per grace period."""
_TABLE_UUID = re.compile(rb'"table-uuid"\s*:\s*"([^"]*)"')


class SharedFilesError(Exception):
    """Raised when files may belong to another table, in which case none is deleted."""


def remove_orphans(warehouse: Warehouse, name: Identifier) -> tuple[list[Entry], float]:
    """Deletes orphans. Returns them and the seconds until more are due. Raises SharedFilesError."""
    state, volume = warehouse.state_of(name), warehouse.volume
    if not properties.flag(state.metadata, properties.GC_ENABLED, True):
        return [], math.inf
    grace_ms = properties.number(state.metadata, properties.ORPHAN_AGE_MS, properties.DAY_MS)
    marks_path = state.directory + UNREFERENCED
    marked, marked_ms = _read_marks(state)
    if (wait_ms := marked_ms + grace_ms - time.time() * 1000) > 0:
        return [], wait_ms / 1000
    own = OwnFiles(state)
    files = [it for it in volume.list(state.directory, recursive=True) if it.is_file]
    owned = [it for it in files if own.owns(own.location_of(it.path))]
    if all(it.ctime_ns / 1e6 + grace_ms > time.time() * 1000 for it in owned):
        if len(files) > _RELISTED_FILES_MAX:
            with suppress(QuotaExceeded):
                volume.put(marks_path, b"")  # Defers the next listing by a grace period.
        return [], grace_ms / 1000
    cutoff_ms = now_ms(state) - grace_ms
    if marked_ms > cutoff_ms:
        return [], (marked_ms - cutoff_ms) / 1000
    references = _References()
    references.add(state)
    unreferenced = [it for it in owned if name_of(it.path) not in references.names]
    unreferenced_count = len(unreferenced)
    if any(it.ctime_ns / 1e6 <= cutoff_ms for it in unreferenced):
        try:
            _check_unshared(state, files)
            for other in _sharing_tables(warehouse, name, state):
                references.add(other)
            for other in _in_volume_snapshots(volume, name, state):
                references.add(other)
        except SharedFilesError:
            volume.put(marks_path, b"")  # Defers the next attempt by a grace period.
            raise
        references.add(warehouse.state_of(name))
        unreferenced = [it for it in unreferenced if name_of(it.path) not in references.names]
    old = {name_of(it.path): it for it in unreferenced if it.ctime_ns / 1e6 <= cutoff_ms}
    due = [old[it] for it in marked & old.keys()]
    outcomes = volume.batch.delete([it.path for it in due], return_exceptions=True)
    gone = {name_of(it.path) for it, error in zip(due, outcomes, strict=True) if not error}
    volume.put(marks_path, "\n".join(old.keys() - gone).encode())
    deleted = [it for it, outcome in zip(due, outcomes, strict=True) if was_found(outcome)]
    return deleted, grace_ms / 1000 if unreferenced_count > len(due) else math.inf


def _read_marks(state: TableState) -> tuple[set[str], float]:
    """Returns the names that were found unreferenced, and when that was."""
    location = state.io.location_of(state.directory + UNREFERENCED)
    try:
        with state.io.new_input(location).open() as file:
            return set(file.read().decode(errors="replace").split("\n")), file.entry.ctime_ns / 1e6
    except NotFound:
        return set(), -math.inf


class _References:
    """The names of the files that tables refer to. `add` raises if it cannot read all of them."""

    def __init__(self) -> None:
        self.names: set[str] = set()
        self._lists: set[str] = set()
        self._manifests: set[ManifestFile] = set()

    def add(self, state: TableState) -> None:
        metadata = state.metadata
        locations = [state.metadata_location, *(it.metadata_file for it in metadata.metadata_log)]
        locations += [it.statistics_path for it in metadata.statistics]
        locations += [it.statistics_path for it in metadata.partition_statistics]
        locations += [it.manifest_list for it in metadata.snapshots]
        self.names.update(map(name_of, locations))
        for snapshot in metadata.snapshots:
            if snapshot.manifest_list in self._lists:
                continue
            self._lists.add(snapshot.manifest_list)
            for manifest in set(manifests_of(snapshot, state.io)) - self._manifests:
                self._manifests.add(manifest)
                self.names.add(name_of(manifest.manifest_path))
                entries = entries_of(manifest, state.io)
                self.names.update(name_of(it.data_file.file_path) for it in entries)


def _check_unshared(state: TableState, files: list[Entry]) -> None:
    """Raises SharedFilesError if the folders hold the metadata of any other table."""
    own = OwnFiles(state)
    for file in files:
        # Ignore tables in other subfolders, because orphan removal deletes nothing there.
        if file.path.endswith(METADATA_SUFFIXES) and own.is_in_folders(file.path):
            with suppress(NotFound):
                head = own.volume.get(file.path, length=_HEAD_BYTES)
                with suppress(zlib.error):
                    head = zlib.decompressobj(wbits=31).decompress(head, _HEAD_BYTES)
                found = _TABLE_UUID.search(head)
                if not found or found[1].decode("latin-1") != str(state.metadata.table_uuid):
                    raise SharedFilesError(f"{file.path} is the metadata of another table")


def _in_volume_snapshots(
    volume: Volume, name: Identifier, state: TableState
) -> Iterator[TableState]:
    """Yields the table's versions in snapshots of the volume. Their files must be kept, because the
    locations in their metadata point into the live volume."""
    for frozen in map(Warehouse, volume.open_snapshots()):
        with suppress(NoSuchTableError):
            if (old := frozen.state_of(name)).metadata.table_uuid == state.metadata.table_uuid:
                yield old
                continue
        # The table may have had another name in that snapshot.
        if frozen.volume.exists(state.directory):
            yield from _sharing_tables(frozen, name, state)


def _sharing_tables(
    warehouse: Warehouse, name: Identifier, state: TableState
) -> Iterator[TableState]:
    """Yields those tables that the key can read and that may refer to this one's files."""
    is_shared = warehouse.volume.exists(state.directory + SHARED)
    if is_shared:
        try:
            warehouse.list_namespaces()
        except PermissionDenied:
            raise SharedFilesError(
                "the table's files are shared, and the key cannot list the volume's other tables"
            ) from None
    for other_name in warehouse.visible_tables(name):
        try:
            other = warehouse.state_of(other_name)
        except PermissionDenied:
            if is_shared:
                raise
            continue
        except NoSuchTableError:
            raise ConditionFailed("another table was renamed or dropped meanwhile") from None
        if (
            is_shared
            or other.directory.startswith(state.directory)
            or state.directory.startswith(other.directory)
            or other.metadata.table_uuid == state.metadata.table_uuid
            or properties.may_have_outside_files(other.metadata)
        ):
            yield other
