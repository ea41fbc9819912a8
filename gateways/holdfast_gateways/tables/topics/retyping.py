"""Replaces fields of a table by those of other types, and rewrites the files that have them.

One commit swaps the schema and the files, so each reader sees all values in one type. Until then,
the new files of each old one are listed in a small manifest, so that a later call can continue.
"""

from __future__ import annotations

import math
import time
import uuid
from collections.abc import Collection, Iterable, Iterator
from typing import NamedTuple

import pyarrow as pa
import pyarrow.parquet as pq
from pydantic import TypeAdapter
from pyiceberg import manifest as m
from pyiceberg import types as t
from pyiceberg.table import FileScanTask
from pyiceberg.table import update as u
from pyiceberg.table.snapshots import Operation
from pyiceberg.typedef import Identifier

from holdfast.errors import ConditionFailed, InvalidArgument
from holdfast_gateways.tables import properties
from holdfast_gateways.tables.data_files import write_data_files
from holdfast_gateways.tables.namespaces import ATTEMPTS_MAX
from holdfast_gateways.tables.own_files import entries_of
from holdfast_gateways.tables.snapshots import delete_files
from holdfast_gateways.tables.table_state import TableState
from holdfast_gateways.tables.topics import marks
from holdfast_gateways.tables.topics.columns import check_schema
from holdfast_gateways.tables.topics.commits import WORK_S, Target, UnfinishedError, with_layout
from holdfast_gateways.tables.topics.conversion import Conversion, StoredMisfitError
from holdfast_gateways.tables.topics.files import (
    BUFFER_BYTES,
    PassFiles,
    in_folder,
    live_files,
    live_rows,
)
from holdfast_gateways.tables.topics.layout import Layout
from holdfast_gateways.tables.warehouse import Warehouse
from holdfast_kvstore.runtime.grouping import grouped

_PENDING = "holdfast.retyping"
"""The property with the old and the new layout of a rewrite that takes several passes."""


class _Layouts(NamedTuple):
    old: Layout
    new: Layout


_LAYOUTS = TypeAdapter(_Layouts)


def change_type(
    warehouse: Warehouse, name: Identifier, field_id: int, kind: t.IcebergType, is_json: bool
) -> None:
    """Declares the type of a field. Raises InvalidArgument if a stored value does not fit it."""
    metadata = warehouse.state_of(name).metadata
    old, target = Layout.of(metadata), Target(warehouse, name, marks.topics_of(metadata)[0])
    new = old.with_type(field_id, kind, is_json)
    check_schema(new.columns)
    try:
        is_changed = _Rewrite(target, _Layouts(old, new), math.inf).run()
    except StoredMisfitError as misfit:
        raise InvalidArgument(str(misfit)) from None
    if not is_changed:
        raise ConditionFailed("another writer has changed the table's columns: try again")


def retype(target: Target, old: Layout, new: Layout) -> None:
    """Gives a table a wider layout, unless its own is no longer `old`. Raises UnfinishedError."""
    try:
        _Rewrite(target, _Layouts(old, new), WORK_S).run()
    except StoredMisfitError as misfit:
        retype(target, old, new.with_type(misfit.field_id, t.StringType(), is_json=True))
    except UnfinishedError:
        pending = {_PENDING: _LAYOUTS.dump_json(_Layouts(old, new)).decode()}
        target.warehouse.commit(target.name, (), [u.SetPropertiesUpdate(updates=pending)])
        raise


def resumed(target: Target, state: TableState) -> TableState:
    """Completes a rewrite that an earlier pass has begun. Raises UnfinishedError."""
    if not (pending := state.metadata.properties.get(_PENDING)):
        return state
    retype(target, *_LAYOUTS.validate_json(pending))
    return target.warehouse.commit(target.name, (), [u.RemovePropertiesUpdate(removals=[_PENDING])])


