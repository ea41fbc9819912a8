"""Checks who may take a volume out of the cluster, or bring one in."""

from __future__ import annotations

from holdfast._meta.metadata_methods import DESCRIBE_VOLUME
from holdfast._volumes.volume import Volume
from holdfast.errors import PermissionDenied
from holdfast_kvstore.reasons import Reason
from holdfast_proto import namespace_pb2 as ns


def check_may_leave(volume: Volume) -> None:
    """Raises PermissionDenied if a residency policy forbids copying a volume or snapshot to another
    object store."""
    if policy := _described(volume).export_forbidden_by:
        raise PermissionDenied(
            f"volume {volume.name!r} may not leave the cluster: {policy} forbids exports",
            reason=Reason.RESIDENCY,
        )


def check_whole_access(volume: Volume, *actions: str) -> None:
    """Raises PermissionDenied unless the key has `actions` on every path."""
    record = _described(volume)
    lacks_paths = any("" not in it.prefixes for it in record.permitted if it.actions[0] in actions)
    if lacks_paths or record.is_key_confined:
        raise PermissionDenied(
            f"the key does not cover all of volume {volume.name!r}: use the tenant's API key, or "
            f"an access key of one rule, without prefixes, that may {' and '.join(actions)}"
        )


def has_lost(volume: Volume, position: int) -> bool:
    """Returns whether a restore of the metadata has undone the change at `position`."""
    record = _described(volume)
    return position > record.position or any(it.after < position < it.until for it in record.gaps)


def _described(volume: Volume) -> ns.VolumeRecord:
    return volume._namespace.call(DESCRIBE_VOLUME, volume._request())
