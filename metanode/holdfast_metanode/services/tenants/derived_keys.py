"""Short-lived access keys within the caller's own, which a catalog hands to query engines.

A derived key's id is a hash of its parent, scope and period. Equal requests therefore find the same
key, whichever gateway sends them, and only the first one writes.
"""

from __future__ import annotations

import base64
import hashlib

from holdfast_kvstore.errors import InvalidArgument, PermissionDenied
from holdfast_kvstore.objects.access import DEFAULT_ACTIONS, PART_OF, Action
from holdfast_kvstore.objects.limits import DERIVED_KEY_PERIOD_MS
from holdfast_kvstore.objects.names import check_volume_name, shortened
from holdfast_kvstore.security.secret import Secret
from holdfast_metanode.auth.access_keys import checked_rules, stored_scope
from holdfast_metanode.state.access import Caller, stored_access_key
from holdfast_metanode.state.rights import grants
from holdfast_metanode.store.interface import Reader
from holdfast_proto import namespace_pb2 as ns

_REVOCATIONS_MAX = 16
"""In one period, of the keys with one parent and scope."""


def derived_info(
    caller: Caller, parent: str, request: ns.AccessKeyRequest, now_ms: int
) -> ns.AccessKeyInfo:
    """Returns a derived key without its id. Raises InvalidArgument and PermissionDenied."""
    if len(request.scope.volumes) != 1 or len(request.scope.prefixes) != 1:
        raise InvalidArgument("a derived key has one volume and one prefix")
    (volume,), (prefix,) = request.scope.volumes, request.scope.prefixes
    check_volume_name("volume", volume)
    (wanted,), rights = checked_rules(request.scope), caller.rights_in(volume)
    held = [it for it in Action if grants(wanted, it) and rights.allows(it, prefix)]
    actions = [it for it in DEFAULT_ACTIONS if it in held]
    actions += [part for part, whole in PART_OF.items() if part in held and whole not in held]
    if caller.key is not None and caller.key.parent:
        raise PermissionDenied("a derived key cannot derive further keys")
    caller.require_volume(volume)
    if not actions:
        raise PermissionDenied(f"access key {parent} permits nothing on {shortened(prefix)}")
    end_ms = (now_ms // DERIVED_KEY_PERIOD_MS + 2) * DERIVED_KEY_PERIOD_MS
    scope = stored_scope([ns.AccessScope(volumes=[volume], prefixes=[prefix], actions=actions)])
    description = f"derived from {parent}"
    if request.inherit_reads and Action.READ in actions:
        scope.read_prefixes.extend(rights.prefixes(Action.READ))
        description += ", and reads what that key reads in the volume"
    return ns.AccessKeyInfo(
        parent=parent,
        description=description,
        scope=scope,
        expires_at_ms=min(end_ms, (caller.key and caller.key.expires_at_ms) or end_ms),
    )


def derived_id(reader: Reader, secret: Secret, tenant_number: int, info: ns.AccessKeyInfo) -> str:
    """Returns the id of the key that `info` describes. It skips the ids that were revoked."""
    seed = hashlib.blake2b(secret.reveal(), digest_size=32, person=b"hf derived id").digest()
    described = info.SerializeToString(deterministic=True)
    for attempt in range(_REVOCATIONS_MAX):
        digest = hashlib.blake2b(b"%d %d %b" % (tenant_number, attempt, described), key=seed)
        key_id = "HF" + base64.b32encode(digest.digest()).decode()[:18]
        stored = stored_access_key(reader, key_id)
        if stored is None or not stored.is_revoked:
            return key_id
    raise PermissionDenied("the keys derived for this prefix were revoked too often: try later")
