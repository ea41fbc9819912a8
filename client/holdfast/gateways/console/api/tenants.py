"""Tenants with their usage, quotas and quality of service."""

from __future__ import annotations

from holdfast import Cluster
from holdfast.errors import NotFound
from holdfast.gateways.console.api.call import Call, plain


def list_all(call: Call) -> object:
    """Returns every tenant with its present traffic."""
    traffic = call.admin.activity().tenants
    return [plain(it) | {"now": plain(traffic[it.name])} for it in call.admin.list_tenants()]


def describe(call: Call) -> object:
    """Returns one tenant with its spaces and history: for a tenant, always itself."""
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
    """Sets a tenant's quota on each data node, and that of its volumes."""
    arguments, name = call.arguments, call.arguments.text("name")
    limit_bytes, quota_bytes = arguments.size("limit_bytes"), arguments.size("quota_bytes")
    quota_files = arguments.number("quota_files")
    call.admin.set_volume_quota(name, quota_bytes=quota_bytes, quota_files=quota_files)
    call.admin.set_tenant_limit(name, limit_bytes)


def set_qos(call: Call) -> None:
    """Sets a tenant's weight and limits."""
    arguments = call.arguments
    call.admin.set_tenant_qos(
        arguments.text("name"),
        weight=arguments.number("weight"),
        max_bandwidth=arguments.size("max_bandwidth"),
        max_ops=arguments.number("max_ops"),
    )
