"""One pass that appends a topic's new records to its table.

A table property holds the next offset to append from each partition. The commit that adds rows also
changes that property, and applies only to the version of the table in which it was checked. So each
record appears exactly once, even if passes overlap or are cut short.
"""

from __future__ import annotations

import json
import time
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from typing import Any

from pyiceberg import exceptions as iceberg
from pyiceberg.manifest import DataFile
from pyiceberg.table import update as u
from pyiceberg.table.metadata import TableMetadata
from pyiceberg.typedef import Identifier

from holdfast import Cluster, TopicInfo
from holdfast.errors import (
    FailedPrecondition,
    HoldfastError,
    PermissionDenied,
    QuotaExceeded,
    StorageFull,
)
from holdfast_gateways.tables.file_change import FileChange
from holdfast_gateways.tables.namespaces import ATTEMPTS_MAX
from holdfast_gateways.tables.passes import Outcome
from holdfast_gateways.tables.snapshots import on_main
from holdfast_gateways.tables.table_state import TableState
from holdfast_gateways.tables.topics.arrays import Column
from holdfast_gateways.tables.topics.columns import (
    RECORD_SCHEMA,
    extended_schema,
    rows_of,
    value_fields,
)
from holdfast_gateways.tables.topics.files import PassFiles, UnwritableError
from holdfast_gateways.tables.updates import updated
from holdfast_gateways.tables.warehouse import Warehouse
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.runtime.randomness import RANDOM
from holdfast_kvstore.streams.limits import EXPANDED_BYTES_MAX
from holdfast_kvstore.streams.settings import table_path
from holdfast_native import RecordColumns

_ROWS_BYTES_MAX = 128 << 20
_ROWS_MIN, _ROWS_MAX = 16, 1 << 22
_FETCH_BYTES = 4 << 20
_READ_S = 10.0
"""The longest that a pass reads before it commits. The pass must end before the gateway's claim on
the topic expires."""


