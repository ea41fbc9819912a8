"""Bounds a table's history by count and by size, in the commit that would exceed a bound.

It deletes no file. Maintenance expires snapshots by age, and removes the files of all expired ones.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from itertools import islice

from pyiceberg.table.metadata import TableMetadata
from pyiceberg.table.refs import SnapshotRefType
from pyiceberg.table.snapshots import Operation, Snapshot

from holdfast_gateways.tables import properties
from holdfast_gateways.tables.corrections import without_snapshots

_REMOVING_ROWS = (Operation.DELETE, Operation.OVERWRITE)


def within_count(metadata: TableMetadata) -> TableMetadata:
    """Expires the snapshots beyond the number that the table keeps, if it has such a limit."""
    if properties.SNAPSHOTS_MAX not in metadata.properties or not properties.is_tidied(metadata):
        return metadata
    count = int(max(1, properties.number(metadata, properties.SNAPSHOTS_MAX, 1)))
    if len(metadata.snapshots) <= count:
        return metadata
    kept = int(properties.number(metadata, properties.SNAPSHOTS_KEPT, 1))
    depths = {name: it.min_snapshots_to_keep or kept for name, it in metadata.refs.items()}
    return without_snapshots(metadata, {it.snapshot_id for it in _beyond(metadata, count, depths)})


def within_size(metadata: TableMetadata, size: int, size_max: int) -> TableMetadata:
    """Expires the oldest snapshots, whatever their retention, until the metadata fits `size_max`.

    To leave room, it shrinks the metadata to three quarters of `size_max`. It expires any of the
    last 1,000 snapshots only if that is needed to fit `size_max` itself.
    """
    expired: set[int] = set()
    for count, goal in ((1000, size_max * 3 // 4), (100, size_max), (10, size_max), (1, size_max)):
        for snapshot in _beyond(metadata, count, {}):
            if size > goal and snapshot.snapshot_id not in expired:
                expired.add(snapshot.snapshot_id)
                size -= len(snapshot.model_dump_json())
    return without_snapshots(metadata, expired)


def _beyond(metadata: TableMetadata, count: int, depths: Mapping[str, int]) -> list[Snapshot]:
    """Returns the snapshots that a limit of `count` does not keep, the oldest first.

    The limit keeps the table's last `count` snapshots, and each branch's last `count`, or more if
    `depths` says so. It also keeps the last `count` snapshots that removed rows, and their parents,
    which are needed to undo them.
    """
    snapshots = sorted(metadata.snapshots, key=lambda it: it.sequence_number or 0)
    by_id = {it.snapshot_id: it for it in snapshots}
    changes = [it for it in snapshots if operation_of(it) in _REMOVING_ROWS][-count:]
    kept = {metadata.current_snapshot_id, *(it.parent_snapshot_id for it in changes)}
    kept.update(it.snapshot_id for it in (*snapshots[-count:], *changes))
    for name, ref in metadata.refs.items():
        is_branch = ref.snapshot_ref_type == SnapshotRefType.BRANCH
        depth = min(max(count, depths.get(name, 1)), len(snapshots)) if is_branch else 1
        kept.update(it.snapshot_id for it in islice(_ancestry(by_id, ref.snapshot_id), depth))
    return [it for it in snapshots if it.snapshot_id not in kept]


def main_branch(metadata: TableMetadata) -> Iterator[Snapshot]:
    """Yields the current snapshot and its ancestors. pyiceberg's walk takes quadratic time."""
    return ancestry(metadata.snapshots, metadata.current_snapshot_id)


def ancestry(snapshots: Iterable[Snapshot], at: int | None) -> Iterator[Snapshot]:
    """Yields a snapshot and its ancestors, until one has expired."""
    return _ancestry({it.snapshot_id: it for it in snapshots}, at)


def _ancestry(by_id: Mapping[int, Snapshot], at: int | None) -> Iterator[Snapshot]:
    for _ in by_id:  # The loop is bounded, because a writer could store a cycle.
        if at is None or at not in by_id:
            return
        yield by_id[at]
        at = by_id[at].parent_snapshot_id


def operation_of(snapshot: Snapshot) -> Operation | None:
    """Returns the kind of a snapshot. Format version 1 may leave it out."""
    return snapshot.summary.operation if snapshot.summary is not None else None
