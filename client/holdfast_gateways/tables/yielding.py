"""Background compactions yield to a writer that has not seen them.

pyiceberg commits against the version that it last loaded, so a table's only writer would conflict
with maintenance. A compaction changes no row, so the catalog rolls it back and accepts the commit.
Whoever has started from the compaction sees a rollback, which every engine takes for a conflict.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from itertools import takewhile

from pyiceberg.table import update as u
from pyiceberg.table.metadata import TableMetadata
from pyiceberg.table.refs import MAIN_BRANCH
from pyiceberg.table.snapshots import Operation, Snapshot

IN_BACKGROUND = "holdfast.background"
"""In the summary of a snapshot that background maintenance has made."""
_PAUSE_S = 15
_PAUSE_FACTOR = 4
_PAUSE_STEPS_MAX = 7


def past_compactions(
    base: TableMetadata,
    required: Sequence[u.TableRequirement],
    updates: Sequence[u.TableUpdate],
    retries_appends: bool,
) -> tuple[Sequence[u.TableRequirement], Sequence[u.TableUpdate]]:
    """Returns a commit that is not in conflict with the compactions at the head of `main`."""
    added = [it.snapshot for it in updates if isinstance(it, u.AddSnapshotUpdate)]
    is_append = added and all(_operation_of(it) == Operation.APPEND for it in added)
    if is_append and retries_appends:
        return required, updates
    unseen = takewhile(_is_compaction, _main_branch(base))
    # The files of a snapshot that has expired may be gone.
    parents = {it.parent_snapshot_id for it in unseen} & {it.snapshot_id for it in base.snapshots}
    others = [
        it
        for it in required
        if not isinstance(it, u.AssertRefSnapshotId)
        or it.ref != MAIN_BRANCH
        or it.snapshot_id not in parents
    ]
    if len(others) == len(required):
        return required, updates
    # The files keep the numbers in their manifest lists, which are in order on the new branch.
    numbers = [it.sequence_number for it in added if it.sequence_number]
    shift = max(0, base.next_sequence_number() - min(numbers)) if numbers else 0
    return others, [_shifted(it, shift) for it in updates]


def pause_s(metadata: TableMetadata) -> float:
    """Returns how long compaction still pauses. The files of each rollback stay until expiry."""
    kept = {it.snapshot_id for it in _main_branch(metadata)}
    newest_first = filter(_is_compaction, reversed(metadata.snapshots))
    lost = list(takewhile(lambda it: it.snapshot_id not in kept, newest_first))
    if not lost:
        return 0
    whole_s: int = _PAUSE_S * _PAUSE_FACTOR ** min(len(lost), _PAUSE_STEPS_MAX)
    return max(0, lost[0].timestamp_ms / 1000 + whole_s - time.time())


def _main_branch(metadata: TableMetadata) -> list[Snapshot]:
    by_id = {it.snapshot_id: it for it in metadata.snapshots}
    branch: list[Snapshot] = []
    at = metadata.current_snapshot_id
    while at in by_id:
        branch.append(by_id.pop(at))
        at = branch[-1].parent_snapshot_id
    return branch


def _operation_of(snapshot: Snapshot) -> Operation | None:
    return snapshot.summary.operation if snapshot.summary is not None else None


def _is_compaction(snapshot: Snapshot) -> bool:
    summary = snapshot.summary if _operation_of(snapshot) == Operation.REPLACE else None
    return summary is not None and summary[IN_BACKGROUND] == "true"


def _shifted(update: u.TableUpdate, shift: int) -> u.TableUpdate:
    if not isinstance(update, u.AddSnapshotUpdate):
        return update
    number = (update.snapshot.sequence_number or 0) + shift
    snapshot = update.snapshot.model_copy(update={"sequence_number": number})
    return update.model_copy(update={"snapshot": snapshot})
