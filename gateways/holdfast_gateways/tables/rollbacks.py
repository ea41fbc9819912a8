"""Refuses an outside engine's commit that would drop the rows of a topic's records."""

from __future__ import annotations

from collections.abc import Sequence

from pyiceberg.table import update as u
from pyiceberg.table.metadata import TableMetadata
from pyiceberg.table.refs import MAIN_BRANCH

from holdfast.errors import FailedPrecondition
from holdfast_gateways.tables.file_change import is_blind
from holdfast_gateways.tables.history import ancestry, main_branch
from holdfast_gateways.tables.topics import marks


def check_rollback(base: TableMetadata, updates: Sequence[u.TableUpdate]) -> None:
    """Raises if `main` would leave a snapshot that a pass has committed, or may have."""
    if not (topics := marks.topics_of(base)):
        return
    head, snapshots = base.current_snapshot_id, [*base.snapshots]
    for update in updates:
        if isinstance(update, u.AddSnapshotUpdate):
            snapshots.append(update.snapshot)
        elif getattr(update, "ref_name", None) == MAIN_BRANCH:
            head = getattr(update, "snapshot_id", None)
    kept, at = (
        {None, *(it.snapshot_id for it in ancestry(snapshots, head))},
        base.current_snapshot_id,
    )
    for snapshot in main_branch(base):
        keys = snapshot.summary.additional_properties if snapshot.summary else {}
        if at in kept or is_blind(snapshot) or any(it.startswith(marks.WRITTEN_FOR) for it in keys):
            break
        at = snapshot.parent_snapshot_id
    if at not in kept:
        raise FailedPrecondition(
            f"the commit would drop records of topic {topics[0]} from its table for good: use "
            "RESTORE TABLE ... TO VERSION AS OF in Holdfast's SQL, which keeps them"
        )
