"""Gives a commit the catalog's time, so that time travel does not depend on a writer's clock."""

from __future__ import annotations

from typing import Any

from pyiceberg.table.metadata import TableMetadata

CLOCK_ERROR_MS_MAX = 1000
"""How far a gateway's clock may be from the cluster's before a commit takes the cluster's time."""


def stamped(
    new: TableMetadata, base: TableMetadata | None, now_ms: int, host_ms: int
) -> TableMetadata:
    """Returns `new` with the time of the commit on all the history that it adds to `base`.

    Times never decrease. One that lies in the future, as in a registered table, would therefore
    hold up all later ones. So it is lowered, if both the cluster's clock and the host's agree.
    """
    latest_ms = max(now_ms, host_ms)
    old_ids = {it.snapshot_id for it in base.snapshots} if base else set()
    old_log = {(it.snapshot_id, it.timestamp_ms) for it in base.snapshot_log} if base else set()
    last_ms = max((time_ms for _, time_ms in old_log), default=0)
    if last_ms <= latest_ms + CLOCK_ERROR_MS_MAX:
        latest_ms = max(latest_ms, last_ms)
    now_ms = max(now_ms, min(last_ms, latest_ms))

    def timed(item: Any, is_old: bool) -> Any:
        time_ms = min(item.timestamp_ms, latest_ms) if is_old else now_ms
        is_right = time_ms == item.timestamp_ms
        return item if is_right else item.model_copy(update={"timestamp_ms": time_ms})

    log = [timed(it, (it.snapshot_id, it.timestamp_ms) in old_log) for it in new.snapshot_log]
    files = [timed(it, True) for it in new.metadata_log]
    changes = {
        "snapshots": [timed(it, it.snapshot_id in old_ids) for it in new.snapshots],
        "snapshot_log": log,
        "metadata_log": files,
        "last_updated_ms": max([now_ms, *(it.timestamp_ms for it in files)]),
    }
    return new.model_copy(update=changes)