class _Rewrite:
    def __init__(self, target: Target, layouts: _Layouts, work_s: float) -> None:
        self._target, (self._old, self._new), self._left_s = target, layouts, work_s
        self._replaced = self._old.replaced_in(self._new)
        described = f"{self._old.columns.as_struct()} {self._new.columns.as_struct()}"
        self._id = uuid.uuid5(uuid.NAMESPACE_OID, f"{described} {sorted(self._new.json_text)}")
        self._name = f"retyped-{self._id}"

    def run(self) -> bool:
        """Returns False if the table's layout has changed. Raises UnfinishedError."""
        for _ in range(ATTEMPTS_MAX):
            if Layout.of((state := self._target.state()).metadata) != self._old:
                return False
            tasks = [it for it in live_files(state) if self._has_replaced_field(state, it.file)]
            lists = [self._list_of(state, it) for it in tasks]
            stored = self._recent_files(state)
            added = [*self._new_files(state, tasks, lists, stored)]
            files = added, {it.file for it in tasks}
            with PassFiles(state.io) as io:
                if self._target.commit(state, io, files, Operation.REPLACE, self._new):
                    delete_files(io, lists)
                    return True
        raise ConditionFailed("too many other writers are committing to the table")

    def _new_files(
        self,
        state: TableState,
        tasks: list[FileScanTask],
        lists: list[str],
        stored: Collection[str],
    ) -> Iterator[m.DataFile]:
        for done, (task, location) in enumerate(zip(tasks, lists, strict=True)):
            if location in stored:
                listed = m.ManifestFile.from_args(
                    manifest_path=location,
                    partition_spec_id=state.metadata.default_spec_id,
                    sequence_number=0,
                )
                files = [it.data_file for it in entries_of(listed, state.io)]
                if all(it.file_path in stored for it in files):
                    yield from files
                    continue
            if self._left_s < 0:
                old = self._old.columns
                name = old.find_column_name(min(self._replaced))
                raise UnfinishedError(
                    f"it gives the column {name!r} a wider type: {done} of {len(tasks)} files"
                )
            started_s = time.monotonic()
            yield from self._rewritten(state, task, location)
            self._left_s -= time.monotonic() - started_s

    def _rewritten(self, state: TableState, task: FileScanTask, location: str) -> list[m.DataFile]:
        old, new = self._old.columns, self._new.columns
        metadata = in_folder(with_layout(state, self._new), state.io, self._name)
        declared = old.field_ids - self._old.inferred
        conversion = Conversion(old, new, self._new.json_text, declared_ids=declared)
        batches = map(conversion.of, live_rows(state, task, old))
        with PassFiles(state.io) as io:
            files = [
                file
                for held in grouped(batches, BUFFER_BYTES, lambda it: it.nbytes)
                for file in write_data_files(metadata, io, pa.Table.from_batches(held))
            ]
            io.may_be_committed = True
        layout = metadata.format_version, metadata.spec(), new
        with m.write_manifest(*layout, state.io.new_output(location), 0, "deflate") as writer:
            for file in files:
                writer.add(m.ManifestEntry.from_args(data_file=file))
        return files

    def _has_replaced_field(self, state: TableState, file: m.DataFile) -> bool:
        if not self._replaced or not self._replaced.isdisjoint(file.column_sizes or ()):
            return bool(self._replaced)
        # A writer may leave any column out of the statistics.
        with state.io.new_input(file.file_path).open() as stream:
            ids = {*_field_ids(pq.read_schema(stream))}
        return not ids or not self._replaced.isdisjoint(ids)

    def _folder(self, state: TableState) -> str:
        data = properties.folder_of(state.metadata, state.io, "data")
        return state.io.location_of(f"{data}/{self._name}")

    def _list_of(self, state: TableState, task: FileScanTask) -> str:
        sources = sorted(it.file_path for it in (task.file, *task.delete_files))
        name = uuid.uuid5(self._id, f"{sources} {state.metadata.default_spec_id}")
        return f"{self._folder(state)}/{name}.avro"

    def _recent_files(self, state: TableState) -> set[str]:
        """Returns the files of earlier calls that are too young to be removed as orphans."""
        age_ms = properties.number(state.metadata, properties.ORPHAN_AGE_MS, properties.DAY_MS)
        since_ns = time.time_ns() - age_ms * 1e6 / 2
        found = state.io.volume.list(state.io.path_of(self._folder(state)) + "/", recursive=True)
        return {state.io.location_of(it.path) for it in found if it.ctime_ns > since_ns}


def _field_ids(fields: Iterable[pa.Field]) -> Iterator[int]:
    """Yields the ids of the fields in a Parquet file, at any depth."""
    for field in fields:
        if number := (field.metadata or {}).get(b"PARQUET:field_id"):
            yield int(number)
        yield from _field_ids(map(field.type.field, range(field.type.num_fields)))
