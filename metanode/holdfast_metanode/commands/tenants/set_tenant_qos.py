"""Sets a tenant's weight and its cluster-wide limits on bandwidth and operations."""

from __future__ import annotations

from holdfast_kvstore.qos import check_qos
from holdfast_metanode.commands.operation import declare
from holdfast_metanode.state import levels
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.view import tenant_qos
from holdfast_proto import command_pb2 as records
from holdfast_proto import meta_pb2 as meta


@declare("set_tenant_qos", level=levels.VOLUMES)
def apply(change: Change, operation: meta.TenantQosRequest) -> records.Result:
    """Data nodes receive the settings with their next view. Raises NotFound or InvalidArgument."""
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
