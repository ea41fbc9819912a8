"""The operations on a tenant's access keys."""

from __future__ import annotations

from itertools import islice

from holdfast_kvstore.errors import AlreadyExists, NotFound, QuotaExceeded
from holdfast_kvstore.objects.limits import ACCESS_KEYS_MAX, DERIVED_KEY_PERIOD_MS, DERIVED_KEYS_MAX
from holdfast_kvstore.objects.names import shortened
from holdfast_kvstore.security.roles import ROLE_KEYS_MAX
from holdfast_metanode.commands.operation import declare
from holdfast_metanode.state import access, key_history
from holdfast_metanode.state.change import Change
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2

_SEARCHED_FOR_EXPIRY = 8


@declare("create_access_key")
def create_access_key(change: Change, key: records.AccessKeyRecord) -> records.Result:
    """Creates an access key within a tenant."""
    return add_key(change, key)


def add_key(change: Change, key: records.AccessKeyRecord) -> records.Result:
    """Stores a new key or role, and removes a few expired keys so that they do not pile up."""
    tenant, writer = change.tenant_of_number(key.tenant_number), change.writer
    if (existing := access.stored_access_key(writer, key.info.id)) is not None:
        if key.info.parent:  # Another gateway has just derived the same key.
            return records.Result(access_key=existing)
        raise AlreadyExists(f"access key {key.info.id} already exists")
    if parent := access.stored_access_key(writer, key.info.parent):
        _count_derived(change, parent)
    if role := access.stored_access_key(writer, key.info.role.id):
        _count_issued(change, role)
    # Check the keys after the new id for expiry. Ids are random, so this is a random sample.
    ids = access.access_key_ids(writer, tenant.number, after=key.info.id)
    for key_id in list(islice(ids, _SEARCHED_FOR_EXPIRY)):
        other = access.stored_access_key(writer, key_id)
        if other is not None and _has_ended(change, other.info):
            retire(change, tenant, key_id, is_revoked=other.is_revoked)
    if tenant.access_keys >= ACCESS_KEYS_MAX:
        raise QuotaExceeded(
            f"tenant {tenant.name!r} has {ACCESS_KEYS_MAX} access keys, which is the limit: revoke "
            "some"
        )
    tenant.access_keys += 1
    access.put_access_key(writer, key)
    change.put_tenant(tenant)
    change.audit_note = f"id={key.info.id}"
    return records.Result(access_key=key)


def _has_ended(change: Change, key: namespace_pb2.AccessKeyInfo) -> bool:
    return 0 < key.expires_at_ms <= change.now_ms or not access.has_current_role(change.writer, key)


def _count_derived(change: Change, parent: records.AccessKeyRecord) -> None:
    """Counts a derived key against its parent, so that one key cannot use up the tenant's limit."""
    if not _count(change, parent, DERIVED_KEY_PERIOD_MS, DERIVED_KEYS_MAX):
        raise QuotaExceeded(
            f"access key {parent.info.id} has derived {DERIVED_KEYS_MAX} keys in this half hour, "
            "which is the limit"
        )


def _count_issued(change: Change, role: records.AccessKeyRecord) -> None:
    if not _count(change, role, role.trust.lifetime_ms, ROLE_KEYS_MAX):
        raise QuotaExceeded(
            f"role {role.info.role.name!r} has issued {ROLE_KEYS_MAX} keys within the lifetime of "
            "one, which is the limit: reuse clients, or shorten the lifetime"
        )


def _count(change: Change, source: records.AccessKeyRecord, period_ms: int, limit: int) -> bool:
    """Counts a new key against its parent or role. Returns False if that exceeds `limit`."""
    period = change.now_ms // period_ms
    count = source.derived_keys if source.derived_period == period else 0
    if count >= limit:
        return False
    source.derived_period, source.derived_keys = period, count + 1
    access.put_access_key(change.writer, source)
    return True


@declare("revoke_access_key")
def revoke_access_key(change: Change, operation: records.RevokeAccessKeyCommand) -> records.Result:
    """Revokes an access key. Raises NotFound."""
    tenant = change.tenant_of_number(operation.tenant_number)
    key = access.stored_access_key(change.reader, operation.id)
    # A role's key can be revoked even while it is invalid, because a renewal could revive it.
    if key is not None and not key.info.subject:
        key = access.find_access_key(change.reader, operation.id)
    if key is None or key.tenant_number != tenant.number or key.HasField("trust"):
        raise NotFound(f"tenant {tenant.name!r} has no access key {shortened(operation.id)}")
    # Keep the record of a derived key or a role's key, so that it cannot be issued again.
    if key.info.parent or key.info.subject:
        key.is_revoked = True
        change.revoke_tickets(tenant.number, key.info)
        access.put_access_key(change.writer, key)
        return records.Result(access_key=key)
    retire(change, tenant, operation.id, is_revoked=True)
    change.put_tenant(tenant)
    return records.Result(access_key=key)


def retire(change: Change, tenant: records.TenantRecord, key_id: str, *, is_revoked: bool) -> None:
    """Removes a revoked or expired key, and notes why it is gone. The caller stores `tenant`."""
    key = access.stored_access_key(change.reader, key_id)
    if is_revoked and key is not None and not key.is_revoked:
        change.revoke_tickets(tenant.number, key.info)
    access.delete_access_key(change.writer, tenant.number, key_id)
    tenant.access_keys -= 1
    if change.rules().restricts_keys:
        key_history.remember_key(change.writer, tenant.number, key_id, is_revoked=is_revoked)


@declare("note_key_uses")
def note_key_uses(change: Change, command: namespace_pb2.KeyUses) -> records.Result:
    """Stores when access keys were last used.

    A use also counts for the key's parent and role. A refused request does not count.
    """
    for key_id, at_ms in sorted(command.used_at_ms.items()):
        key = access.find_access_key(change.reader, key_id)
        if key is None or 0 < key.info.expires_at_ms <= at_ms:
            continue
        key_history.note_use(change.writer, key.tenant_number, key_id, at_ms)
        for source in (key.info.parent, key.info.role.id):
            if access.stored_access_key(change.reader, source) is not None:
                key_history.note_use(change.writer, key.tenant_number, source, at_ms)
    return records.Result()
