"""Expires snapshots, tags and branches by Iceberg's retention rules. It deletes no file."""

from __future__ import annotations

import math
import time
from collections.abc import Iterator
from contextlib import suppress
from itertools import pairwise

from pyiceberg.table import update as u
from pyiceberg.table.metadata import TableMetadata
from pyiceberg.table.refs import MAIN_BRANCH, SnapshotRefType
from pyiceberg.typedef import Identifier

from holdfast import Entry
from holdfast.errors import ConditionFailed, InvalidArgument, PermissionDenied, QuotaExceeded
from holdfast_gateways.tables import properties
from holdfast_gateways.tables.entries import was_found
from holdfast_gateways.tables.namespaces import ATTEMPTS_MAX
from holdfast_gateways.tables.table_state import TableState
from holdfast_gateways.tables.warehouse import Warehouse


def now_ms(state: TableState) -> float:
    """Returns the earlier of this host's time and the cluster's. It reads the cluster's time from
    the ctime of a file that it writes."""
    volume, path = state.io.volume, f"{state.directory}metadata/holdfast-clock"
    try:
        cluster_ns = volume.put(path, b"").ctime_ns
    except QuotaExceeded:  # A full volume must still be able to expire snapshots.
        cluster_ns = volume.set_attributes(state.io.path_of(state.metadata_location)).ctime_ns
    with suppress(PermissionDenied):
        volume.delete(path, missing_ok=True)
    return min(cluster_ns, time.time_ns()) / 1e6


def expire_snapshots(warehouse: Warehouse, name: Identifier) -> tuple[int, float]:
    """Expires snapshots. Returns their number, and the seconds until the next one expires."""
    for _ in range(ATTEMPTS_MAX):
        state = warehouse.state_of(name)
        metadata, now = state.metadata, time.time() * 1000
        if not properties.flag(metadata, properties.GC_ENABLED, True):
            return 0, math.inf
        created = {it.snapshot_id: float(it.timestamp_ms) for it in metadata.snapshots}
        refs, ends = _ends(metadata, created)
        if min([math.inf, *refs.values(), *ends.values()]) < now:
            # Recheck with the cluster's clock, so that one wrong clock cannot expire a snapshot.
            created, now = created | dict(_stored_ms(state)), now_ms(state)
            refs, ends = _ends(metadata, created)
        expired = [snapshot_id for snapshot_id, end in ends.items() if end < now]
        updates: list[u.TableUpdate] = [
            u.RemoveSnapshotRefUpdate.model_validate({"ref-name": ref})
            for ref, end in refs.items()
            if end < now
        ]
        if expired:
            updates.append(u.RemoveSnapshotsUpdate.model_validate({"snapshot-ids": expired}))
        if not updates or warehouse.commit_on(name, state, updates):
            later = (end for end in (*refs.values(), *ends.values()) if end >= now)
            return len(expired), (min(later, default=math.inf) - now) / 1000
    raise ConditionFailed("too many other writers are committing to the table")


def _stored_ms(state: TableState) -> Iterator[tuple[int, float]]:
    """Yields each snapshot's id and the later of its timestamp and its manifest list's ctime."""
    paths = {}
    for snapshot in state.metadata.snapshots:
        with suppress(InvalidArgument):
            paths[snapshot.snapshot_id] = state.io.path_of(snapshot.manifest_list)
    outcomes = state.io.volume.batch.stat(paths.values(), return_exceptions=True)
    entries: dict[int, Entry] = dict(zip(paths, outcomes, strict=True))
    for snapshot in state.metadata.snapshots:
        if (entry := entries.get(snapshot.snapshot_id)) and was_found(entry):
            yield snapshot.snapshot_id, max(snapshot.timestamp_ms, entry.ctime_ns / 1e6)


def _ends(
    metadata: TableMetadata, created: dict[int, float]
) -> tuple[dict[str, float], dict[int, float]]:
    """Returns the time in milliseconds until which each ref, and each snapshot, is retained.

    A snapshot's age counts from the creation of its successor. Java counts from the snapshot's own
    creation. With that rule, the first change after a quiet week could not be undone, because the
    snapshot before it would expire at once.
    """
    age_ms = properties.number(metadata, properties.SNAPSHOT_AGE_MS, math.inf)
    ref_age_ms = properties.number(metadata, properties.REF_AGE_MS, math.inf)
    kept = max(1, properties.number(metadata, properties.SNAPSHOTS_KEPT, 1))
    parents = {it.snapshot_id: it.parent_snapshot_id for it in metadata.snapshots}
    refs: dict[str, float] = {}
    ends: dict[int, float] = {}
    for name, ref in metadata.refs.items():
        life_ms = math.inf if name == MAIN_BRANCH else ref.max_ref_age_ms or ref_age_ms
        refs[name] = end = created.get(ref.snapshot_id, math.inf) + life_ms
        at: int | None = ref.snapshot_id
        for depth in range(len(parents) if ref.snapshot_ref_type == SnapshotRefType.BRANCH else 1):
            if at not in parents:
                break
            # Even after its ref has expired, a snapshot is kept for the table's own retention.
            without_ref = created[at] + age_ms if end == refs[name] else 0
            ends[at] = max(ends.get(at, 0), end, without_ref)
            if depth + 1 >= (ref.min_snapshots_to_keep or kept):
                end = min(end, created[at] + (ref.max_snapshot_age_ms or age_ms))
            at = parents[at]
    # The log records when a rollback or a replacement took a snapshot off the main branch.
    log = metadata.snapshot_log
    left_ms = {it.snapshot_id: then.timestamp_ms for it, then in pairwise(log)}
    # The log may be truncated, so a snapshot also ages from the creation of its latest child.
    followed_ms: dict[int | None, float] = {}
    for child, parent in parents.items():
        followed_ms[parent] = max(followed_ms.get(parent, 0), created[child])
    for at in parents.keys() - ends.keys():
        ends[at] = max(created[at], left_ms.get(at, 0), followed_ms.get(at, 0)) + age_ms
    if metadata.current_snapshot_id in parents:
        ends[metadata.current_snapshot_id] = math.inf
    return refs, ends
