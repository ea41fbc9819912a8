"""Deletes a tenant, alone or with all its data. Its number is never reused."""

from __future__ import annotations

from typing import Any

from holdfast_kvstore.errors import FailedPrecondition, HoldfastError
from holdfast_metanode.commands.operation import Operation, declare
from holdfast_metanode.commands.sites.copies import drop_volume
from holdfast_metanode.commands.spaces.manage import remove_space
from holdfast_metanode.commands.topics import manage as topics
from holdfast_metanode.commands.volumes import delete_volume
from holdfast_metanode.commands.volumes.pools import remove_unused_pools
from holdfast_metanode.state import access, backups, key_history, tables, triggers
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.sites import records as sites
from holdfast_metanode.state.streams.topics import topic_names
from holdfast_metanode.store.interface import Reader
from holdfast_proto import accounts_pb2, streams_pb2
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns

_RETRY_MS = 5_000
_ROWS_PER_STEP = 1000
_DELETE_TOPIC: Operation[Any] = topics.delete
_DELETE_VOLUME: Operation[Any] = delete_volume.apply


@declare("delete_tenant")
def apply(change: Change, operation: records.DeleteTenant) -> records.Result:
    """Deletes a tenant. One with much data is only marked, and garbage collection finishes the
    work. Raises NotFound or FailedPrecondition."""
    tenant = change.tenant(operation.name)
    if not operation.with_data:
        _check_empty(change, tenant)
        _check_backups(change, tenant)
        _remove(change, tenant)
        return records.Result(tenant=tenant)
    for peer in sites.peers(change.reader):
        if tenant.number in peer.tenants:
            raise FailedPrecondition(
                f"tenant {tenant.name!r} is linked with site {peer.info.name!r}: unlink it first "
                "(`holdfast site unlink`)",
                tenant=tenant.name,
            )
    if tenant.state == accounts_pb2.TENANT_STATE_DELETING:
        # If a backup blocks the deletion, a repeated command reports that to the operator.
        _check_backups(change, tenant)
    with change.savepoint():
        tenant.state = accounts_pb2.TENANT_STATE_DELETING
        change.put_tenant_state(tenant)
        if _delete_some(change, tenant.number):
            tenant.ClearField("state")
    return records.Result(tenant=tenant)


def due_tenant(reader: Reader, now_ms: int) -> int | None:
    """Returns the number of a tenant whose deletion can go on."""
    rows = reader.scan(tables.DELETED_TENANTS)
    return next((tables.u32_of(key) for key, due in rows if int.from_bytes(due) <= now_ms), None)


def sweep_tenants(change: Change) -> None:
    """Takes one bounded step in deleting a marked tenant."""
    if (number := due_tenant(change.reader, change.now_ms)) is not None:
        try:
            with change.savepoint():
                _delete_some(change, number)
        except HoldfastError:  # The operator sees the cause by repeating the command.
            _continue_at(change, number, change.now_ms + _RETRY_MS)


def _delete_some(change: Change, number: int) -> bool:
    """Deletes a bounded part of a tenant's data, and returns whether the tenant is gone."""
    reader, owner, budget = change.reader, records.Principal(tenant_number=number), _ROWS_PER_STEP
    _continue_at(change, number, change.now_ms)
    while budget > 0:
        tenant = change.tenant_of_number(number)
        if trigger := next(triggers.scan_triggers(reader, number), None):
            triggers.remove_trigger(change.writer, trigger)
        elif volume := next(catalog.scan_volumes(reader, number), None):
            _delete_volume(change, owner, volume)
            budget -= volume.snapshots
        elif name := next(topic_names(reader, number), None):
            request = streams_pb2.TopicRequest(topic=name)
            _DELETE_TOPIC.handler(change, records.TopicCommand(principal=owner, request=request))
        elif space := next(change.spaces_of(number), None):
            remove_space(change, tenant, space)
        elif key_id := next(access.access_key_ids(reader, number), None):
            access.delete_access_key(change.writer, number, key_id)
        elif _holding_backup(change, tenant) is not None:
            _continue_at(change, number, change.now_ms + _RETRY_MS)
            return False
        else:
            _remove(change, tenant)
            return True
        budget -= 5
    return False


def _delete_volume(change: Change, owner: records.Principal, volume: ns.VolumeRecord) -> None:
    if volume.is_away:
        drop_volume(change, *sites.get_shared(change.reader, volume.id))
    else:
        request = ns.VolumeRequest(name=volume.name, force=True)
        _DELETE_VOLUME.handler(change, records.VolumeCommand(principal=owner, request=request))


def _continue_at(change: Change, number: int, due_ms: int) -> None:
    change.writer.put(tables.u32_key(tables.DELETED_TENANTS, number), due_ms.to_bytes(8))


def _check_empty(change: Change, tenant: records.TenantRecord) -> None:
    usage = catalog.usage_of(change.reader, tenant.number)
    for count, what, listing in (
        (tenant.spaces, "spaces", f"space list --tenant {tenant.name}"),
        (usage.volumes, "volumes", "volume list"),
        (usage.topics, "topics", "topic list"),
    ):
        if count:
            raise FailedPrecondition(
                f"tenant {tenant.name!r} still has {count} {what}: delete them first "
                f"(`holdfast {listing}`)",
                tenant=tenant.name,
            )


def _remove(change: Change, tenant: records.TenantRecord) -> None:
    for trigger in list(triggers.scan_triggers(change.reader, tenant.number)):
        triggers.remove_trigger(change.writer, trigger)
    remove_unused_pools(change, tenant.number, with_garbage=True)
    change.writer.delete(tables.u32_key(tables.VOLUME_USAGE, tenant.number))
    for key_id in list(access.access_key_ids(change.reader, tenant.number)):
        access.delete_access_key(change.writer, tenant.number, key_id)
    key_history.delete_history(change.writer, tenant.number)
    counters = change.counters()
    counters.tenants -= 1
    change.put_counters(counters)
    change.delete_tenant(tenant)
    change.writer.delete(tables.u32_key(tables.DELETED_TENANTS, tenant.number))
    change.touch_view()


def _check_backups(change: Change, tenant: records.TenantRecord) -> None:
    if (backup_id := _holding_backup(change, tenant)) is not None:
        raise FailedPrecondition(
            f"backup {backup_id} may refer to data of tenant {tenant.name!r}: wait until it "
            f"expires, or release it (`holdfast backup release {backup_id}`)",
            tenant=tenant.name,
        )


def _holding_backup(change: Change, tenant: records.TenantRecord) -> int | None:
    """Returns the id of a backup that may refer to chunks in the tenant's pools, or None."""
    pools = change.reader.scan(catalog.pool_key(tenant.number, ""))
    if not any(records.PoolRecord.FromString(value).slices for _, value in pools):
        return None
    kept = backups.kept_backups(change.reader)
    return next((each.id for each in kept if each.created_at_ms >= tenant.created_at_ms), None)
