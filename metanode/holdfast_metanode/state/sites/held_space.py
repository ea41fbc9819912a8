"""Estimates the flash that the home cannot free, because a replica is behind."""

from __future__ import annotations

from holdfast_kvstore.namespace.rows import INODE
from holdfast_kvstore.objects.extents import slice_ids
from holdfast_metanode.state.accounting.owners import slice_bytes
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.namespace.extent_pages import flattened
from holdfast_metanode.state.namespace.layers import stack_of
from holdfast_metanode.state.namespace.rows import Rows, extents_in
from holdfast_metanode.state.namespace.slices import find_slice
from holdfast_metanode.state.sites import records
from holdfast_metanode.state.sites.differences import changed_keys
from holdfast_metanode.store.interface import Reader
from holdfast_proto import namespace_pb2 as ns

_PAGE_WORK = 500
"""Rows and slices."""


def held_after(reader: Reader, volume_id: int, site: str, cursor: bytes) -> tuple[int, bytes]:
    """Returns the bytes held for the next files, and the next cursor. The first and last are empty.

    It counts the slices that only a replica's state refers to, and does not look into clones.
    """
    volume, export = (
        catalog.volume_of_id(reader, volume_id),
        records.export_of(reader, volume_id, site),
    )
    held = [layer for layer in (export.base_layer, export.round.record.layer) if layer]
    if volume is None or not held:
        return 0, b""
    used = _layers_in_use(reader, volume, {export.position, export.round.record.position})
    held_rows, used_rows = ([Rows(reader, stack_of(reader, n)) for n in it] for it in (held, used))
    nbytes = work = 0
    for key in changed_keys(reader, [*held, volume.layer], cursor or INODE):
        if key[:1] != INODE:
            break
        found = _slices(reader, held_rows, key)
        for slice_id in found and found - _slices(reader, used_rows, key):
            if (record := find_slice(reader, slice_id)) and record.references == 1:
                nbytes += slice_bytes(record.SerializeToString())
        if (work := work + 1 + len(found)) >= _PAGE_WORK:
            return nbytes, key
    return nbytes, b""


def _layers_in_use(reader: Reader, volume: ns.VolumeRecord, positions: set[int]) -> set[int]:
    """If any snapshot has a row of the state at a position, then one next to that position has."""
    snapshots = catalog.scan_volumes(reader, volume.tenant_number, volume.name)
    ordered, found = sorted((it.position, it.layer) for it in snapshots), {volume.layer}
    for position in positions:
        found.update([layer for at, layer in ordered if at <= position][-1:])
        found.update([layer for at, layer in ordered if at > position][:1])
    return found


def _slices(reader: Reader, states: list[Rows], key: bytes) -> set[bytes]:
    extents = (flattened(reader, extents_in(key, rows.get(key))) for rows in states)
    return {slice_id for packed in extents for slice_id in slice_ids(packed)}
