"""Creates and deletes spaces, and counts their prompts."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace

from holdfast_kvstore.cluster.redundancy import Redundancy
from holdfast_kvstore.cluster.spaces import CACHE, DURABLE, SpaceSpec
from holdfast_kvstore.errors import NotFound, QuotaExceeded
from holdfast_kvstore.policies import LIMITS
from holdfast_metanode.commands.operation import declare
from holdfast_metanode.state import tables
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.prompts import add_prompts
from holdfast_metanode.state.topology.moving import settle, widened
from holdfast_metanode.state.topology.requirements import (
    check_durable_requirements,
    check_shard_requirements,
)
from holdfast_proto import command_pb2 as records

SPACES_PER_TENANT_MAX = 65_536
"""The most spaces of one tenant. All members must agree on it."""


@declare("create_space")
def create_space(change: Change, operation: records.CreateSpace) -> records.Result:
    """Creates a space, or returns the tenant's existing space of that name.

    The placement groups get more owners if the space needs them. Raises SpaceMismatch if it exists
    with other properties, InvalidArgument, NotFound for the tenant, QuotaExceeded, or
    FailedPrecondition if there are too few nodes or hosts for its shards or durable blocks.
    """
    tenant = change.tenant_of_number(operation.tenant_number)
    found = change.find_space(tenant.number, operation.name)
    if found is not None:
        SpaceSpec.decode(found.spec).check_matches(
            block_bytes=operation.block_bytes or None,
            fingerprint=operation.fingerprint,
            redundancy=Redundancy.parse(operation.redundancy) if operation.redundancy else None,
            storage_class=operation.storage_class or None,
            write_quorum=operation.write_quorum or None,
        )
        return records.Result(space=found)
    if tenant.spaces >= SPACES_PER_TENANT_MAX:
        raise QuotaExceeded(
            f"cannot create the space: tenant {tenant.name!r} has reached the limit of "
            f"{tenant.spaces} spaces; delete one first"
        )
    return records.Result(space=add_space(change, tenant, operation, hidden=False))


def add_space(
    change: Change, tenant: records.TenantRecord, operation: records.CreateSpace, *, hidden: bool
) -> records.SpaceRecord:
    """Stores a new space. A hidden one is not counted, listed or found by its name."""
    counters = change.counters()
    counters.space_last += 1
    counters.spaces += not hidden
    spec = spec_of(operation, tenant.name, counters.space_last)
    before = change.map()
    if spec.redundancy.is_erasure_coded:
        check_shard_requirements(before, spec.redundancy, force=operation.force)
        check_places(before.group_count, spec.redundancy)
    if spec.is_durable:
        taking = check_durable_requirements(before, spec, force=operation.force)
        spec = replace(spec, write_quorum=min(spec.write_quorum, taking))
        counters.durable_spaces += 1
    record = records.SpaceRecord(spec=spec.encode(), created_at_ms=change.now_ms, hidden=hidden)
    counters.view_version += 1
    change.put_counters(counters)
    if not hidden:
        tenant.spaces += 1
        change.put_tenant(tenant)
    change.put_space(tenant.number, spec.name, spec.number, record)
    after = before
    if spec.redundancy.owners > before.width:
        after = widened(before, spec.redundancy.owners)
    if spec.is_durable and not before.durable:
        after = replace(after, epoch=before.epoch + 1, durable=True)
    if after is not before:
        change.put_map(after)
    return record


def check_places(group_count: int, redundancy: Redundancy) -> None:
    """Raises QuotaExceeded if the placement table would become too large."""
    if group_count * redundancy.owners > LIMITS.places_max:
        raise QuotaExceeded(
            f"{redundancy} needs {redundancy.owners} owners per placement group, but a cluster "
            f"with {group_count} groups supports at most {LIMITS.places_max // group_count}: use "
            "fewer shards"
        )


def spec_of(operation: records.CreateSpace, tenant: str, number: int) -> SpaceSpec:
    """Returns the requested spec for the tenant of this name. Raises InvalidArgument."""
    redundancy = Redundancy.parse(operation.redundancy or "single")
    storage_class = operation.storage_class or CACHE
    all_owners = redundancy.owners if storage_class == DURABLE else 0
    return SpaceSpec(
        name=operation.name,
        tenant=tenant,
        tenant_number=operation.tenant_number,
        number=number,
        block_bytes=operation.block_bytes,
        redundancy=redundancy,
        ttl_s=operation.ttl_s,
        priority=operation.priority,
        fingerprint=operation.fingerprint,
        storage_class=storage_class,
        write_quorum=operation.write_quorum or all_owners,
    )


@declare("delete_space")
def delete_space(change: Change, operation: records.DeleteSpace) -> records.Result:
    """Deletes a space, or raises NotFound. Its number is never reused, so its blocks can never be
    read again."""
    tenant = change.tenant_of_number(operation.tenant_number)
    found = change.space(tenant, operation.name)
    remove_space(change, tenant, found)
    return records.Result(space=found)


@declare("count_prompts")
def count_prompts(change: Change, operation: records.CountPrompts) -> records.Result:
    """Adds to the counts of a tenant and of those of its spaces that still exist."""
    tenant = change.tenant_of_number(operation.tenant_number)
    for number, counts in sorted(operation.spaces.items()):
        with suppress(NotFound):
            change.space_of_number(tenant, number)
            for key in tables.prompts_key(tenant.number, number), tables.prompts_key(tenant.number):
                add_prompts(change.writer, key, counts, change.now_ms)
    return records.Result()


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
