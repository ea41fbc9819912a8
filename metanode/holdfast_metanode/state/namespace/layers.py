"""The forest of layers that volumes, snapshots and clones share.

A volume writes to a layer of its own, which has no children. A snapshot or clone freezes that
layer and starts new ones on top of it, which takes constant time.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from holdfast_kvstore.errors import QuotaExceeded
from holdfast_kvstore.namespace.tree import Tree
from holdfast_kvstore.objects.limits import CLONE_LAYERS_MAX, LAYERS_MAX, RESERVED_LAYERS
from holdfast_metanode.state import tables
from holdfast_metanode.state.levels import rules_in
from holdfast_metanode.state.namespace.rows import (
    Indexed,
    ScatteredRows,
    Stack,
    ancestors,
    is_indexed,
    rows_prefix,
)
from holdfast_metanode.store.interface import Reader, Writer
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns

_NO_LAYER = records.LayerRecord()

_BASE_ORIGINS_MAX = 16


def next_id(writer: Writer) -> int:
    """Returns a new number for a volume, snapshot or layer."""
    number = int.from_bytes(writer.get(tables.NAMESPACE_ID_LAST) or b"", "big") + 1
    writer.put(tables.NAMESPACE_ID_LAST, number.to_bytes(8, "big"))
    return number


def find_layer(reader: Reader, layer: int) -> records.LayerRecord | None:
    """Returns the record of a layer, or None."""
    data = reader.get(tables.u64_key(tables.LAYERS, layer))
    return None if data is None else records.LayerRecord.FromString(data)


def get_layer(reader: Reader, layer: int) -> records.LayerRecord:
    """Returns the record of a layer that exists."""
    record = find_layer(reader, layer)
    assert record is not None, "a layer that is referred to exists"
    return record


def put_layer(writer: Writer, layer: int, record: records.LayerRecord) -> None:
    """Stores a layer and lists it among its parent's children."""
    writer.put(tables.u64_key(tables.LAYERS, layer), record.SerializeToString())
    if record.parent:
        writer.put(child_key(record.parent, layer), b"")


def child_key(parent: int, child: int) -> bytes:
    """Returns the key that lists `child` under `parent`."""
    return tables.u64_key(tables.LAYER_CHILDREN, parent) + child.to_bytes(8, "big")


def children_of(reader: Reader, layer: int) -> Iterator[int]:
    """Yields the layers directly on top of `layer`."""
    for key, _ in reader.scan(tables.u64_key(tables.LAYER_CHILDREN, layer)):
        yield int.from_bytes(key[9:], "big")


def stack_of(reader: Reader, layer: int) -> Stack:
    """Returns what `Rows` needs to read a layer and all layers below it."""
    stack: list[int | Indexed] = []
    for number, record in ancestors(reader, layer):
        if not record.index:
            stack.append(record.rows)
            continue
        stack.append(Indexed(number, record))
        if is_indexed(record):
            break
    return stack


def tree_of(reader: Reader, layer: int, volume: ns.VolumeRecord) -> Tree:
    """Returns the content of a layer, for scattered lookups. `volume` names it in errors."""
    return Tree(ScatteredRows(reader, stack_of(reader, layer)), volume)


def is_empty(reader: Reader, layer: int) -> bool:
    """Returns whether a layer has no rows of its own."""
    return next(reader.scan(rows_prefix(get_layer(reader, layer).rows)), None) is None


def unshared_layers(reader: Reader, tops: Sequence[int]) -> tuple[list[records.LayerRecord], int]:
    """Returns the layers that only some of the stacks `tops` contain, and the highest layer that
    all of them contain, or 0.

    A row can differ between `tops` only if it lies in one of the unshared layers.
    """
    unshared = []
    heads = {top: get_layer(reader, top) if top else _NO_LAYER for top in tops}
    while len(heads) > 1:
        # `rows` falls down a stack, so no other head rests on the one with the highest.
        record = heads.pop(max(heads, key=lambda it: heads[it].rows))
        unshared.append(record)
        heads[record.parent] = get_layer(reader, record.parent) if record.parent else _NO_LAYER
    return unshared, next(iter(heads))


