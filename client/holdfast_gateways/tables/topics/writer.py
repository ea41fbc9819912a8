"""One pass that appends a topic's new records to its table.

The table has a property with the first offset of each partition that it lacks. The commit that adds
rows also changes that property, and applies only to the version of the table in which it was
checked. So each record appears once, whichever passes overlap or are cut short.
"""

from __future__ import annotations

import json
import time
from collections.abc import Sequence
from contextlib import suppress

from pyiceberg import exceptions as iceberg
from pyiceberg.manifest import DataFile
from pyiceberg.table import update as u
from pyiceberg.table.metadata import TableMetadata
from pyiceberg.typedef import Identifier

from holdfast import Cluster, TopicInfo
from holdfast.errors import FailedPrecondition, HoldfastError
from holdfast_gateways.tables.data_files import write_data_files
from holdfast_gateways.tables.file_change import FileChange
from holdfast_gateways.tables.namespaces import ATTEMPTS_MAX
from holdfast_gateways.tables.passes import Outcome
from holdfast_gateways.tables.snapshots import delete_files, on_main
from holdfast_gateways.tables.topics.arrays import Column
from holdfast_gateways.tables.topics.columns import (
    RECORD_SCHEMA,
    extended_schema,
    rows_of,
    value_fields,
)
from holdfast_gateways.tables.updates import updated
from holdfast_gateways.tables.warehouse import TableState, Warehouse, without_code
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.runtime.randomness import RANDOM
from holdfast_kvstore.streams.limits import EXPANDED_BYTES_MAX
from holdfast_kvstore.streams.settings import table_path
from holdfast_native import RecordColumns

_ROWS_BYTES_MAX = 128 << 20
_FETCH_BYTES = 4 << 20
_READ_S = 10.0
"""A pass then commits what it has, so that it ends well within its claim."""


def write_table(memory_bytes: int, cluster: Cluster, claim: Sequence[str]) -> Outcome:
    """Returns the offsets that the table has afterwards, and the number of new rows.

    Args:
        memory_bytes: What the process may use.
        cluster: A client with the table's key.
        claim: The name of the topic, and the id of that key.
    """
    topic = cluster.streams.describe(claim[0])
    if topic.table_progress is None or topic.table_progress.access_key != claim[1]:
        return {}
    volume, *name = table_path(topic.table)
    table = _Table(Warehouse(cluster.volume(volume)), tuple(name), topic)
    base, bytes_max = table.open(), min(_ROWS_BYTES_MAX, memory_bytes // 16)
    gathered = RecordColumns(value_fields(base.metadata.schema()), bytes_max, EXPANDED_BYTES_MAX)
    offsets = table.offsets_in(base.metadata)
    problem = _read(cluster, topic, offsets, gathered)
    columns = list(map(Column._make, gathered.finish()))
    if (rows := len(columns[0].valid)) and not table.append(base, columns, offsets):
        return {"offsets": table.offsets_in(table.open().metadata)}
    outcome = {"offsets": offsets, "rows": rows}
    return outcome | {"error": problem.code, "reason": problem.message} if problem else outcome


def _read(
    cluster: Cluster, topic: TopicInfo, offsets: list[int], gathered: RecordColumns
) -> HoldfastError | None:
    """Advances `offsets`. A partition that cannot be read does not hold up the others."""
    ends, problem = {it.partition: it.end_offset for it in topic.ranges}, None
    for each in topic.ranges:
        offsets[each.partition] = max(offsets[each.partition], each.start_offset)
    end_s = time.monotonic() + _READ_S
    while time.monotonic() < end_s and (behind := [it for it in ends if offsets[it] < ends[it]]):
        RANDOM.shuffle(behind)
        wanted = [(topic.name, it, offsets[it], _FETCH_BYTES) for it in behind]
        for partition, fetched in zip(behind, cluster.streams.fetch(wanted), strict=True):
            if isinstance(fetched, HoldfastError):
                del ends[partition]
                # The next pass starts behind records that have just been deleted.
                problem = problem if fetched.reason is Reason.OFFSET_OUT_OF_RANGE else fetched
            elif fetched.topic_id != topic.id:
                return None
            elif fetched.data:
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
        """It differs for another topic of the same name, also in another cluster."""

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
        """Returns the first offset of each partition that the table lacks."""
        try:
            stored = json.loads(metadata.properties.get(self._property, "{}"))
            offsets = (
                [*map(int, stored["offsets"])] if stored and stored["id"] == self._identity else []
            )
        except (ValueError, LookupError, TypeError):
            raise FailedPrecondition(
                f"the table's property {self._property} is damaged: restore it, or remove it to "
                "append all of the topic's records again"
            ) from None
        return offsets + [0] * (self._topic.partitions - len(offsets))

    def append(self, base: TableState, columns: Sequence[Column], offsets: list[int]) -> bool:
        """Commits rows that were read for `base`. Returns False if they no longer follow it."""
        stored = json.dumps({"id": self._identity, "offsets": offsets}, separators=(",", ":"))
        updates: list[u.TableUpdate] = [u.SetPropertiesUpdate(updates={self._property: stored})]
        metadata, schema = base.metadata, extended_schema(base.metadata, columns[-1])
        if schema != metadata.schema():
            updates.append(u.AddSchemaUpdate.model_validate({"schema": schema}))
            updates.append(u.SetCurrentSchemaUpdate.model_validate({"schema-id": -1}))
            metadata = updated(metadata, base.metadata_location, updates)
        rows = rows_of(schema, self._topic.name, columns)
        files = write_data_files(without_code(metadata), base.io, rows)
        state = base
        for attempt in range(ATTEMPTS_MAX):
            if self._commit(state, updates, files, metadata.current_schema_id):
                return True
            time.sleep(RANDOM.uniform(0, 0.02 * attempt))
            state = self.open()
            if self._basis(state.metadata) != self._basis(base.metadata):
                break
        delete_files(base.io, [it.file_path for it in files])
        return False

    def _commit(
        self, state: TableState, updates: list[u.TableUpdate], files: list[DataFile], schema_id: int
    ) -> bool:
        metadata = state.metadata
        if schema_id != metadata.current_schema_id:
            metadata = updated(metadata, state.metadata_location, updates)
        change = FileChange(metadata, state.io, files, ())
        snapshot = on_main(change.write(is_append=True, is_blind=True))
        is_applied = self._warehouse.commit_on(self._name, state, [*updates, *snapshot]) is not None
        if not is_applied:
            change.writer.discard()
        return is_applied

    def _basis(self, metadata: TableMetadata) -> tuple[object, ...]:
        """Returns all that the rows of a pass depend on."""
        layout = metadata.current_schema_id, metadata.last_column_id, metadata.default_spec_id
        return (
            metadata.table_uuid,
            metadata.location,
            layout,
            metadata.properties.get(self._property),
        )
