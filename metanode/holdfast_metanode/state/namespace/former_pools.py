"""Finds the pools that changes of redundancy have left behind. No current file needs them."""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass

from holdfast_metanode.state import tables
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.namespace.slice_copies import queued_owners
from holdfast_metanode.store.interface import Reader
from holdfast_proto import command_pb2 as records
from holdfast_proto.reencoding_pb2 import ReencodeSlices, ReencodingRecord


@dataclass(frozen=True, slots=True)
class FormerPool:
    """A pool without volumes or topics, whose tenant has no unfinished re-encoding."""

    tenant_number: int
    redundancy: str
    record: records.PoolRecord
    releases: list[ReencodeSlices]
    """The commands that release the pool, one for each finished re-encoding that still keeps it for
    0.2.0 clients."""

    @property
    def is_empty(self) -> bool:
        return self.record.slices == len(self.releases)


def former_pools(reader: Reader) -> list[FormerPool]:
    """Returns the former pools of all tenants."""
    table, changing = tables.REENCODINGS, {tenant for tenant, _ in queued_owners(reader)}
    releases: dict[tuple[int, str], list[ReencodeSlices]] = defaultdict(list)
    for key, value in reader.scan(table):
        tenant_number, owner = int.from_bytes(key[len(table) : -8]), int.from_bytes(key[-8:])
        record = ReencodingRecord.FromString(value)
        step = ReencodeSlices(
            tenant_number=tenant_number, owner=owner, serial=record.serial, releases_pools=True
        )
        for name in () if tenant_number in changing else {*record.former, *record.kept}:
            releases[tenant_number, name] += [step] if name in record.kept else []
    pools = ((name, catalog.find_pool(reader, *name)) for name in sorted(releases))
    return [FormerPool(*name, it, releases[name]) for name, it in pools if it and not it.volumes]


def former_spaces(reader: Reader) -> frozenset[int]:
    """Returns the numbers of the spaces of `former_pools`."""
    return frozenset(number for pool in former_pools(reader) for number in pool.record.spaces)
