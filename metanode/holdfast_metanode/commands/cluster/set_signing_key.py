"""Rotates the ticket signing key. Tickets of the previous key stay valid until they expire."""

from __future__ import annotations

from dataclasses import replace

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from holdfast_kvstore.errors import FailedPrecondition, InvalidArgument
from holdfast_kvstore.security.tickets import public_key_bytes
from holdfast_metanode.commands.operation import declare
from holdfast_metanode.state import levels
from holdfast_metanode.state.change import Change
from holdfast_proto import command_pb2 as records

SIGNING_KEYS_MAX = 2
"""Keys whose tickets hold at a time; equal on all members."""


@declare("set_signing_key", level=levels.QUOTAS_AND_KEY_ROTATION)
def apply(change: Change, operation: records.SetSigningKey) -> records.Result:
    """The newest key signs once data nodes know it (see `TicketIssuer`); the oldest of three goes.

    Raises InvalidArgument; FailedPrecondition while tickets of the key that goes may be valid.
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
