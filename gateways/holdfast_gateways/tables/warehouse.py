"""A volume as an Iceberg catalog."""

from __future__ import annotations

import gzip
import time
import uuid
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

import structlog
from pyiceberg import exceptions as iceberg
from pyiceberg.partitioning import UNPARTITIONED_PARTITION_SPEC, PartitionSpec
from pyiceberg.table import (
    CommitTableResponse,
    CreateTableTransaction,
    StagedTable,
    Table,
    TableProperties,
)
from pyiceberg.table.metadata import TableMetadata, new_table_metadata
from pyiceberg.table.sorting import UNSORTED_SORT_ORDER, SortOrder
from pyiceberg.table.update import AssertCreate, TableRequirement, TableUpdate
from pyiceberg.typedef import EMPTY_DICT, Identifier, Properties

from holdfast.errors import (
    AlreadyExists,
    ConditionFailed,
    FailedPrecondition,
    HoldfastError,
    InvalidArgument,
    NotFound,
    OutcomeUnknown,
    QuotaExceeded,
)
from holdfast_gateways.tables import ownership
from holdfast_gateways.tables import properties as settings
from holdfast_gateways.tables.commit_reports import report_commit
from holdfast_gateways.tables.commit_times import CLOCK_ERROR_MS_MAX, stamped
from holdfast_gateways.tables.corrections import iceberg_schema, version_of
from holdfast_gateways.tables.entries import (
    Pointer,
    directory_of,
    pointer_of,
    read_entry,
    was_found,
)
from holdfast_gateways.tables.file_io import VolumeFileIO
from holdfast_gateways.tables.history import within_count
from holdfast_gateways.tables.metadata_files import (
    METADATA_SUFFIXES,
    encoded,
    read_metadata,
    supported,
)
from holdfast_gateways.tables.namespaces import ATTEMPTS_MAX, Namespaces
from holdfast_gateways.tables.relocation import Relocation
from holdfast_gateways.tables.rollbacks import check_rollback
from holdfast_gateways.tables.sharing import mark_lenders, mark_shared
from holdfast_gateways.tables.table_state import TableState
from holdfast_gateways.tables.updates import check_requirements, updated
from holdfast_gateways.tables.yielding import Rebase

_BUSY_SNAPSHOTS = 100
"""A table with more snapshots than this has large metadata files. Its commits delete the old ones,
instead of leaving them to orphan removal."""
_NOT_APPLIED = (*ownership.UNREADABLE, ConditionFailed, QuotaExceeded, AlreadyExists)
_LOG = structlog.get_logger("gateway")


