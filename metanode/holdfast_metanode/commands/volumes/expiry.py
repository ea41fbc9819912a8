"""Sets the expiry of a clone, and checks the grounds on which the leader deletes an expired one."""

from __future__ import annotations

from holdfast_kvstore.errors import ConditionFailed, FailedPrecondition, InvalidArgument
from holdfast_metanode.commands.volumes.requests import require_history_right
from holdfast_metanode.state.access import Caller
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.namespace.clones import certain_base, is_due
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns

_LIFETIME_MS_MAX = 101 * 365 * 86_400_000


def expiry_of(
    change: Change, caller: Caller, name: str, request: ns.VolumeRequest
) -> ns.CloneExpiry:
    """Returns the expiry that a caller with `manage` asks for, which is empty for none."""
    if request.expires_unmerged and not request.lifetime_ms:
        raise InvalidArgument("unmerged work can expire only if the same call sets an expiry")
    if request.lifetime_ms > _LIFETIME_MS_MAX:
        raise InvalidArgument("a clone's expiry must be within 100 years")
    if not request.lifetime_ms:
        return ns.CloneExpiry()
    require_history_right(caller, name, "let a clone expire")
    return ns.CloneExpiry(
        at_ms=change.now_ms + request.lifetime_ms,
        includes_unmerged=request.expires_unmerged,
        is_set_by_key=caller.key is not None,
    )


def set_expiry(volume: ns.VolumeRecord, expiry: ns.CloneExpiry) -> None:
    """Replaces or removes a volume's expiry. Raises FailedPrecondition unless it is a clone."""
    if not expiry.at_ms:
        volume.ClearField("expiry")
    elif volume.origin_id:
        volume.expiry.CopyFrom(expiry)
    else:
        raise FailedPrecondition(
            f"volume {volume.name!r} cannot expire, because it is not a clone, or was made below "
            "feature level 10 or at another site"
        )


def check_grounds(change: Change, clone: ns.VolumeRecord, grounds: records.ExpiryGrounds) -> None:
    """Raises ConditionFailed unless what the leader has found still holds.

    The request's `if_state` vouches for the clone's content.
    """
    is_merged = 0 < grounds.equal_base == certain_base(change.reader, clone)
    if not (
        is_due(change.reader, clone, change.now_ms)
        and clone.clones_made == grounds.clones_made
        and (is_merged or clone.expiry.includes_unmerged)
    ):
        raise ConditionFailed(f"clone {clone.name!r} was not deleted, because it is needed again")
