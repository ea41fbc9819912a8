"""Estimates the space that the home cannot free, because a replica is behind."""

from __future__ import annotations

from collections import Counter
from itertools import islice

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
_CLONES_MAX, _SEARCHED_MAX = 32, 4096
"""Limits on the search for clones. If it misses a clone, that clone's data may count as held."""
_SHARED_SLICES_MAX = 1 << 18


class HeldSpace:
    """Adds up, a page at a time, the data that only the state of one replica refers to."""

    def __init__(self, volume_id: int, site: str) -> None:
        self.nbytes = 0
        self._id, self._site, self._cursor = volume_id, site, INODE
        self._clones: list[int] | None = None
        self._references = Counter[bytes]()
        """The number of references found so far to each slice that several files share."""

    def step(self, reader: Reader) -> bool:
        volume = catalog.volume_of_id(reader, self._id)
        export = records.export_of(reader, self._id, self._site)
        held = [layer for layer in (export.base_layer, export.round.record.layer) if layer]
        if volume is None or not held:
            return False
        used = _layers_in_use(reader, volume, {export.position, export.round.record.position})
        used.update(self._layers_of_clones(reader, volume))
        held_rows = [Rows(reader, stack_of(reader, layer)) for layer in held]
        used_rows, work = [Rows(reader, stack_of(reader, layer)) for layer in used], 0
        for key in changed_keys(reader, [*held, volume.layer], self._cursor):
            if key[:1] != INODE:
                break
            found, self._cursor = _slices(reader, held_rows, key), key
            for slice_id in found and found - _slices(reader, used_rows, key):
                self._count(reader, slice_id)
            if inline := _inline_data(held_rows, key):
                self.nbytes += sum(map(len, inline - _inline_data(used_rows, key)))
            if (work := work + len(used) + len(found)) >= _PAGE_WORK:
                return True
        return False

    def _count(self, reader: Reader, slice_id: bytes) -> None:
        record, references = find_slice(reader, slice_id), self._references.pop(slice_id, 0) + 1
        if record is not None and record.references == references:
            self.nbytes += slice_bytes(record.SerializeToString())
        elif len(self._references) < _SHARED_SLICES_MAX:
            self._references[slice_id] = references

    def _layers_of_clones(self, reader: Reader, volume: ns.VolumeRecord) -> list[int]:
        if self._clones is None:
            volumes = islice(catalog.scan_volumes(reader, volume.tenant_number), _SEARCHED_MAX)
            clones = (it.id for it in volumes if it.origin.partition("@")[0] == volume.name)
            self._clones = list(islice(clones, _CLONES_MAX))
        return [it.layer for number in self._clones if (it := catalog.volume_of_id(reader, number))]


def _layers_in_use(reader: Reader, volume: ns.VolumeRecord, positions: set[int]) -> set[int]:
    """Returns the layers of the volume, and of the snapshots just before and after `positions`.

    Other snapshots need no check: if any snapshot shares a row with the state at a position, then
    one of the two nearest snapshots does too.
    """
    snapshots = catalog.scan_volumes(reader, volume.tenant_number, volume.name)
    ordered, found = sorted((it.position, it.layer) for it in snapshots), {volume.layer}
    for position in positions:
        found.update([layer for at, layer in ordered if at <= position][-1:])
        found.update([layer for at, layer in ordered if at > position][:1])
    return found


def _slices(reader: Reader, states: list[Rows], key: bytes) -> set[bytes]:
    extents = (flattened(reader, extents_in(key, rows.get(key))) for rows in states)
    return {slice_id for packed in extents for slice_id in slice_ids(packed)}


def _inline_data(states: list[Rows], key: bytes) -> set[bytes]:
    """Returns the contents of a file that is small enough to lie in the metadata store."""
    return {ns.Inode.FromString(rows.get(key) or b"").inline for rows in states} - {b""}
