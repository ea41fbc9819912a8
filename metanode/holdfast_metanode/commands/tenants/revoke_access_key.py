"""Revokes an access key."""

from __future__ import annotations

from holdfast_kvstore.errors import NotFound
from holdfast_kvstore.objects.names import shortened
from holdfast_metanode.commands.operation import declare
from holdfast_metanode.state import access, key_history, levels
from holdfast_metanode.state.change import Change
from holdfast_proto import command_pb2 as records


@declare("revoke_access_key", level=levels.VOLUMES)
def apply(change: Change, operation: records.RevokeAccessKeyCommand) -> records.Result:
    """Raises NotFound."""
    tenant = change.tenant_of_number(operation.tenant_number)
    key = access.find_access_key(change.reader, operation.id)
    if key is None or key.tenant_number != tenant.number:
        raise NotFound(f"tenant {tenant.name!r} has no access key {shortened(operation.id)}")
    if key.info.parent:  # Deriving it again must not bring it back.
        key.is_revoked = True
        access.put_access_key(change.writer, key)
        return records.Result(access_key=key)
    retire(change, tenant, operation.id, is_revoked=True)
    change.put_tenant(tenant)
    return records.Result(access_key=key)


def retire(change: Change, tenant: records.TenantRecord, key_id: str, *, is_revoked: bool) -> None:
    """Removes a revoked or expired key, and leaves a tombstone. The caller stores `tenant`."""
    access.delete_access_key(change.writer, tenant.number, key_id)
    tenant.access_keys -= 1
    if change.cluster().level >= levels.RECOVERY:
        key_history.remember_key(change.writer, tenant.number, key_id, is_revoked=is_revoked)
