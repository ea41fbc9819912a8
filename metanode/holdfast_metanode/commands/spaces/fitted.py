"""Adds hidden spaces for the fitted size classes, whose shards fill whole flash pages.

Pools and the caches of sites have these as well as the standard classes. Records of volumes and
topics list only the standard classes.
"""

from __future__ import annotations

from collections.abc import MutableSequence
from dataclasses import replace

from holdfast_kvstore.cluster.spaces import SpaceSpec
from holdfast_kvstore.objects.slices import FITTED_CHUNK_BYTES, STANDARD_CLASSES
from holdfast_metanode.state import tables
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.sites import records as sites
from holdfast_proto import command_pb2 as records


def add_fitted_spaces(change: Change, tenant_number: int, spaces: MutableSequence[int]) -> None:
    """Appends spaces for the fitted size classes to `spaces`, if that has all standard classes and
    the feature level allows it.

    They copy the settings of the last standard space, so they require nothing new of the cluster.
    """
    if len(spaces) != STANDARD_CLASSES or not change.rules().adds_fitted_spaces:
        return
    tenant, counters = change.tenant_of_number(tenant_number), change.counters()
    model = SpaceSpec.decode(change.space_of_number(tenant, spaces[-1]).spec)
    for chunk_bytes in FITTED_CHUNK_BYTES:
        counters.space_last += 1
        counters.durable_spaces += model.is_durable
        name = f"{model.name.partition('/')[0]}/{chunk_bytes}"
        spec = replace(model, name=name, number=counters.space_last, block_bytes=chunk_bytes)
        record = records.SpaceRecord(spec=spec.encode(), created_at_ms=change.now_ms, hidden=True)
        change.put_space(tenant_number, name, spec.number, record)
        spaces.append(spec.number)
    counters.view_version += 1
    change.put_counters(counters)


def add_all_fitted_spaces(change: Change) -> None:
    """Gives the fitted classes to the pools and caches that were created at a lower level."""
    for key, value in list(change.reader.scan(tables.POOLS)):
        pool = records.PoolRecord.FromString(value)
        add_fitted_spaces(change, int.from_bytes(key[1:5], "big"), pool.spaces)
        change.writer.put(key, pool.SerializeToString())
    for volume, shared in sites.shared_volumes(change.reader):
        add_fitted_spaces(change, volume.tenant_number, shared.cache_spaces)
        sites.put_shared(change.writer, shared)
