"""One pass that writes a topic's new records to its table.

A table property holds the next offset to read from each partition. The commit that adds rows also
changes that property, and applies only to the version of the table in which it was checked. So each
record appears exactly once, even if passes overlap or are cut short.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

import pyarrow as pa
from pyiceberg import exceptions as iceberg
from pyiceberg.manifest import DataFile
from pyiceberg.table import update as u
from pyiceberg.table.metadata import TableMetadata
from pyiceberg.table.snapshots import Operation

from holdfast import Cluster, TopicInfo
from holdfast.errors import FailedPrecondition
from holdfast_gateways.tables.namespaces import ATTEMPTS_MAX
from holdfast_gateways.tables.passes import Outcome
from holdfast_gateways.tables.table_state import TableState
from holdfast_gateways.tables.topics import marks
from holdfast_gateways.tables.topics.columns import RECORD_SCHEMA, check_schema
from holdfast_gateways.tables.topics.commits import Target, UnfinishedError, with_layout
from holdfast_gateways.tables.topics.decoding import Decoded, decoded
from holdfast_gateways.tables.topics.error_rows import error_rows
from holdfast_gateways.tables.topics.files import PassFiles, UnwritableError
from holdfast_gateways.tables.topics.layout import Layout
from holdfast_gateways.tables.topics.offsets import StoredOffsets
from holdfast_gateways.tables.topics.reading import Read, read_records
from holdfast_gateways.tables.topics.registry import Registry, registry_of
from holdfast_gateways.tables.topics.reparsing import Reparse
from holdfast_gateways.tables.topics.retyping import resumed, retype
from holdfast_gateways.tables.topics.rows import rows_of, without_partition_values
from holdfast_gateways.tables.topics.upserts import columns_with_markers, upserted
from holdfast_gateways.tables.warehouse import Warehouse
from holdfast_kvstore.runtime.randomness import RANDOM
from holdfast_kvstore.streams.settings import table_path

_ROWS_BYTES_MAX = 128 << 20
_ROWS_MIN, _ROWS_MAX = 16, 1 << 19
"""The bounds on the records of a pass. Python decodes some formats, and a pass has a deadline."""
_CELL_BYTES = 8


def write_table(memory_bytes: int, cluster: Cluster, claim: Sequence[Any]) -> Outcome:
    """Writes a topic's new records. Returns the table's next offsets, its number of error rows, and
    the number of records written.

    Args:
        memory_bytes: The memory that the process may use.
        cluster: A client with the table's key.
        claim: The name of the topic, the id of that key, how many passes have just failed, the time
            of a request to parse error rows again, and the access to the schema registry.
    """
    name, key_id, failures, reparse_at_ms, access = claim
    topic = cluster.streams.describe(name)
    if topic.table_progress is None or topic.table_progress.access_key != key_id:
        return {}
    registry, bytes_max = registry_of(topic.table_schema_registry, access), memory_bytes // 16
    table = _Table(cluster, topic, registry, min(_ROWS_BYTES_MAX, bytes_max))
    state = table.open()
    check_schema(state.metadata.schema())
    outcome: Outcome = {"rows": 0}
    try:
        state = resumed(table.target, state)
        if reparse_at_ms:
            state = Reparse(table.target, state, topic, registry).run(reparse_at_ms)
            outcome["reparsed_at_ms"] = reparse_at_ms
        # Read fewer rows after each failure, in case the pass ran out of memory or time.
        state = table.advance(state, max(_ROWS_MIN, _ROWS_MAX >> 2 * failures), outcome)
    except UnfinishedError as unfinished:
        return outcome | {"activity": str(unfinished), "offsets": table.offsets_in(table.open())}
    errors = error_rows(state)
    return outcome | {"error_rows": errors.rows, "error_example": errors.example}


class _Table:
    def __init__(
        self, cluster: Cluster, topic: TopicInfo, registry: Registry | None, bytes_max: int
    ) -> None:
        self._cluster, self._topic = cluster, topic
        self._registry, self._bytes_max = registry, bytes_max
        volume, *name = table_path(topic.table)
        self.target = Target(Warehouse(cluster.volume(volume)), tuple(name), topic.name)
        self._is_upserted = topic.table_mode == "upsert"

    def open(self) -> TableState:
        """Returns the current version, and first creates the table if there is none."""
        warehouse, name = self.target.warehouse, self.target.name
        with suppress(iceberg.NoSuchTableError):
            return warehouse.state_of(name)
        if not warehouse.namespace_exists(name[:-1]):
            for depth in range(1, len(name)):
                with suppress(iceberg.NamespaceAlreadyExistsError):
                    warehouse.create_namespace(name[:depth])
        with suppress(iceberg.TableAlreadyExistsError):
            warehouse.create_table(name, RECORD_SCHEMA)
        return warehouse.state_of(name)

    def offsets_in(self, state: TableState) -> list[int]:
        return StoredOffsets(state.metadata, self._topic).offsets

    def advance(self, state: TableState, rows_max: int, outcome: Outcome) -> TableState:
        """Writes the next records, and notes that in `outcome`. Returns the table's new version."""
        before = StoredOffsets(state.metadata, self._topic)
        starts, cells = before.offsets, len(state.metadata.schema().field_ids)
        rows_max = min(rows_max, self._bytes_max // (_CELL_BYTES * cells) + 1)
        read = read_records(self._cluster, self._topic, starts, self._bytes_max // 2, rows_max)
        if read.problem:
            outcome |= {"error": read.problem.code, "reason": read.problem.message}
        if not read.records:
            outcome["offsets"] = read.offsets
            return state
        has_framed_keys = before.notes.get(marks.HAS_FRAMED_KEYS)
        changes = decoded(read.records, self._registry, self._is_upserted, has_framed_keys)
        for _ in range(ATTEMPTS_MAX):
            stored = Layout.of(state.metadata)
            layout, rows = rows_of(stored, changes, self._bytes_max)
            if stored.replaced_in(layout):
                retype(self.target, stored, layout)
            elif done := self._store_some(state, layout, rows, changes, read):
                state, outcome["rows"] = done
                break
            if self.offsets_in(state := self.open()) != starts:
                break  # Another pass has written these records.
            check_schema(state.metadata.schema())
        outcome["offsets"] = self.offsets_in(state)
        return state

    def _store_some(
        self, state: TableState, layout: Layout, rows: pa.Table, changes: Decoded, read: Read
    ) -> tuple[TableState, int] | None:
        """Stores rows, or else their first half, and so on. Returns the new version and the number
        of rows, or None after a conflict."""
        is_last_try = False
        while True:
            try:
                done = self._store(state, layout, rows, changes, read.offsets_after(len(rows)))
                return (done, len(rows)) if done else None
            except UnwritableError as error:
                if is_last_try:
                    raise FailedPrecondition(f"the table cannot be written: {error}") from None
                if is_last_try := len(rows) == 1:
                    value = read.records[marks.VALUE][0]
                    layout, rows = without_partition_values(state, layout, rows, value, str(error))
                else:
                    rows = rows[: len(rows) // 2]

    def _store(
        self, base: TableState, layout: Layout, rows: pa.Table, changes: Decoded, offsets: list[int]
    ) -> TableState | None:
        """Commits rows that were read for `base`. Returns None after a conflicting commit."""
        stored = StoredOffsets(base.metadata, self._topic)
        if changes.has_framed_keys is not None:
            stored.notes[marks.HAS_FRAMED_KEYS] = changes.has_framed_keys
            if marks.HAS_MARKERS not in stored.notes and columns_with_markers(rows):
                stored.notes[marks.HAS_MARKERS] = True
        progress = stored.moved_to(offsets)
        state, updates = base, [u.SetPropertiesUpdate(updates=progress)]
        with PassFiles(base.io) as io:
            added: list[DataFile] = []
            removed: set[DataFile] = set()
            for attempt in range(ATTEMPTS_MAX):
                metadata = with_layout(state, layout)
                errors = error_rows(state).plus(rows[marks.ERROR])
                if changes.actions is not None:
                    io.discard()
                    added, removed = upserted(metadata, io, rows, changes.actions[: len(rows)])
                    # A replaced row may have been an error row, so only a count of 0 is certain.
                    facts = progress | ({} if errors.rows else errors.facts())
                else:
                    added, facts = added or io.write(metadata, rows), errors.facts()
                operation = Operation.OVERWRITE if self._is_upserted else Operation.APPEND
                files = added, removed
                if done := self.target.commit(state, io, files, operation, layout, updates, facts):
                    return done
                time.sleep(RANDOM.uniform(0, 0.02 * attempt))
                if self._basis((state := self.open()).metadata) != self._basis(base.metadata):
                    break
        return None

    def _basis(self, metadata: TableMetadata) -> tuple[object, ...]:
        """Returns the metadata that a pass depends on. It must not change before the commit."""
        offsets = metadata.properties.get(marks.offsets_property(self._topic.name))
        layout = Layout.of(metadata), metadata.default_spec_id
        return metadata.table_uuid, metadata.location, layout, offsets
