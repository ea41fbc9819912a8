"""The history of an Iceberg table: its list of snapshots, and the one that a version names."""

from __future__ import annotations

from contextlib import suppress
from datetime import datetime

import pyarrow as pa
from pyiceberg.table import Table
from pyiceberg.table.snapshots import Snapshot
from pyiceberg.utils.datetime import datetime_to_millis

from holdfast.errors import NotFound
from holdfast_gateways.sql.sources import system
from holdfast_gateways.sql.sources.scope import Scope
from holdfast_gateways.sql.sources.source import (
    Source,
)

SUFFIX = "$snapshots"
_SCHEMA = pa.schema(
    {
        "committed_at": pa.timestamp("ms", "UTC"),
        "snapshot_id": pa.int64(),
        "parent_id": pa.int64(),
        "operation": pa.string(),
        "manifest_list": pa.string(),
        "summary": pa.map_(pa.string(), pa.string()),
        "is_current": pa.bool_(),
    }
)


def snapshots_source(scope: Scope, table: Table) -> Source:
    """Returns a row for each snapshot that has not expired."""

    def row(it: Snapshot) -> dict[str, object]:
        return {
            "committed_at": it.timestamp_ms,
            "snapshot_id": it.snapshot_id,
            "parent_id": it.parent_snapshot_id,
            "operation": it.summary.operation.value if it.summary is not None else None,
            "manifest_list": it.manifest_list,
            "summary": it.summary.additional_properties if it.summary is not None else None,
            "is_current": it.snapshot_id == table.metadata.current_snapshot_id,
        }

    return system.row_source(scope, _SCHEMA, lambda _: map(row, table.snapshots()))


def snapshot_of(table: Table, version: str) -> int:
    """Returns the id of the snapshot with that tag, branch or id, or at that ISO 8601 time."""
    snapshot = table.snapshot_by_name(version)
    if snapshot is None and version.isdecimal():
        snapshot = table.snapshot_by_id(int(version))
    elif snapshot is None and (time := _time_of(version)):
        snapshot = table.snapshot_as_of_timestamp(datetime_to_millis(time))
        if snapshot is None:
            raise NotFound(
                f"table {table.name()[-1]} has no snapshot of {version}: it had no rows yet, or "
                f'the snapshot has expired. "{table.name()[-1]}{SUFFIX}" lists the others.'
            )
    if snapshot is None:
        raise NotFound(f"table {table.name()[-1]} has no snapshot, tag or branch {version!r}")
    return snapshot.snapshot_id


def _time_of(text: str) -> datetime | None:
    with suppress(ValueError):
        return datetime.fromisoformat(text)
    return None
