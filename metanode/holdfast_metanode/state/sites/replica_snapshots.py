"""Compares the snapshots in a replica with those that its home is known to have."""

from __future__ import annotations

from holdfast_kvstore.cluster.sites import is_deleted
from holdfast_proto import sites_pb2 as pb

_SUFFIX = ".deleted"
_NAME_LENGTH_MAX = 63


def deleted_ids(replica: pb.Replica, shared: pb.SharedVolume) -> set[int]:
    """Returns the replica's snapshots that the home has deleted."""
    return set(replica.deleted) | {
        snapshot.id
        for snapshot in replica.snapshots
        if (shared.HasField("snapshots") and is_deleted(snapshot, shared.snapshots))
        or (replica.staged.point and snapshot.id not in replica.staged.snapshots)
    }


def lacks_any(replica: pb.Replica) -> bool:
    """Returns whether the replica lacks a snapshot that its present or last round has listed."""
    latest = replica.staged
    if not latest.point and replica.point == replica.head.point:
        latest = replica.head
    held = {snapshot.id for snapshot in replica.snapshots}
    return bool(replica.deleted) or not held.issuperset(latest.snapshots)


def rename_deleted(replica: pb.Replica, shared: pb.SharedVolume) -> None:
    """Renames the snapshots that the home has deleted, but keeps them as restore points."""
    deleted, taken = deleted_ids(replica, shared), {it.snapshot for it in replica.snapshots}
    for snapshot in replica.snapshots:
        stem, number = snapshot.snapshot, 1
        while snapshot.id in deleted and snapshot.snapshot in taken:
            suffix = _SUFFIX if number == 1 else f"{_SUFFIX}-{number}"
            snapshot.snapshot, number = stem[: _NAME_LENGTH_MAX - len(suffix)] + suffix, number + 1
        taken.add(snapshot.snapshot)
