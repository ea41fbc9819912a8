"""Finds the pools that changes of redundancy have left behind. No current file needs them."""

from __future__ import annotations

from dataclasses import dataclass

from holdfast_metanode.state import tables
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.namespace.slice_copies import queued_owners
from holdfast_metanode.store.interface import Reader
from holdfast_proto import command_pb2 as records
from holdfast_proto.reencoding_pb2 import ReencodingRecord


@dataclass(frozen=True, slots=True)
class FormerPool:
    """A pool without volumes or topics, whose tenant has no unfinished re-encoding."""

    tenant_number: int
    redundancy: str
    record: records.PoolRecord


def former_pools(reader: Reader) -> list[FormerPool]:
    """Returns the former pools of all tenants."""
    table, changing = tables.REENCODINGS, {tenant for tenant, _ in queued_owners(reader)}
    names: set[tuple[int, str]] = set()
    for key, value in reader.scan(table):
        if (tenant_number := int.from_bytes(key[len(table) : -8])) not in changing:
            record = ReencodingRecord.FromString(value)
            names.update((tenant_number, name) for name in (*record.former, *record.kept))
    pools = ((name, catalog.find_pool(reader, *name)) for name in sorted(names))
    return [FormerPool(*name, pool) for name, pool in pools if pool and not pool.volumes]


def former_spaces(reader: Reader) -> frozenset[int]:
    """Returns the numbers of the spaces of `former_pools`."""
    return frozenset(number for pool in former_pools(reader) for number in pool.record.spaces)