def create_layer(writer: Writer, parent: int = 0, *, is_imported: bool = False) -> int:
    """Creates an empty layer with one reference, and returns its number.

    `is_imported` says that its rows will come from another site, and not from an editor.
    """
    layer = next_id(writer)
    record = records.LayerRecord(parent=parent, rows=layer, references=1)
    record.has_paths = bool(parent) and not is_imported and rules_in(writer).supports_merges
    put_layer(writer, layer, record)
    # Indexes need level 9, and the census row exists only from that level on. Layers from before
    # that level are queued by the census.
    if parent and writer.get(tables.CENSUS) is not None:
        queue_for_indexing(writer, layer)
    return layer


def queue_for_indexing(writer: Writer, layer: int) -> None:
    """Makes garbage collection index the layers beneath `layer`."""
    writer.put(tables.u64_key(tables.INDEX_QUEUE, layer), b"")


def mark_branch(writer: Writer, layer: int) -> None:
    """Notes that a layer is the first of a clone, or its first after a rollback."""
    record = get_layer(writer, layer)
    record.is_branch = True
    put_layer(writer, layer, record)


def add_reference(writer: Writer, layer: int, change: int) -> None:
    """Adds `change` to a layer's references, and queues it for garbage collection at 0."""
    record = get_layer(writer, layer)
    record.references += change
    put_layer(writer, layer, record)
    if not record.references:
        writer.put(tables.u64_key(tables.LAYER_QUEUE, layer), b"")


def add_base(writer: Writer, layer: int, change: int, origin_id: int) -> None:
    """Adds `change` to the number of clones whose base a layer is."""
    record = get_layer(writer, layer)
    record.bases += change
    origins = record.base_origins
    if known := next((it for it in origins if it.id == origin_id), None):
        known.bases += change
        if not known.bases:
            origins.remove(known)
    elif change > 0 and len(origins) < _BASE_ORIGINS_MAX and rules_in(writer).settles_merges:
        origins.add(id=origin_id, bases=change)
    put_layer(writer, layer, record)
    if not (record.bases or record.references):
        writer.put(tables.u64_key(tables.LAYER_QUEUE, layer), b"")


def freeze(writer: Writer, volume: ns.VolumeRecord, reserve: int = RESERVED_LAYERS) -> int:
    """Returns a layer with the present content of `volume` that is never written to again.

    This may change `volume.layer`. Raises QuotaExceeded before it changes anything. `reserve`
    is how many layers the volume may have beyond the limit for clones.
    """
    if volume.snapshot:
        return volume.layer
    frozen, top = volume.layer, get_layer(writer, volume.layer)
    if top.parent and is_empty(writer, frozen):
        return top.parent
    if rules_in(writer).reserves_layers:
        if _has_layers(writer, frozen, CLONE_LAYERS_MAX + reserve):
            raise QuotaExceeded(
                f"volume {volume.name!r} rests on {CLONE_LAYERS_MAX + reserve} states that its "
                "clones and snapshots keep, which is the limit: find old clones with `holdfast "
                "volume list`, and remove them with `holdfast volume delete`, or let them expire "
                "with `holdfast volume update CLONE --expires-in TIME`"
            )
    elif _has_layers(writer, frozen, LAYERS_MAX):
        raise QuotaExceeded(
            f"volume {volume.name!r} rests on {LAYERS_MAX} different snapshots and clone points, "
            "which is the limit: delete some snapshots or clones, or clone an existing snapshot"
        )
    volume.layer = create_layer(writer, frozen)
    add_reference(writer, frozen, -1)
    return frozen


def _has_layers(reader: Reader, top: int, count: int) -> bool:
    """Returns whether a stack has at least `count` layers."""
    for seen, (_, record) in enumerate(ancestors(reader, top), 1):
        if seen >= count:
            return True
        # A stack only shrinks beneath a layer, so the stored depth is an upper bound.
        if record.depth and seen + record.depth < count:
            break
    return False
