"""Commits the files that have been written for a topic's table."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass

from pyiceberg.manifest import DataFile
from pyiceberg.table import update as u
from pyiceberg.table.metadata import TableMetadata
from pyiceberg.table.snapshots import Operation, Summary
from pyiceberg.typedef import Identifier

from holdfast.errors import PermissionDenied, QuotaExceeded, StorageFull
from holdfast_gateways.tables.file_change import FileChange
from holdfast_gateways.tables.snapshots import on_main
from holdfast_gateways.tables.table_state import TableState
from holdfast_gateways.tables.topics import marks
from holdfast_gateways.tables.topics.files import PassFiles
from holdfast_gateways.tables.topics.layout import Layout
from holdfast_gateways.tables.updates import updated
from holdfast_gateways.tables.warehouse import Warehouse

WORK_S = 10.0
"""The longest that a pass reads or rewrites before it stops. It must end before the gateway's claim
on the topic expires."""


class UnfinishedError(Exception):
    """A rewrite needs further passes. The message says how far it has come."""


@dataclass(frozen=True, slots=True)
class Target:
    """A table, and the topic for which it is written."""

    warehouse: Warehouse
    name: Identifier
    topic: str

    def state(self) -> TableState:
        return self.warehouse.state_of(self.name)

    def commit(
        self,
        state: TableState,
        io: PassFiles,
        files: tuple[Sequence[DataFile], Collection[DataFile]],
        operation: Operation,
        layout: Layout,
        updates: Sequence[u.TableUpdate] = (),
        facts: Mapping[str, str] | None = None,
    ) -> TableState | None:
        """Commits a snapshot if `state` is still the current version, and otherwise returns None.

        Args:
            state: The version that the change was made for.
            io: Is told whether the commit may have been applied.
            files: The files to add, and those to remove.
            operation: The kind of the snapshot.
            layout: The table's layout from now on.
            updates: Further changes of the table.
            facts: Further entries of the snapshot's summary.
        """
        change = FileChange(with_layout(state, layout), io, *files)
        is_append = operation == Operation.APPEND
        snapshot = change.write(is_append, is_blind=is_append)
        assert snapshot.summary is not None
        summary = snapshot.summary.additional_properties | {marks.WRITTEN_FOR: self.topic}
        snapshot = snapshot.model_copy(
            update={"summary": Summary(operation, **summary, **facts or {})}
        )
        updates = [*layout.updates(state.metadata), *updates, *on_main(snapshot)]
        io.may_be_committed = True
        try:
            if committed := self.warehouse.commit_on(self.name, state, updates):
                return committed
        except (QuotaExceeded, StorageFull, PermissionDenied):
            io.may_be_committed = False
            raise
        io.may_be_committed = False
        change.writer.discard()
        return None


def with_layout(state: TableState, layout: Layout) -> TableMetadata:
    """Returns the metadata with which files are written for a layout."""
    metadata = state.metadata
    if layout.columns == metadata.schema():
        return metadata
    return updated(metadata, state.metadata_location, layout.updates(metadata))
