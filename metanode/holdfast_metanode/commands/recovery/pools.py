"""Lets a restored state find the slices that were re-encoded after its backup.

A slice has the same chunk keys in every pool. So the restored state adds the pools that the data
nodes report, and the scan searches them for lost slices. `relocate` records where they were found.
"""

from __future__ import annotations

from collections.abc import Container, Iterable

from holdfast_kvstore.cluster.redundancy import Redundancy
from holdfast_kvstore.cluster.spaces import SpaceSpec
from holdfast_kvstore.errors import NotFound
from holdfast_kvstore.objects.slices import CHUNK_BYTES
from holdfast_metanode.commands.spaces.fitted import add_fitted_spaces
from holdfast_metanode.commands.spaces.manage import remove_space, spec_of
from holdfast_metanode.commands.volumes import pools, reencode
from holdfast_metanode.state import recovery, tables
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.namespace.slice_users import owners_of
from holdfast_metanode.state.namespace.slices import Slices, find_slice
from holdfast_proto import command_pb2 as records
from holdfast_proto.recovery_pb2 import PoolName, Relocations, ReportedPool


def adopt_pools(change: Change, reported: Iterable[ReportedPool]) -> list[PoolName]:
    """Adds the reported pools that the restored state lacks, and returns the newly added ones. They
    are kept, even while empty, until `end_search` runs."""
    adopted = []
    for each in reported:
        name = each.tenant_number, each.redundancy
        known = catalog.find_pool(change.reader, *name)
        if not _may_adopt(change, each) or (known and known.spaces[0] > each.first_space):
            continue
        pool = records.PoolRecord(spaces=_add_spaces(change, each))
        if known is None:
            pool.slices = 1
            adopted.append(PoolName(tenant_number=name[0], redundancy=name[1]))
        else:  # The pool was removed after the backup, and later created again.
            pool.volumes, pool.slices = known.volumes, known.slices
            _replace_spaces(change, each.tenant_number, known, pool)
        change.writer.put(catalog.pool_key(*name), pool.SerializeToString())
    return adopted


def renumber_pools(change: Change, dropped: Container[int]) -> None:
    """Gives new spaces to the pools that were emptied and removed after the backup.

    They need new ones because data nodes never serve a dropped space again. `dropped` has the
    number of the first space of each such pool.
    """
    for key, value in list(change.reader.scan(tables.POOLS)):
        old = records.PoolRecord.FromString(value)
        if old.spaces[0] not in dropped:
            continue
        tenant, counters = change.tenant_of_number(tables.u32_of(key)), change.counters()
        largest = SpaceSpec.decode(change.space_of_number(tenant, old.spaces[-1]).spec)
        fresh = ReportedPool(
            tenant_number=tenant.number,
            redundancy=key[5:].decode(),
            first_space=counters.space_last + 1,
            size_classes=len(old.spaces),
            write_quorum=largest.write_quorum,
        )
        counters.space_last += fresh.size_classes
        change.put_counters(counters)
        new = records.PoolRecord(
            spaces=_add_spaces(change, fresh), volumes=old.volumes, slices=old.slices
        )
        _replace_spaces(change, tenant.number, old, new)
        change.writer.put(key, new.SerializeToString())


def _may_adopt(change: Change, pool: ReportedPool) -> bool:
    reader, numbers = change.reader, range(pool.first_space, pool.first_space + pool.size_classes)
    try:
        change.tenant_of_number(pool.tenant_number)
    except NotFound:
        return False
    has_slices = next(reader.scan(catalog.pool_key(pool.tenant_number, "")), None) is not None
    is_new = not any(reader.get(tables.u32_key(tables.SPACES, number)) for number in numbers)
    return has_slices and is_new and Redundancy.parse(pool.redundancy).owners <= change.map().width


def _add_spaces(change: Change, pool: ReportedPool) -> list[int]:
    tenant = change.tenant_of_number(pool.tenant_number)
    redundancy = Redundancy.parse(pool.redundancy)
    spaces = []
    for number, chunk_bytes in enumerate(CHUNK_BYTES[: pool.size_classes], pool.first_space):
        terms = pools.space_terms(tenant.number, redundancy, chunk_bytes)
        terms.write_quorum = min(terms.write_quorum, pool.write_quorum)
        spec = spec_of(terms, tenant.name, number)
        record = records.SpaceRecord(spec=spec.encode(), created_at_ms=change.now_ms, hidden=True)
        change.put_space(tenant.number, spec.name, number, record)
        spaces.append(number)
    counters = change.counters()
    counters.durable_spaces += len(spaces)
    counters.view_version += 1
    change.put_counters(counters)
    add_fitted_spaces(change, tenant.number, spaces)
    return spaces


def _replace_spaces(
    change: Change, tenant_number: int, old: records.PoolRecord, new: records.PoolRecord
) -> None:
    tenant = change.tenant_of_number(tenant_number)
    for number in old.spaces:
        remove_space(change, tenant, change.space_of_number(tenant, number))
    for owner in list(owners_of(change.reader, tenant_number)):
        if owner.spaces[:1] == old.spaces[:1]:
            reencode.set_spaces(change.writer, owner, new.spaces[: len(owner.spaces)])


def relocate(change: Change, items: Iterable[Relocations.Item]) -> None:
    """Records the pools in which lost slices were found, and restarts the re-encoding of their
    volumes and topics."""
    writer, record = change.writer, recovery.recovery_of(change.reader)
    slices, sources = Slices(writer, change.now_ms, 0), dict[tuple[int, str], str]()
    for item in items if record.is_searching else ():
        if (found := find_slice(writer, item.slice)) is None:
            continue
        tenant_number = found.tenant_number
        if catalog.find_pool(writer, tenant_number, item.found_in) is None:
            continue
        added = slices.relocate(item.slice, item.lost_in, item.found_in, record.is_recovering)
        if added is not None:
            catalog.count_in_pool(writer, tenant_number, item.found_in, slices=added)
            catalog.count_in_pool(writer, tenant_number, item.lost_in, slices=-1)
            sources[tenant_number, item.lost_in] = item.found_in
    for (tenant_number, redundancy), source in sorted(sources.items()):
        for owner in list(owners_of(writer, tenant_number)):
            if owner.redundancy == redundancy and owner.spaces:
                reencode.restart_change(writer, owner, source)


def end_search(change: Change) -> None:
    """Removes the adopted pools in which nothing was found. It does nothing in recovery mode."""
    record = recovery.recovery_of(change.reader)
    if record.is_recovering:
        return
    for pool in record.adopted_pools:
        catalog.count_in_pool(change.writer, pool.tenant_number, pool.redundancy, slices=-1)
    for tenant_number in sorted({pool.tenant_number for pool in record.adopted_pools}):
        pools.remove_unused_pools(change, tenant_number)
    record.is_searching = False
    del record.adopted_pools[:]
    recovery.put_recovery(change.writer, record)
