"""Garbage collection of layers, in steps of bounded work that change no volume's content."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from holdfast_kvstore.namespace.rows import INODE
from holdfast_kvstore.objects.limits import MERGED_TEXT_BYTES_MAX
from holdfast_metanode.state import tables
from holdfast_metanode.state.levels import rules_in
from holdfast_metanode.state.namespace.catalog import volume_of_id
from holdfast_metanode.state.namespace.comparison import content_digest
from holdfast_metanode.state.namespace.layers import (
    child_key,
    children_of,
    find_layer,
    get_layer,
    put_layer,
    stack_of,
)
from holdfast_metanode.state.namespace.rows import (
    WritableRows,
    extents_in,
    rows_prefix,
    update_index,
)
from holdfast_metanode.state.namespace.slices import Slices
from holdfast_metanode.store.interface import Reader, Writer
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns

_SEARCHED_LAYERS_MAX = 4096
_BUDGET = 2000


def sweep_layer(writer: Writer, slices: Slices, layer: int, budget: int) -> int:
    """Does one step for a queued layer, and returns the work done.

    A layer is unused if it has no references and is no clone's base. An unused layer is deleted if
    it has no children, and merged with its child if it has exactly one. Any other layer leaves the
    queue, and is queued again when it loses a reference or a child.
    """
    record = find_layer(writer, layer)
    children = list(islice(children_of(writer, layer), 2))
    if record is None or record.references or record.bases or len(children) > 1:
        writer.delete(tables.u64_key(tables.LAYER_QUEUE, layer))
        return 1
    if children:
        return _merge(writer, slices, layer, record, children[0], budget)
    prefix = rows_prefix(record.rows)
    rows = list(islice(writer.scan(prefix), budget))
    slices_max = slices.touched + budget
    for done, (key, value) in enumerate(rows):
        if slices.touched > slices_max:
            return done
        _drop_row(writer, slices, record, key[len(prefix) :], value)
    if len(rows) < budget:
        _remove(writer, layer, record)
        if record.index and (parent := get_layer(writer, record.parent)).index == record.index:
            parent.is_continued = False
            put_layer(writer, record.parent, parent)
        if record.parent:
            writer.put(tables.u64_key(tables.LAYER_QUEUE, record.parent), b"")
    return len(rows) + 1


def _merge(
    writer: Writer, slices: Slices, layer: int, record: records.LayerRecord, child: int, budget: int
) -> int:
    """Merges a layer with its only child, whose rows move down because they are usually fewer."""
    upper = get_layer(writer, child)
    prefix = rows_prefix(upper.rows)
    lower = WritableRows(writer, stack_of(writer, layer), slices, None)
    if record.has_paths and not upper.has_paths:
        record.has_paths = False
        put_layer(writer, layer, record)
    weight = 1 + lower.depth // 16
    rows_max = max(1, budget // weight)
    rows = list(islice(writer.scan(prefix), rows_max))
    slices_max = slices.touched + budget
    for done, (full_key, value) in enumerate(rows):
        if slices.touched > slices_max:
            return done * weight
        key = full_key[len(prefix) :]
        if not value:
            lower.delete(key)
        elif key[:1] == INODE:
            lower.put_inode(key, ns.Inode.FromString(value))
        else:
            lower.put(key, value)
        _drop_row(writer, slices, upper, key, value)
    if len(rows) < rows_max:
        # The child is now empty. The merged layer takes over the child's number, so that all
        # references to the child stay valid.
        _remove(writer, layer, record)
        writer.delete(child_key(layer, child))
        record.references, record.bases = upper.references, upper.bases
        record.base_origins.extend(upper.base_origins)
        record.is_continued = upper.is_continued and upper.index == record.index
        put_layer(writer, child, record)
    return len(rows) * weight + 1


def _drop_row(
    writer: Writer, slices: Slices, layer: records.LayerRecord, key: bytes, value: bytes | None
) -> None:
    slices.exchange(extents_in(key, value), b"")
    writer.delete(rows_prefix(layer.rows) + key)
    update_index(writer, layer, key, False)


def _remove(writer: Writer, layer: int, record: records.LayerRecord) -> None:
    writer.delete(tables.u64_key(tables.LAYERS, layer))
    writer.delete(tables.u64_key(tables.LAYER_QUEUE, layer))
    writer.delete(child_key(record.parent, layer))


def is_hidden(reader: Reader, layer: int, key: bytes) -> tuple[bool, int]:
    """Returns whether every volume and snapshot on top of `layer` has replaced or deleted its inode
    `key`, and the number of layers that were searched. A base counts if it may need the data."""
    row = reader.get(rows_prefix(get_layer(reader, layer).rows) + key) or b""
    is_small = ns.Inode.FromString(row).size <= MERGED_TEXT_BYTES_MAX
    keeps_bases = is_small and rules_in(reader).settles_merges

    def is_used(record: records.LayerRecord) -> bool:
        if record.references or not (record.bases and keeps_bases):
            return bool(record.references)
        # A clone whose origin is gone never merges again.
        orphans = (it.bases for it in record.base_origins if volume_of_id(reader, it.id) is None)
        return record.bases > sum(orphans)

    if is_used(get_layer(reader, layer)):
        return False, 1
    searched = 1
    pending = [children_of(reader, layer)]
    while pending and searched < _SEARCHED_LAYERS_MAX:
        child = next(pending[-1], None)
        if child is None:
            pending.pop()
            continue
        searched += 1
        record = get_layer(reader, child)
        if reader.get(rows_prefix(record.rows) + key) is None:
            if is_used(record):
                return False, searched
            pending.append(children_of(reader, child))
    return not pending, searched


def drop_if_hidden(writer: Writer, slices: Slices, row: records.LayerRow) -> int:
    """Releases the slices of an inode that no volume can see. Returns the work done.

    The inode's attributes stay, because the base of a clone may include it.
    """
    record = find_layer(writer, row.layer)
    if record is None:
        return 1
    hidden, searched = is_hidden(writer, row.layer, row.key)
    value = writer.get(key := rows_prefix(record.rows) + row.key) if hidden else None
    if hidden and not rules_in(writer).supports_merges:
        _drop_row(writer, slices, record, row.key, value)
    elif value and (inode := ns.Inode.FromString(value)).extents:
        slices.exchange(inode.extents, b"")
        inode.dropped_digest, inode.inline, inode.extents = content_digest(inode), b"", b""
        writer.put(key, inode.SerializeToString(deterministic=True))
    return searched


class HiddenRowScan:
    """Finds files in shared layers that every volume on top of them has deleted or replaced.

    A layer that two clones share is neither deleted nor merged, so such files would keep their data
    for as long as both clones exist. The scan loops over all layers without references, and pauses
    for `rest_ms` between passes. It only reads, and runs outside of Raft.
    """

    def __init__(self, rest_ms: int = 0) -> None:
        self._rest_ms = rest_ms
        self._next_pass_ms = 0
        self._layer = 0
        self._key = b""
        self._began_at = -1

    def step(self, reader: Reader, applied: int, now_ms: int = 0) -> list[records.LayerRow]:
        """Does a bounded part of the scan. A new pass begins only if the state has changed."""
        if not self._layer:
            if applied == self._began_at or now_ms < self._next_pass_ms:
                return []
            self._began_at = applied
        found: list[records.LayerRow] = []
        work = 0
        for layer_key, value in reader.scan(tables.LAYERS, self._layer.to_bytes(8, "big")):
            layer, record = tables.u64_of(layer_key), records.LayerRecord.FromString(value)
            if layer != self._layer:
                self._layer, self._key = layer, b""
            if work > _BUDGET:
                return found
            work += 1
            if record.references:
                continue
            for key, row in _candidates(reader, layer, record, self._key):
                self._key = key
                if work > _BUDGET + 1:
                    return found
                work += 1
                if extents_in(INODE, row):
                    hidden, searched = is_hidden(reader, layer, INODE + self._key)
                    work += searched
                    if hidden:
                        found.append(records.LayerRow(layer=layer, key=INODE + self._key))
        self._layer, self._key, self._next_pass_ms = 0, b"", now_ms + self._rest_ms
        return found


def _candidates(
    reader: Reader, layer: int, record: records.LayerRecord, start: bytes
) -> Iterator[tuple[bytes, bytes]]:
    """Yields a layer's inode keys from `start` on, each with its row if that may be hidden.

    If the layer has a child that is in use, a row can be hidden only if that child has the same
    key. Keys that the child lacks are then skipped, or yielded with an empty row.
    """
    prefix = rows_prefix(record.rows) + INODE
    child = next((get_layer(reader, it) for it in children_of(reader, layer)), None)
    if child is None or not child.references:
        yield from ((key[len(prefix) :], row) for key, row in reader.scan(prefix, start))
        return
    above = rows_prefix(child.rows) + INODE
    while (own := next(reader.scan(prefix, start), None)) is not None:
        key = own[0][len(prefix) :]
        if (other := next(reader.scan(above, key), None)) is None:
            return
        is_shared = other[0][len(above) :] == key
        yield key, own[1] if is_shared else b""
        start = key + b"\0" if is_shared else other[0][len(above) :]
