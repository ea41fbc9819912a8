"""Keeps the records that a topic's table has got since the snapshot that RESTORE TABLE names.

An appended table takes their rows from its later snapshots. An upserted table gets its earlier
offsets back, so that a gateway applies the records again.
"""

from __future__ import annotations

import json
import time
from collections.abc import Iterator
from typing import NamedTuple

import numpy as np
import pyarrow as pa
from numpy.typing import NDArray
from pyiceberg.table import FileScanTask, Table
from pyiceberg.table.metadata import TableMetadata
from pyiceberg.table.snapshots import Operation, Snapshot

from holdfast.errors import FailedPrecondition, NotFound, PermissionDenied
from holdfast_gateways.sql.sources.catalog import Name
from holdfast_gateways.sql.sources.iceberg import FILE, ROW, TableReader
from holdfast_gateways.sql.sources.scope import Scope
from holdfast_gateways.sql.sources.source import Scan
from holdfast_gateways.sql.worker.results import batches_of
from holdfast_gateways.tables.history import ancestry, operation_of
from holdfast_gateways.tables.topics import marks
from holdfast_kvstore.streams.settings import table_path

IDENTITY = (marks.TOPIC, marks.PARTITION, marks.OFFSET, marks.TIMESTAMP)
_FOUND = pa.schema({"version": pa.int64(), "file": pa.int64(), "rows": pa.list_(pa.int64())})


class Part(NamedTuple):
    """Rows of one file that the restored table has."""

    reader: TableReader
    task: FileScanTask
    rows: NDArray[np.int64] | None = None
    """Their positions among the file's live rows, or None for all."""


def reader_of(scope: Scope, table: Table, snapshot_id: int | None) -> TableReader:
    """Returns a reader of a snapshot in its own columns, or of the table in its current ones."""
    scan = table.scan(snapshot_id=snapshot_id)
    return TableReader(scope, scan, scan.projection(), None)


def later_rows(scope: Scope, table: Table, old: Snapshot) -> Iterator[Part]:
    """Yields the earliest retained row of each record that has come since a snapshot."""
    versions = [(reader_of(scope, table, at), is_source) for at, is_source in _versions(table, old)]
    files = [
        {(it.file, frozenset(it.delete_files)): it for it in reader.tasks(())}
        for reader, _ in versions
    ]
    # A file that all versions have cannot share a record with another file.
    seen, tasks, selects = set(files[0]).intersection(*files), [], []
    for number, ((reader, _), found) in enumerate(zip(versions, files, strict=True)):
        tasks.append([task for key, task in found.items() if key not in seen])
        seen.update(found)
        if tasks[-1] and set(IDENTITY) <= set(names := reader.arrow.names):
            identity = ", ".join(f"#{names.index(it) + 1}" for it in IDENTITY)
            rows = reader.rows(tasks[-1], Scan((), (*IDENTITY, FILE, ROW)), has_positions=True)
            selects.append(
                f"SELECT {identity}, {number}, #{len(names) + 1}, #{len(names) + 2} FROM ({rows})"
            )
    sources = [number for number, (_, is_source) in enumerate(versions) if is_source]
    first = f"""SELECT unnest(min({{'version': v, 'file': f, 'position': r}}))
        FROM ({" UNION ALL ".join(selects)}) AS rows (t, p, o, ms, v, f, r)
        WHERE o IS NOT NULL GROUP BY t, p, o, ms"""
    query = f"""SELECT version, file, list(position) FROM ({first})
        WHERE version IN {sources} GROUP BY ALL"""
    for batch in batches_of(scope.session.relation(query), _FOUND) if selects else ():
        for version, file, positions in zip(*batch.columns, strict=True):
            task, found = tasks[version.as_py()][file.as_py()], positions.values.to_numpy()
            is_whole = len(found) == task.file.record_count
            yield Part(versions[version.as_py()][0], task, None if is_whole else found)


def _versions(table: Table, old: Snapshot) -> Iterator[tuple[int | None, bool]]:
    """Yields the snapshots to search in order, and whether a record that is first in one is new.

    A user's change brings no record. Its new rows may be old ones that a restore has brought back.
    """
    ids = [it.snapshot_id for it in table.snapshots()]
    start = ids.index(old.snapshot_id)
    yield old.snapshot_id, False
    for snapshot in table.snapshots()[start + 1 :]:
        if operation_of(snapshot) in (Operation.DELETE, Operation.OVERWRITE) and not marks.is_pass(
            snapshot
        ):
            has_parent = snapshot.parent_snapshot_id in ids[start:]
            if has_parent:
                yield snapshot.parent_snapshot_id, True
            yield snapshot.snapshot_id, not has_parent
    yield None, True


def earlier_offsets(metadata: TableMetadata, old: Snapshot) -> dict[str, str] | None:
    """Returns the offsets' properties as of a snapshot, or None unless the table is upserted."""
    keys = [*map(marks.offsets_property, marks.topics_of(metadata))]
    if not any(json.loads(metadata.properties[it]).get("mode") == "upsert" for it in keys):
        return None
    for snapshot in ancestry(metadata.snapshots, old.snapshot_id):
        summary = snapshot.summary.additional_properties if snapshot.summary else {}
        if summary.keys() >= set(keys):
            return {it: summary[it] for it in keys}
    raise _refusal("the table no longer knows which records that version had")


def check_replay(
    scope: Scope, name: Name, table: Table, old: Snapshot, offsets: dict[str, str]
) -> None:
    """Raises unless the caller can make the topics apply all records after these offsets again."""
    following = (it for it in table.snapshots() if it.parent_snapshot_id == old.snapshot_id)
    age_ms = time.time() * 1000 - next(following, old).timestamp_ms
    for each in marks.topics_of(table.metadata):
        stored = json.loads(offsets[marks.offsets_property(each)])
        try:
            topic = scope.cluster.streams.configure(each)
            ranges = scope.cluster.streams.describe(each).ranges
        except NotFound:
            raise _refusal(f"topic {each} was deleted") from None
        except PermissionDenied:
            raise PermissionDenied(
                f"RESTORE needs `manage` on topic {each}, to apply its later records again"
            ) from None
        starts = dict(enumerate(stored["offsets"]))
        if stored["id"] != f"{topic.id}-{topic.created_at_ms}":
            raise _refusal(f"that version has the records of another topic named {each}")
        if not topic.table or (*table_path(topic.table),) != (name.volume, *name.identifier):
            raise _refusal(f"topic {each} no longer writes to this table")
        if any(it.start_offset > starts.get(it.partition, 0) for it in ranges):
            raise _refusal(f"topic {each} no longer has them all")
        if "compact" in topic.cleanup_policy and age_ms > topic.delete_retention_ms:
            raise _refusal(f"compaction may have removed tombstones from topic {each}")
        now = json.loads(table.properties[marks.offsets_property(each)])
        if "compact" in topic.cleanup_policy and now.get(marks.HAS_MARKERS):
            raise _refusal(f"compaction may have removed values that records of {each} leave out")


def _refusal(reason: str) -> FailedPrecondition:
    return FailedPrecondition(
        f"RESTORE cannot apply the later records again, because {reason}. Nothing was changed: "
        "take the rows that you need from VERSION AS OF, with MERGE or INSERT"
    )
