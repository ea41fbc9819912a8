"""Checkpoints: the snapshots that a key without `manage` takes of a clone that it fully controls.

Such a key can already copy any file from a snapshot, and delete any file or version. So a rollback
gives it no new power. A rollback changes no quota, setting or expiry.
"""

from __future__ import annotations

from holdfast_kvstore.errors import QuotaExceeded
from holdfast_kvstore.objects.access import DEFAULT_ACTIONS, Action
from holdfast_kvstore.objects.limits import CHECKPOINT_PREFIX, CHECKPOINTS_MAX
from holdfast_metanode.state.access import Caller
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.namespace import catalog
from holdfast_proto import namespace_pb2 as ns


def only_checkpoints(change: Change, caller: Caller, name: str) -> bool:
    """Returns whether the caller may use the checkpoints of a volume, but may not manage it."""
    rights = caller.rights_in(name)
    if rights.allows(Action.MANAGE, "") or not change.hot.rules.takes_checkpoints:
        return False
    if not all(rights.allows(action, "") for action in DEFAULT_ACTIONS):
        return False
    volume = catalog.find_volume(change.reader, caller.tenant_number, name.partition("@")[0])
    return volume is not None and bool(volume.origin_id)


def check_new_checkpoint(change: Change, caller: Caller, clone: ns.VolumeRecord, name: str) -> None:
    """Raises PermissionDenied or QuotaExceeded unless the caller may take this checkpoint."""
    if not name.startswith(CHECKPOINT_PREFIX):
        what = f"take a snapshot whose name does not start with {CHECKPOINT_PREFIX!r}"
        raise caller.rights_in(clone.name).refusal(what)
    snapshots = catalog.scan_volumes(change.reader, clone.tenant_number, clone.name)
    if sum(it.is_checkpoint for it in snapshots) >= CHECKPOINTS_MAX:
        raise QuotaExceeded(
            f"clone {clone.name!r} has {CHECKPOINTS_MAX} checkpoints, which is the limit: "
            "delete one"
        )


def require_checkpoint(caller: Caller, snapshot: ns.VolumeRecord, verb: str) -> None:
    """Raises PermissionDenied for a snapshot that a key with `manage` has taken."""
    if not snapshot.is_checkpoint:
        what = f"{verb} snapshot {snapshot.snapshot!r}, which a key with 'manage' has taken"
        raise caller.rights_in(snapshot.name).refusal(what)
