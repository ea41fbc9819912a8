"""The operations on the cluster's own record: its bootstrap, feature level and signing keys."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from holdfast_kvstore.cluster.cluster_map import HOLE, ClusterMap
from holdfast_kvstore.errors import FailedPrecondition, InvalidArgument
from holdfast_kvstore.security.tickets import public_key_bytes
from holdfast_metanode.commands.operation import declare
from holdfast_metanode.commands.spaces.fitted import add_all_fitted_spaces
from holdfast_metanode.state import history
from holdfast_metanode.state.change import Change
from holdfast_proto import command_pb2 as records

SIGNING_KEYS_MAX = 2
"""The number of signing keys whose tickets are valid at one time. All members must agree on it."""


@declare("bootstrap_cluster")
def bootstrap_cluster(change: Change, operation: records.BootstrapCluster) -> records.Result:
    """Bootstraps the cluster with its id, first signing key, initial members and an empty map.

    Changes nothing in a bootstrapped cluster: two leaders may both have tried.
    """
    if change.bootstrapped():
        return records.Result(map=records.MapResult(epoch=change.epoch()))
    public = public_key_bytes(Ed25519PrivateKey.from_private_bytes(operation.signing_key))
    nowhere = np.full((operation.group_count, operation.width), HOLE, dtype=np.int32)
    first = ClusterMap(
        cluster_id=operation.cluster_id,
        epoch=1,
        nodes=(),
        owners=nowhere,
        previous=nowhere,
        level=1,
        ticket_keys=(public,),
    )
    change.put_cluster(
        records.ClusterRecord(
            cluster_id=operation.cluster_id,
            level=1,
            created_at_ms=change.now_ms,
            signing_keys=[operation.signing_key],
        )
    )
    change.put_map(first)
    for member in operation.members:
        change.put_member(member)
    return records.Result(map=records.MapResult(epoch=1))


@declare("raise_level")
def raise_level(change: Change, operation: records.RaiseLevel) -> records.Result:
    """Raises the cluster's feature level, which enables the commands of that level.

    The level never falls. Raises FailedPrecondition while a member does not support it.
    """
    cluster = change.cluster()
    behind = [member for member in change.members() if member.level_max < operation.level]
    if behind:
        raise FailedPrecondition(
            f"member {behind[0].id} supports cluster level {behind[0].level_max}, not "
            f"{operation.level}: upgrade it first"
        )
    before = change.map()
    if operation.level <= cluster.level:
        return records.Result(map=records.MapResult(epoch=before.epoch))
    cluster.level = operation.level
    change.put_cluster(cluster)
    add_all_fitted_spaces(change)
    if change.rules().detects_rollbacks:
        history.start_history(change.writer)
    after = replace(before, epoch=before.epoch + 1, level=operation.level)
    change.put_map(after)
    return records.Result(map=records.MapResult(epoch=after.epoch))


@declare("set_signing_key")
def set_signing_key(change: Change, operation: records.SetSigningKey) -> records.Result:
    """Rotates the ticket signing key. Tickets of the previous key stay valid until they expire.

    The new key signs once data nodes know it (see `TicketIssuer`). The oldest key is dropped.
    Raises InvalidArgument, or FailedPrecondition while the oldest key's tickets may still be valid.
    """
    cluster = change.cluster()
    if len(operation.signing_key) != 32:
        raise InvalidArgument(f"a signing key must have 32 bytes, not {len(operation.signing_key)}")
    before = change.map()
    if operation.signing_key in cluster.signing_keys:
        return records.Result(map=records.MapResult(epoch=before.epoch))
    if len(cluster.signing_keys) == SIGNING_KEYS_MAX:
        _check_pause(cluster.signing_key_since_ms + 1000 * operation.pause_s - change.now_ms)
    keys = [operation.signing_key, *cluster.signing_keys][:SIGNING_KEYS_MAX]
    del cluster.signing_keys[:]
    cluster.signing_keys.extend(keys)
    cluster.signing_key_since_ms = change.now_ms
    change.put_cluster(cluster)
    public = [public_key_bytes(Ed25519PrivateKey.from_private_bytes(key)) for key in keys]
    after = replace(before, epoch=before.epoch + 1, ticket_keys=tuple(public))
    change.put_map(after)
    return records.Result(map=records.MapResult(epoch=after.epoch))


def _check_pause(left_ms: int) -> None:
    if left_ms > 0:
        raise FailedPrecondition(
            "the signing key was rotated recently, and tickets signed with the previous key may "
            f"still be valid: try again in {-(-left_ms // 1000)} s"
        )
