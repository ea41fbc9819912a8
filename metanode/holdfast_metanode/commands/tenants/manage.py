"""Creates tenants, and changes their limits, state and API keys."""

from __future__ import annotations

from holdfast_kvstore.cluster.spaces import check_name
from holdfast_kvstore.errors import AlreadyExists, FailedPrecondition, QuotaExceeded
from holdfast_kvstore.qos import check_qos
from holdfast_metanode.commands.operation import declare
from holdfast_metanode.state import triggers
from holdfast_metanode.state.access import api_key_id
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.sites.records import announce
from holdfast_metanode.state.view import tenant_qos
from holdfast_proto import accounts_pb2
from holdfast_proto import command_pb2 as records
from holdfast_proto import meta_pb2 as meta
from holdfast_proto import namespace_pb2 as ns

TENANTS_MAX = 65_536
"""The most tenants in one cluster. All members must agree on it."""
KEYS_MAX = 2
"""The number of a tenant's API keys that are valid at one time. All members must agree on it."""


@declare("create_tenant")
def create_tenant(change: Change, operation: records.CreateTenant) -> records.Result:
    """Creates a tenant and its API key. Raises InvalidArgument, AlreadyExists or QuotaExceeded."""
    check_name("tenant", operation.name)
    if change.tenant_number(operation.name) is not None:
        raise AlreadyExists(
            f"tenant {operation.name!r} already exists: choose another name, or rotate its key",
            tenant=operation.name,
        )
    counters = change.counters()
    if counters.tenants >= TENANTS_MAX:
        raise QuotaExceeded(
            f"cannot create the tenant: the cluster has reached the limit of {TENANTS_MAX} "
            "tenants; delete one first"
        )
    counters.tenant_last += 1
    counters.tenants += 1
    tenant = records.TenantRecord(
        name=operation.name,
        number=counters.tenant_last,
        limit_bytes=operation.limit_bytes,
        created_at_ms=change.now_ms,
        keys=[operation.key],
    )
    change.put_counters(counters)
    change.put_tenant(tenant)
    change.touch_view()
    return records.Result(tenant=tenant)


@declare("update_tenant")
def update_tenant(change: Change, request: accounts_pb2.UpdateTenantRequest) -> records.Result:
    """Sets a tenant's limits on storage and metadata, and suspends or resumes it.

    A limit below the present usage is accepted, and then refuses growth. Raises NotFound.
    """
    tenant = change.tenant(request.name)
    if tenant.state == accounts_pb2.TENANT_STATE_DELETING:
        raise FailedPrecondition(f"tenant {tenant.name!r} is being deleted, which cannot be undone")
    if request.HasField("storage_limit_bytes"):
        tenant.storage_limit_bytes = request.storage_limit_bytes
    if request.HasField("metadata_limit_bytes"):
        tenant.metadata_limit_bytes = request.metadata_limit_bytes
    if request.HasField("suspended"):
        tenant.state = accounts_pb2.TENANT_STATE_ACTIVE
        if request.suspended:
            tenant.state = accounts_pb2.TENANT_STATE_SUSPENDED
        if change.hot.is_site and change.hot.rules.has_site_identities:
            announce(change.writer)
    change.put_tenant_state(tenant)
    return records.Result(tenant=tenant)


@declare("set_tenant_limit")
def set_tenant_limit(change: Change, operation: records.SetTenantLimit) -> records.Result:
    """Sets a tenant's quota on each data node. Data nodes hear of it at once. Raises NotFound."""
    tenant = change.tenant(operation.name)
    tenant.limit_bytes = operation.limit_bytes
    change.put_tenant(tenant)
    change.touch_view()
    return records.Result(tenant=tenant)


@declare("set_volume_quota")
def set_volume_quota(change: Change, operation: meta.VolumeQuotaRequest) -> records.Result:
    """Sets the cluster-wide quota for all volumes of a tenant.

    A quota below the present usage is accepted, and then refuses growth. Raises NotFound.
    """
    tenant = change.tenant(operation.name)
    usage = catalog.usage_of(change.reader, tenant.number)
    if operation.HasField("quota_bytes"):
        usage.quota_bytes = operation.quota_bytes
    if operation.HasField("quota_files"):
        usage.quota_files = operation.quota_files
    catalog.put_usage(change.writer, tenant.number, usage)
    return records.Result(tenant=tenant)


@declare("set_tenant_qos")
def set_tenant_qos(change: Change, operation: meta.TenantQosRequest) -> records.Result:
    """Sets a tenant's weight and its cluster-wide limits on bandwidth and operations.

    Data nodes receive the settings with their next view. Raises NotFound or InvalidArgument.
    """
    tenant = change.tenant(operation.name)
    old = tenant_qos(tenant)
    new = meta.TenantQos(
        weight=operation.weight if operation.HasField("weight") else old.weight,
        max_bandwidth=(operation if operation.HasField("max_bandwidth") else old).max_bandwidth,
        max_ops=operation.max_ops if operation.HasField("max_ops") else old.max_ops,
    )
    check_qos(new.weight, new.max_bandwidth, new.max_ops)
    tenant.qos.CopyFrom(new)
    change.put_tenant(tenant)
    change.touch_view()
    return records.Result(tenant=tenant)


@declare("rotate_key")
def rotate_key(change: Change, operation: records.RotateKey) -> records.Result:
    """Adds a new API key to a tenant. The previous key stays valid until it is revoked.

    If the tenant already has two keys, the older one is dropped. Raises NotFound.
    """
    tenant = change.tenant(operation.name)
    _revoke_api_keys(change, tenant, kept=KEYS_MAX - 1)
    keys = [operation.key, *tenant.keys]
    del tenant.keys[:]
    tenant.keys.extend(keys)
    change.put_tenant(tenant)
    return records.Result(tenant=tenant)


@declare("revoke_old_keys")
def revoke_old_keys(change: Change, operation: records.RevokeOldKeys) -> records.Result:
    """Revokes all API keys of a tenant except the newest. Raises NotFound."""
    tenant = change.tenant(operation.name)
    if operation.stops_triggers:
        for trigger in list(triggers.of_earlier_keys(change.reader, tenant)):
            # No such access key exists, so the trigger waits until it is registered again.
            trigger.access_key = trigger.creator or "api-unknown"
            triggers.store_trigger(change.writer, trigger)
    _revoke_api_keys(change, tenant, kept=1)
    change.put_tenant(tenant)
    return records.Result(tenant=tenant)


def _revoke_api_keys(change: Change, tenant: records.TenantRecord, kept: int) -> None:
    for key in tenant.keys[kept:]:
        change.revoke_tickets(tenant.number, ns.AccessKeyInfo(id=api_key_id(key)))
    del tenant.keys[kept:]
