"""Deletes a tenant that has no spaces, volumes or topics. Its number is never reused."""

from __future__ import annotations

from holdfast_kvstore.errors import FailedPrecondition
from holdfast_metanode.commands.operation import declare
from holdfast_metanode.commands.volumes.pools import remove_unused_pools
from holdfast_metanode.state import access, backups, levels, tables, triggers
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.namespace import catalog
from holdfast_proto import command_pb2 as records


@declare("delete_tenant", level=levels.INITIAL)
def apply(change: Change, operation: records.DeleteTenant) -> records.Result:
    """Raises NotFound, FailedPrecondition."""
    tenant = change.tenant(operation.name)
    if tenant.spaces:
        raise FailedPrecondition(
            f"tenant {tenant.name!r} still has {tenant.spaces} spaces: delete them first "
            f"(`holdfast space list --tenant {tenant.name}`)",
            tenant=tenant.name,
        )
    if volumes := catalog.usage_of(change.reader, tenant.number).volumes:
        raise FailedPrecondition(
            f"tenant {tenant.name!r} still has {volumes} volumes: delete them first "
            "(`holdfast volume list`)",
            tenant=tenant.name,
        )
    if topics := catalog.usage_of(change.reader, tenant.number).topics:
        raise FailedPrecondition(
            f"tenant {tenant.name!r} still has {topics} topics: delete them first "
            "(`holdfast topic list`)",
            tenant=tenant.name,
        )
    _check_backups(change, tenant)
    for trigger in list(triggers.scan_triggers(change.reader, tenant.number)):
        triggers.remove_trigger(change.writer, trigger)
    remove_unused_pools(change, tenant.number, with_garbage=True)
    change.writer.delete(tables.u32_key(tables.VOLUME_USAGE, tenant.number))
    for key_id in list(access.access_key_ids(change.reader, tenant.number)):
        access.delete_access_key(change.writer, tenant.number, key_id)
    counters = change.counters()
    counters.tenants -= 1
    change.put_counters(counters)
    change.delete_tenant(tenant)
    change.touch_view()
    return records.Result(tenant=tenant)


def _check_backups(change: Change, tenant: records.TenantRecord) -> None:
    """The tenant's pools go with it, and with them the chunks that backups refer to."""
    pools = change.reader.scan(catalog.pool_key(tenant.number, ""))
    if not any(records.PoolRecord.FromString(value).slices for _, value in pools):
        return
    for backup in backups.kept_backups(change.reader):
        if backup.created_at_ms >= tenant.created_at_ms:
            raise FailedPrecondition(
                f"backup {backup.id} may refer to data of tenant {tenant.name!r}: wait until it "
                f"expires, or release it (`holdfast backup release {backup.id}`)",
                tenant=tenant.name,
            )