class Warehouse(Namespaces):
    """A pyiceberg `Catalog` that keeps no state of its own, and acts with the key of `volume`.

    It raises the exceptions of pyiceberg for what Iceberg defines, and otherwise Holdfast's.
    """

    def state_of(self, name: Identifier) -> TableState:
        """Returns the current version of a table. Raises NoSuchTableError."""
        missing = ""
        for attempts_left in reversed(range(ATTEMPTS_MAX)):
            found = read_entry(self.volume, pointer_of(name), Pointer) if len(name) > 1 else None
            if found is None:
                raise _no_such_table(name)
            pointer, etag = found
            try:
                metadata = read_metadata(self.volume, pointer.metadata)
                break
            except NotFound:  # A later commit may have deleted that metadata file.
                if pointer.metadata == missing or not attempts_left:
                    raise
                missing = pointer.metadata
        io = VolumeFileIO(self.volume, pointer.origins)
        metadata = metadata.model_copy(update={"location": io.location_of(pointer.directory)})
        return TableState(metadata, io.location_of(pointer.metadata), io, etag)

    def stage(
        self,
        name: Identifier,
        schema: Any,
        location: str | None = None,
        partition_spec: PartitionSpec = UNPARTITIONED_PARTITION_SPEC,
        sort_order: SortOrder = UNSORTED_SORT_ORDER,
        properties: Properties = EMPTY_DICT,
    ) -> TableState:
        """Returns the first version of a table, and stores nothing."""
        self._marker(name[:-1])
        if self.table_exists(name):
            raise _table_exists(name)
        io, table_uuid = VolumeFileIO(self.volume), uuid.uuid4()
        default = directory_of(name).removesuffix("/") + ownership.suffix_of(table_uuid)
        location = io.location_of(io.path_of(location.rstrip("/")) if location else default)
        schema = iceberg_schema(schema)
        properties = settings.of_new_table(properties, schema)
        try:
            metadata = new_table_metadata(
                schema, partition_spec, sort_order, location, properties, table_uuid
            )
        except (ValueError, iceberg.ValidationError) as error:
            raise InvalidArgument(f"the table's definition is invalid: {error}") from None
        return TableState(supported(metadata), "", io)

    def create(self, name: Identifier, metadata: TableMetadata) -> TableState:
        """Stores the first version of a table. Raises TableAlreadyExistsError."""
        try:
            with self._inside(name[:-1]):
                return self._store(name, None, metadata)
        except AlreadyExists:
            raise _table_exists(name) from None

    def commit(
        self,
        name: Identifier,
        required: Sequence[TableRequirement],
        updates: Sequence[TableUpdate],
        retries_appends: bool = True,
        checks_files: bool = False,
    ) -> TableState:
        """Applies all updates or none. Raises CommitFailedException if a requirement fails.

        A background compaction that conflicts with the commit is undone; see `yielding`. That is
        not needed for an append if `retries_appends` says that the client will retry it.
        `checks_files` is for commits of outside engines, which can add other tables' files.
        """
        if any(isinstance(one, AssertCreate) for one in required):
            check_requirements(None, required)
            with suppress(iceberg.TableAlreadyExistsError):
                metadata = updated(None, None, updates)
                if checks_files:
                    mark_lenders(TableState(metadata, "", VolumeFileIO(self.volume)), updates)
                return self.create(name, metadata)
            raise iceberg.CommitFailedException("Requirement failed: table already exists")
        for _ in range(ATTEMPTS_MAX):
            base = self.state_of(name)
            rebase = Rebase(base, required, updates, retries_appends)
            check_requirements(base.metadata, rebase.required)
            if checks_files:
                check_rollback(base.metadata, updates)
                mark_lenders(base, updates)
            if state := self.commit_on(name, base, rebase.updates()):
                return state
            rebase.discard()
        raise iceberg.CommitFailedException("Too many concurrent commits to the table")

    def commit_on(
        self, name: Identifier, base: TableState, updates: Sequence[TableUpdate]
    ) -> TableState | None:
        """Applies updates if `base` is still the current version, and otherwise returns None."""
        metadata = updated(base.metadata, base.metadata_location, updates)
        if metadata == base.metadata:
            return base
        try:
            state = self._store(name, base, within_count(metadata))
        except (ConditionFailed, NotFound):
            return None
        try:
            self._delete_unlogged(name, base, state)
        except HoldfastError as error:
            _LOG.warning(
                "cannot delete old metadata files", table=metadata.location, reason=error.message
            )
        return state

    def register(self, name: Identifier, location: str, overwrite: bool = False) -> TableState:
        """Makes an existing metadata file of the volume the current version of a table."""
        io = VolumeFileIO(self.volume)
        path = io.path_of(location)
        metadata = read_metadata(self.volume, path)
        directory = io.path_of(metadata.location.rstrip("/"))
        if not path.startswith(f"{directory}/"):
            raise InvalidArgument(f"{location} is outside its table's location {metadata.location}")
        pointer = Pointer(metadata=path, directory=directory, origins=io.origins)
        try:
            with self._inside(name[:-1]):
                mark_shared(self.volume, f"{directory}/")
                self.volume.put(pointer_of(name), pointer.encode(), if_absent=not overwrite)
        except AlreadyExists:
            raise _table_exists(name) from None
        return TableState(metadata, io.location_of(path), io)

    def rename(self, source: Identifier, target: Identifier) -> None:
        """Renames a table. If it moves to another namespace and its files are in the old
        namespace's directory, the files move too."""
        if not self.table_exists(source):
            raise _no_such_table(source)
        if source == target:
            raise _table_exists(target)
        with self._inside(target[:-1]):
            old = None if source[:-1] == target[:-1] else self.state_of(source)
            if old is not None and old.directory.startswith(directory_of(source[:-1])):
                self._move(source, target, old)
            else:
                self._rename_pointer(source, target)
        report_commit((self.volume.name, *target))

    def _rename_pointer(self, source: Identifier, target: Identifier) -> None:
        try:
            self.volume.rename(pointer_of(source), pointer_of(target), if_absent=True)
        except NotFound:
            raise _no_such_table(source) from None
        except AlreadyExists:
            raise _table_exists(target) from None

    def _move(self, source: Identifier, target: Identifier, old: TableState) -> None:
        """Copies a table, and then drops the original unless a commit has changed it meanwhile.

        After a crash between the two steps, both tables exist, and each is whole.
        """
        if self.table_exists(target):
            raise _table_exists(target)
        others = ownership.Neighbors(self, source, old)
        if others.twin is not None:
            raise FailedPrecondition(
                f"the table cannot be moved, because {'.'.join(others.twin)} is a copy of it, or "
                "its original, and has the same files: drop one of them first, without a purge"
            )
        unique = f"-{uuid.uuid4().hex[:8]}{ownership.suffix_of(old.metadata.table_uuid)}/"
        directory = directory_of(target).removesuffix("/") + unique
        obsolete, new = others.own_paths(), None
        if others.may_use(obsolete):
            obsolete = set()
        try:
            metadata = Relocation(old.io, old.directory, directory).run(old.metadata)
            new = self._store(target, None, metadata, old)
            self.volume.delete(pointer_of(source), if_match=old.etag)
        except _NOT_APPLIED as error:
            with suppress(HoldfastError):
                if new is not None:
                    self.volume.delete(pointer_of(target), if_match=new.etag)
                self.volume.delete(directory, recursive=True, missing_ok=True)
            if isinstance(error, AlreadyExists):
                raise _table_exists(target) from None
            if isinstance(error, ConditionFailed) or (new and isinstance(error, NotFound)):
                raise iceberg.CommitFailedException("The table changed during the move") from None
            raise
        self._delete_paths(obsolete)

    # ------------------------------------------------------------------------ pyiceberg's Catalog

    def load_table(self, identifier: str | Identifier) -> Table:
        name = self.identifier_to_tuple(identifier)
        return self._table(name, self.state_of(name))

    def table_exists(self, identifier: str | Identifier) -> bool:
        name = self.identifier_to_tuple(identifier)
        return len(name) > 1 and self.volume.exists(pointer_of(name))

    def create_table(self, identifier: str | Identifier, *arguments: Any, **options: Any) -> Table:
        name = self.identifier_to_tuple(identifier)
        staged = self.stage(name, *arguments, **options)
        return self._table(name, self.create(name, staged.metadata))

    def create_table_transaction(
        self, identifier: str | Identifier, *arguments: Any, **options: Any
    ) -> CreateTableTransaction:
        name = self.identifier_to_tuple(identifier)
        state = self.stage(name, *arguments, **options)
        table = StagedTable(name, without_code(state.metadata), "", state.io, self)
        return CreateTableTransaction(table)

    def commit_table(
        self, table: Table, requirements: Sequence[TableRequirement], updates: Sequence[TableUpdate]
    ) -> CommitTableResponse:
        state = self.commit(table.name(), requirements, updates)
        metadata, location = without_code(state.metadata), state.metadata_location
        response = {"metadata": metadata, "metadata-location": location}
        return CommitTableResponse.model_validate(response)

    def register_table(
        self, identifier: str | Identifier, metadata_location: str, overwrite: bool = False
    ) -> Table:
        name = self.identifier_to_tuple(identifier)
        return self._table(name, self.register(name, metadata_location, overwrite))

    def rename_table(
        self, from_identifier: str | Identifier, to_identifier: str | Identifier
    ) -> Table:
        self.rename(*map(self.identifier_to_tuple, (from_identifier, to_identifier)))
        return self.load_table(to_identifier)

    def drop_table(self, identifier: str | Identifier) -> None:
        name = self.identifier_to_tuple(identifier)
        if not self.table_exists(name):
            raise _no_such_table(name)
        self.volume.delete(pointer_of(name), missing_ok=True)

    def purge_table(self, identifier: str | Identifier) -> None:
        """Drops a table and deletes its files, but none outside its location."""
        name = self.identifier_to_tuple(identifier)
        state = self.state_of(name)
        others = ownership.Neighbors(self, name, state)
        if others.may_use(paths := others.own_paths()):
            raise FailedPrecondition(
                "the table cannot be purged, because another table uses its files, or this key "
                "cannot read all tables that may: drop it without a purge"
            )
        try:
            self.volume.delete(pointer_of(name), if_match=state.etag)
        except (ConditionFailed, NotFound):
            raise iceberg.CommitFailedException("The table changed during the purge") from None
        self._delete_paths(paths)

    def _delete_paths(self, paths: set[str]) -> None:
        is_tree = any(path.endswith("/") for path in paths)
        for outcome in self.volume.batch.delete(paths, recursive=is_tree, return_exceptions=True):
            was_found(outcome)

    # ------------------------------------------------------------------------ storage

    def _table(self, name: Identifier, state: TableState) -> Table:
        return Table(name, without_code(state.metadata), state.metadata_location, state.io, self)

    def _store(
        self,
        name: Identifier,
        base: TableState | None,
        new: TableMetadata,
        moved: TableState | None = None,
    ) -> TableState:
        """Writes a metadata file, and then swaps the pointer, which is the commit. A table without
        a `base` is new, or is a copy of `moved`."""
        before = base or moved
        io = before.io if before else VolumeFileIO(self.volume)
        directory = io.path_of(new.location.rstrip("/"))
        new = supported(new).model_copy(update={"location": io.location_of(directory)})
        number = version_of(base.metadata_location) + 1 if base else 0
        folder = settings.folder_of(new, io, "metadata")
        old = before.metadata if before else None
        path, new = self._put_metadata(f"{folder}/{number:05}", new, old)
        pointer = Pointer(metadata=path, directory=directory, origins=io.origins).encode()
        etag = base.etag if base else None
        try:
            entry = self.volume.put(pointer_of(name), pointer, if_absent=not base, if_match=etag)
        except OutcomeUnknown as error:
            raise iceberg.CommitStateUnknownException(error.message) from None
        except HoldfastError:
            with suppress(HoldfastError):
                self.volume.delete(path)
            raise
        report_commit((self.volume.name, *name))
        return TableState(new, io.location_of(path), io, entry.etag)

    def _put_metadata(
        self, prefix: str, new: TableMetadata, old: TableMetadata | None
    ) -> tuple[str, TableMetadata]:
        """Writes a metadata file with the time of the commit. Returns its path and its content."""
        is_compressed = new.properties.get(settings.METADATA_CODEC, "").lower() == "gzip"

        def put(now_ms: int) -> tuple[str, TableMetadata, int]:
            path = f"{prefix}-{uuid.uuid4()}{'.gz' * is_compressed}.metadata.json"
            content, stored = encoded(stamped(new, old, now_ms, host_ms), old)
            entry = self.volume.put(path, gzip.compress(content, 1) if is_compressed else content)
            return path, stored, entry.ctime_ns // 10**6

        host_ms = time.time_ns() // 10**6
        path, stored, cluster_ms = put(host_ms)
        if abs(cluster_ms - host_ms) > CLOCK_ERROR_MS_MAX:
            with suppress(HoldfastError):
                self.volume.delete(path)
            path, stored, _ = put(cluster_ms)
        return path, stored

    def _delete_unlogged(self, name: Identifier, base: TableState, new: TableState) -> None:
        """Deletes the metadata files that have dropped out of the metadata log, if a table property
        asks for that or the table has more than `_BUSY_SNAPSHOTS` snapshots."""
        metadata, enabled = new.metadata, TableProperties.METADATA_DELETE_AFTER_COMMIT_ENABLED
        if settings.flag(metadata, enabled, False):
            paths = _logged(base.metadata, new) - _logged(metadata, new)
            may_be_shared = not new.directory.startswith(directory_of(name[:-1]))
        elif (
            enabled not in metadata.properties
            and len(metadata.snapshots) > _BUSY_SNAPSHOTS
            and version_of(new.metadata_location) % max(1, len(metadata.metadata_log)) == 0
            and settings.is_tidied(metadata)
        ):
            # The check for another table that shares these files is slow. So delete rarely, and
            # then as many files as the whole log holds.
            paths, may_be_shared = _logged(base.metadata, new) - _logged(metadata, new), True
            with suppress(NotFound):
                paths |= _logged(read_metadata(self.volume, max(paths)), new) if paths else set()
            paths -= {new.io.path_of(new.metadata_location), *_logged(metadata, new)}
        else:
            return
        if not paths or self.volume.exists(new.directory + ownership.SHARED):
            return  # Orphan removal deletes them, after it has read the other tables.
        if not (may_be_shared and ownership.Neighbors(self, name, new).twin):
            self._delete_paths(paths)


def _logged(metadata: TableMetadata, table: TableState) -> set[str]:
    """Returns the files in the metadata log that are metadata files in the table's directory. Other
    entries are ignored, because a client can put any path into the log."""
    paths = set()
    for entry in metadata.metadata_log:
        with suppress(InvalidArgument):
            paths.add(table.io.path_of(entry.metadata_file))
    return {it for it in paths if it.startswith(table.directory) and it.endswith(METADATA_SUFFIXES)}


def without_code(metadata: TableMetadata) -> TableMetadata:
    """Removes the property that would make pyiceberg import and call a class in this process."""
    properties = dict(metadata.properties)
    properties.pop(TableProperties.WRITE_PY_LOCATION_PROVIDER_IMPL, None)
    return metadata.model_copy(update={"properties": properties})


def _no_such_table(name: Identifier) -> Exception:
    return iceberg.NoSuchTableError(f"Table does not exist: {'.'.join(name)}")


def _table_exists(name: Identifier) -> Exception:
    return iceberg.TableAlreadyExistsError(f"Table already exists: {'.'.join(name)}")
