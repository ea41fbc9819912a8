"""The check that `holdfast validate` runs against the Iceberg catalog."""

from __future__ import annotations

import json
import os

from holdfast_gateways.runtime.checks import GatewayTarget, expect_equal, http_call


def check(target: GatewayTarget) -> str:
    """Creates and purges a table, and checks that the cluster accepts the vended key."""
    if target.volume is None:
        http_call(target, "GET", "/-/healthy", b"", {})
        return "it responds"
    headers = {"authorization": f"Bearer {target.tenant.key}"}
    name, namespaces = os.urandom(8).hex(), f"/v1/{target.volume.name}/namespaces"
    http_call(target, "POST", namespaces, json.dumps({"namespace": [name]}).encode(), headers)
    schema = {"type": "struct", "fields": [{"id": 1, "name": "a", "type": "int", "required": True}]}
    request = json.dumps({"name": "t", "schema": schema}).encode()
    created, _ = http_call(target, "POST", f"{namespaces}/{name}/tables", request, headers)
    expect_equal("the table in the volume", target.volume.exists(f"{name}/t.iceberg"), True)
    is_vended = any(key.id.encode() in created for key in target.cluster.keys.list())
    expect_equal("the vended key", is_vended, True)
    http_call(target, "DELETE", f"{namespaces}/{name}/tables/t?purgeRequested=true", b"", headers)
    return "creating a table, vending a key and purging work"
