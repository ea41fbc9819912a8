"""Deletes a space. Its number is never reused, so its blocks can never be read again."""

from __future__ import annotations

from dataclasses import replace

from holdfast_kvstore.cluster.spaces import SpaceSpec
from holdfast_metanode.commands.operation import declare
from holdfast_metanode.state import levels
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.topology.moving import settle
from holdfast_proto import command_pb2 as records


@declare("delete_space", level=levels.INITIAL)
def apply(change: Change, operation: records.DeleteSpace) -> records.Result:
    """Raises NotFound."""
    tenant = change.tenant_of_number(operation.tenant_number)
    found = change.space(tenant, operation.name)
    remove_space(change, tenant, found)
    return records.Result(space=found)


def remove_space(change: Change, tenant: records.TenantRecord, space: records.SpaceRecord) -> None:
    """Removes a space, hidden or not. Data nodes then drop its blocks."""
    spec = SpaceSpec.decode(space.spec)
    counters = change.counters()
    counters.spaces -= not space.hidden
    counters.durable_spaces -= spec.is_durable
    counters.view_version += 1
    change.put_counters(counters)
    if not space.hidden:
        tenant.spaces -= 1
        change.put_tenant(tenant)
    change.delete_space(tenant.number, spec.name, spec.number)
    if spec.is_durable and not counters.durable_spaces:
        before = change.map()
        change.put_map(settle(change, replace(before, epoch=before.epoch + 1, durable=False)))