def write_table(memory_bytes: int, cluster: Cluster, claim: Sequence[Any]) -> Outcome:
    """Appends a topic's new records. Returns the table's next offsets and the number of new rows.

    If the rows cannot be written, it retries with the first half. A single record that still cannot
    be written is stored as raw bytes.

    Args:
        memory_bytes: The memory that the process may use.
        cluster: A client with the table's key.
        claim: The name of the topic, the id of that key, and how many passes have just failed.
    """
    topic = cluster.streams.describe(claim[0])
    if topic.table_progress is None or topic.table_progress.access_key != claim[1]:
        return {}
    volume, *name = table_path(topic.table)
    table = _Table(Warehouse(cluster.volume(volume)), tuple(name), topic)
    base, bytes_max = table.open(), min(_ROWS_BYTES_MAX, memory_bytes // 16)
    # Read fewer rows after each failure, in case the pass ran out of memory or time.
    rows_max, reason = max(_ROWS_MIN, _ROWS_MAX >> 2 * claim[2]), None
    fields, order = value_fields(base.metadata.schema()), list(range(topic.partitions))
    RANDOM.shuffle(order)
    while True:
        gathered = RecordColumns(fields, bytes_max, EXPANDED_BYTES_MAX, rows_max, reason)
        offsets = table.offsets_in(base.metadata)
        problem = _read(cluster, topic, order, offsets, gathered)
        columns = list(map(Column._make, gathered.finish()))
        try:
            if (rows := len(columns[0].valid)) and not table.append(base, columns, offsets):
                return {"offsets": table.offsets_in(table.open().metadata)}
            break
        except UnwritableError as error:
            if reason is not None:
                raise FailedPrecondition(f"the table cannot be written: {error}") from None
            rows_max = max(1, error.rows // 2)
            reason = f"the value cannot be written: {error}"[:1000] if error.rows == 1 else None
    outcome = {"offsets": offsets, "rows": rows}
    return outcome | {"error": problem.code, "reason": problem.message} if problem else outcome


def _read(
    cluster: Cluster,
    topic: TopicInfo,
    order: list[int],
    offsets: list[int],
    gathered: RecordColumns,
) -> HoldfastError | None:
    """Gathers records and advances `offsets`. Returns the error of a partition that it skipped."""
    ends, problem = {it: topic.ranges[it].end_offset for it in order}, None
    for each in topic.ranges:
        offsets[each.partition] = max(offsets[each.partition], each.start_offset)
    end_s = time.monotonic() + _READ_S
    while time.monotonic() < end_s and (behind := [it for it in ends if offsets[it] < ends[it]]):
        wanted = [(topic.name, it, offsets[it], _FETCH_BYTES) for it in behind]
        for partition, fetched in zip(behind, cluster.streams.fetch(wanted), strict=True):
            if isinstance(fetched, HoldfastError):
                del ends[partition]
                # Deleted records are no error: the next pass starts after them.
                problem = problem if fetched.reason is Reason.OFFSET_OUT_OF_RANGE else fetched
            elif fetched.topic_id != topic.id:
                return None
            elif fetched.data:
                ends[partition] = ends.pop(partition)  # Moves the partition to the end.
                start, end = offsets[partition], fetched.next_offset
                first_left = gathered.add(fetched.data, partition, start, end)
                offsets[partition] = end if first_left is None else first_left
                if first_left is not None:
                    return problem
    return problem


class _Table:
    def __init__(self, warehouse: Warehouse, name: Identifier, topic: TopicInfo) -> None:
        self._warehouse, self._name, self._topic = warehouse, name, topic
        self._property = f"holdfast.topic.{topic.name}.offsets"
        self._identity = f"{topic.id}-{topic.created_at_ms}"
        """Distinguishes this topic from others of the same name, also in other clusters."""

    def open(self) -> TableState:
        """Returns the current version, and first creates the table if there is none."""
        warehouse, name = self._warehouse, self._name
        with suppress(iceberg.NoSuchTableError):
            return warehouse.state_of(name)
        if not warehouse.namespace_exists(name[:-1]):
            for depth in range(1, len(name)):
                with suppress(iceberg.NamespaceAlreadyExistsError):
                    warehouse.create_namespace(name[:depth])
        with suppress(iceberg.TableAlreadyExistsError):
            warehouse.create_table(name, RECORD_SCHEMA)
        return warehouse.state_of(name)

    def offsets_in(self, metadata: TableMetadata) -> list[int]:
        try:
            stored = json.loads(metadata.properties.get(self._property, "{}"))
            is_own = stored and stored["id"] == self._identity
            offsets = [*map(int, stored["offsets"])] if is_own else []
        except (ValueError, LookupError, TypeError):
            raise FailedPrecondition(
                f"the table's property {self._property} is damaged: restore it, or remove it to "
                "append all of the topic's records again"
            ) from None
        return offsets + [0] * (self._topic.partitions - len(offsets))

    def append(self, base: TableState, columns: Sequence[Column], offsets: list[int]) -> bool:
        """Commits rows that were read for `base`. Returns False after a conflicting commit."""
        stored = json.dumps({"id": self._identity, "offsets": offsets}, separators=(",", ":"))
        updates: list[u.TableUpdate] = [u.SetPropertiesUpdate(updates={self._property: stored})]
        metadata, schema = base.metadata, extended_schema(base.metadata, columns[-1])
        if schema != metadata.schema():
            updates.append(u.AddSchemaUpdate.model_validate({"schema": schema}))
            updates.append(u.SetCurrentSchemaUpdate.model_validate({"schema-id": -1}))
            metadata = updated(metadata, base.metadata_location, updates)
        rows, io = rows_of(schema, self._topic.name, columns), PassFiles(base.io)
        with ExitStack() as failed:
            failed.callback(io.discard)
            files, state = io.write(metadata, rows), base
            for attempt in range(ATTEMPTS_MAX):
                if self._commit(state, updates, files, failed):
                    return True
                time.sleep(RANDOM.uniform(0, 0.02 * attempt))
                state = self.open()
                if self._basis(state.metadata) != self._basis(base.metadata):
                    break
        return False

    def _commit(
        self,
        state: TableState,
        updates: list[u.TableUpdate],
        files: list[DataFile],
        failed: ExitStack,
    ) -> bool:
        """Tries one commit. `failed` holds the callbacks that delete the pass's files. They stay in
        it only if the commit has certainly not been applied."""
        metadata = state.metadata
        if len(updates) > 1:  # The updates add columns to the table.
            metadata = updated(metadata, state.metadata_location, updates)
        change = FileChange(metadata, state.io, files, ())
        failed.callback(change.writer.discard)
        snapshot = on_main(change.write(is_append=True, is_blind=True))
        undo = failed.pop_all()
        try:
            if self._warehouse.commit_on(self._name, state, [*updates, *snapshot]) is not None:
                return True
        except (QuotaExceeded, StorageFull, PermissionDenied):
            failed.push(undo)
            raise
        change.writer.discard()
        failed.push(undo)
        return False

    def _basis(self, metadata: TableMetadata) -> tuple[object, ...]:
        """Returns the metadata that a pass depends on. It must not change before the commit."""
        layout = metadata.current_schema_id, metadata.last_column_id, metadata.default_spec_id
        offsets = metadata.properties.get(self._property)
        return metadata.table_uuid, metadata.location, layout, offsets
