"""The base of a clone: the last state that it shares with its origin.

A merge or a pull sets a new base. A rollback of either volume can undo that merge or pull, and the
base before it then holds again. So a clone keeps each base that some snapshot would bring back.
"""

from __future__ import annotations

from collections.abc import Sequence

from holdfast_metanode.state.namespace import catalog, layers
from holdfast_metanode.store.interface import Reader, Writer
from holdfast_proto import namespace_pb2 as ns

_KEPT_MAX = 16
"""The most bases of a clone, and the most ranges in `undone`. Beyond it, a rollback may bring back
an older base than it needs to. A merge then compares work again that it has merged before."""


def base_of(reader: Reader, clone: ns.VolumeRecord, state: ns.VolumeRecord) -> ns.Base:
    """Returns the base of `state`, which is `clone` or one of its snapshots."""
    origin = catalog.volume_of_id(reader, clone.origin_id) if clone.earlier_bases else None
    bases = _bases(clone)
    return bases[_holding(bases, origin, state)]


def has_pulled_since(clone: ns.VolumeRecord, state: ns.VolumeRecord, base: ns.Base) -> bool:
    """Returns whether `state` has a pull that is newer than its base. That happens if a rollback of
    the origin has undone the merge before that pull."""
    pulls = (it.clone_position for it in _bases(clone))
    return any(it > base.clone_position and _has_change(state, it) for it in pulls)


def base_layers(clone: ns.VolumeRecord) -> list[int]:
    """Returns the layer of each base that a volume keeps."""
    return [it.layer for it in _bases(clone) if it.layer]


def set_base(writer: Writer, clone: ns.VolumeRecord, layer: int) -> None:
    """Replaces all bases of a clone by `layer`, or by none if it is 0. The caller stores it."""
    _store(writer, clone, [ns.Base(layer=layer)])


def advance_base(
    writer: Writer, clone: ns.VolumeRecord, origin: ns.VolumeRecord, base: ns.Base
) -> None:
    """Sets the base after a merge or pull. The caller stores the clone's record."""
    bases = [*_bases(clone), base]
    needed = {len(bases) - 1}
    if origin.snapshots:
        snapshots = catalog.scan_volumes(writer, origin.tenant_number, origin.name)
        needed |= {_holding(bases, it, clone) for it in snapshots}
    if clone.snapshots:
        snapshots = catalog.scan_volumes(writer, clone.tenant_number, clone.name)
        needed |= {_holding(bases, origin, it) for it in snapshots}
    oldest, *later = (bases[it] for it in sorted(needed))
    _store(writer, clone, [oldest, *later[1 - _KEPT_MAX :]])


def forget_bases(record: ns.VolumeRecord) -> None:
    """Removes the bases from a copy of a volume's record, which holds no references to them."""
    record.base_layer = 0
    record.ClearField("base")
    record.ClearField("earlier_bases")


def note_rollback(volume: ns.VolumeRecord, snapshot: ns.VolumeRecord) -> None:
    """Records which of a volume's changes are undone once it has returned to `snapshot`."""
    undone = [*snapshot.undone, ns.PositionGap(after=snapshot.position, until=volume.position)]
    if len(undone) > _KEPT_MAX:
        undone[:2] = [ns.PositionGap(after=undone[0].after, until=undone[1].until)]
    del volume.undone[:]
    volume.undone.extend(undone)


def _bases(clone: ns.VolumeRecord) -> list[ns.Base]:
    newest = ns.Base(layer=clone.base_layer)
    newest.MergeFrom(clone.base)
    return [*clone.earlier_bases, newest]


def _holding(
    bases: Sequence[ns.Base], origin: ns.VolumeRecord | None, clone: ns.VolumeRecord
) -> int:
    """Returns the index of the newest base that holds for these two states."""
    for index, base in reversed(list(enumerate(bases))):
        is_in_origin = origin is None or _has_change(origin, base.origin_position)
        if is_in_origin and _has_change(clone, base.clone_position):
            return index
    return 0


def _has_change(state: ns.VolumeRecord, position: int) -> bool:
    is_undone = any(it.after < position <= it.until for it in state.undone)
    return position <= state.position and not is_undone


def _store(writer: Writer, clone: ns.VolumeRecord, bases: Sequence[ns.Base]) -> None:
    *earlier, newest = bases
    for layer in filter(None, (it.layer for it in bases)):
        layers.add_base(writer, layer, 1, clone.origin_id)
    for layer in base_layers(clone):
        layers.add_base(writer, layer, -1, clone.origin_id)
    forget_bases(clone)
    clone.base_layer = newest.layer
    clone.earlier_bases.extend(earlier)
    if newest.origin_position or newest.clone_position:
        clone.base.origin_position = newest.origin_position
        clone.base.clone_position = newest.clone_position
