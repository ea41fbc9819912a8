"""The operations on a tenant's roles, and on the keys that they issue.

A role is stored as an access key that has a `trust` and no secret. Like any key, it counts toward
its tenant's usage, is restored and deleted with the tenant, and can own triggers.
"""

from __future__ import annotations

from holdfast_kvstore.errors import AlreadyExists, Busy, NotFound, QuotaExceeded, Unauthenticated
from holdfast_kvstore.security.roles import ROLES_MAX
from holdfast_metanode.commands.operation import declare
from holdfast_metanode.commands.tenants.access_keys import add_key, retire
from holdfast_metanode.state import access, key_history
from holdfast_metanode.state.change import Change
from holdfast_proto import command_pb2 as records


@declare("put_role")
def put_role(change: Change, command: records.PutRole) -> records.Result:
    """Creates or replaces a role. Changing its trust or rules invalidates the keys it issued."""
    role, name = command.role, command.role.info.role.name
    stored = access.find_role(change.reader, role.tenant_number, name)
    if stored is None:
        if sum(1 for _ in access.role_ids(change.reader, role.tenant_number)) >= ROLES_MAX:
            raise QuotaExceeded(f"the tenant has {ROLES_MAX} roles, which is the limit")
        return add_key(change, role)
    if not command.replace:
        raise AlreadyExists(f"role {name!r} already exists: replace it, or use another name")
    if (stored.trust, stored.info.scope) != (role.trust, role.info.scope):
        change.revoke_tickets(stored.tenant_number, stored.info)
        stored.info.role.version += 1
        stored.trust.CopyFrom(role.trust)
        stored.info.scope.CopyFrom(role.info.scope)
    stored.info.description, stored.is_restored = role.info.description, False
    stored.creator = role.creator
    access.put_access_key(change.writer, stored)
    return records.Result(access_key=stored)


@declare("delete_role")
def delete_role(change: Change, command: records.DeleteRole) -> records.Result:
    """Deletes a role, which invalidates the keys that it issued. Raises NotFound."""
    tenant = change.tenant_of_number(command.tenant_number)
    role = access.find_role(change.reader, tenant.number, command.name)
    if role is None:
        raise NotFound(f"tenant {tenant.name!r} has no role {command.name!r}")
    retire(change, tenant, role.info.id, is_revoked=True)
    change.put_tenant(tenant)
    return records.Result(access_key=role)


@declare("assume_role")
def assume_role(change: Change, key: records.AccessKeyRecord) -> records.Result:
    """Creates or renews the access key of a role session. It is safe to repeat."""
    if not access.has_current_role(change.reader, key.info):
        raise Busy(f"role {key.info.role.name!r} has just changed: try again")
    stored = access.stored_access_key(change.reader, key.info.id)
    if (stored or key_history.tombstone_of(change.reader, key.info.id)).is_revoked:
        raise Unauthenticated(f"access key {key.info.id} was revoked")
    if stored is None:
        return add_key(change, key)
    if (stored.tenant_number, stored.info.subject) != (key.tenant_number, key.info.subject):
        raise AlreadyExists(f"access key {key.info.id} already exists")
    change.audit_note = f"id={key.info.id}"
    if stored.info.role == key.info.role and stored.info.expires_at_ms > change.now_ms:
        stored.info.expires_at_ms = max(stored.info.expires_at_ms, key.info.expires_at_ms)
        # If the salts differ, a concurrent call created the key. Its secret must stay valid.
        if stored.secret.salt == key.secret.salt:
            stored.secret.CopyFrom(key.secret)  # The cluster secret may have been rotated.
        key, change.is_audited = stored, False
    access.put_access_key(change.writer, key)
    return records.Result(access_key=key)
