"""Tenants with their usage, quotas and quality of service."""

from __future__ import annotations

from holdfast import Cluster
from holdfast.errors import InvalidArgument, NotFound
from holdfast_gateways.console.api.call import Call, plain


def list_all(call: Call) -> object:
    """Returns every tenant with its present traffic."""
    traffic = call.admin.activity().tenants
    return [plain(it) | {"now": plain(traffic[it.name])} for it in call.admin.list_tenants()]


def describe(call: Call) -> object:
    """Returns a tenant with its spaces and traffic history. A tenant can see only itself."""
    client = call.client
    if isinstance(client, Cluster):
        info, spaces = client.describe_tenant(), client.describe_spaces(usage=True)
        activity = client.activity(history_after_ms=0)
    else:
        name = call.arguments.text("name")
        found = [tenant for tenant in client.list_tenants() if tenant.name == name]
        if not found:
            raise NotFound(f"tenant {name!r:.140} does not exist")
        info, spaces = found[0], client.list_spaces(name)
        activity = client.activity(name, history_after_ms=0)
    return plain({"tenant": info, "spaces": spaces, "activity": activity})


def create(call: Call) -> object:
    """Creates a tenant, and returns its API key."""
    return {"api_key": call.admin.create_tenant(call.arguments.text("name").strip()).api_key}


def set_quotas(call: Call) -> None:
    """Sets a tenant's quota on each data node, and the quota for its volumes."""
    arguments, name = call.arguments, call.arguments.text("name")
    limit_bytes, quota_bytes = arguments.size("limit_bytes"), arguments.size("quota_bytes")
    quota_files = arguments.number("quota_files")
    call.admin.set_volume_quota(name, quota_bytes=quota_bytes, quota_files=quota_files)
    call.admin.set_tenant_limit(name, limit_bytes)


def set_limits(call: Call) -> None:
    """Sets the limits on what a tenant stores, and on its metadata."""
    arguments = call.arguments
    call.admin.set_tenant_limits(
        arguments.text("name"),
        storage_bytes=arguments.size("storage_bytes"),
        metadata_bytes=arguments.size("metadata_bytes"),
    )


def suspend(call: Call) -> None:
    """Makes the cluster refuse a tenant's keys."""
    call.admin.suspend_tenant(call.arguments.text("name"))


def resume(call: Call) -> None:
    """Ends a tenant's suspension."""
    call.admin.resume_tenant(call.arguments.text("name"))


def delete(call: Call) -> None:
    """Deletes a tenant with all its data, if the operator has typed its name."""
    name = call.arguments.text("name")
    if call.arguments.text("confirmation").strip() != name:
        raise InvalidArgument("the name that you typed is not that of the tenant")
    call.admin.delete_tenant(name, with_data=True)


def set_qos(call: Call) -> None:
    """Sets a tenant's weight and limits."""
    arguments = call.arguments
    call.admin.set_tenant_qos(
        arguments.text("name"),
        weight=arguments.number("weight"),
        max_bandwidth=arguments.size("max_bandwidth"),
        max_ops=arguments.number("max_ops"),
    )
