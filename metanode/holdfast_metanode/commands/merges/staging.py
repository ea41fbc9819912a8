"""Begins a merge, keeps the target's writers waiting, and switches the target to the result."""

from __future__ import annotations

from collections.abc import Iterator

from holdfast_kvstore.cluster.sites import not_now
from holdfast_kvstore.objects.limits import RESERVED_LAYERS
from holdfast_metanode.commands.merges.sides import Sides
from holdfast_metanode.commands.merges.step import Step
from holdfast_metanode.state.accounting.ledger import Ledger
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.namespace import bases, catalog, layers
from holdfast_metanode.state.namespace.change_log import ChangeLog
from holdfast_metanode.state.namespace.rows import CHANGE, READ_LEASE, rows_prefix
from holdfast_metanode.state.namespace.staged_merges import drop_merge
from holdfast_metanode.state.namespace.subtree_leases import SubtreeLeaseName, WritableSubtreeLeases
from holdfast_metanode.store.interface import Reader
from holdfast_proto import namespace_pb2 as ns

_WRITERS_TURN_MS = 500
"""The minimum pause after a long merge, before the next merge. It is longer than a
blocked writer's retry delay, so that the writer gets a turn."""
_LONG_MERGE_MS = 250
"""A shorter merge needs no such pause. Most merges that ask their client take several steps."""
_TRIMMED_AT_ONCE = 1024
"""Garbage collection trims the rest of the change log."""
_STAGED_FIELDS = (
    *("id", "tenant_number", "name", "redundancy", "versioning", "audit"),
    *("inode_last", "used_bytes", "files", "position"),
)


def check_turn(target: ns.VolumeRecord, now_ms: int) -> None:
    """Raises `not_now` just after a long merge, so that a series of merges starves no writer."""
    if 0 <= now_ms - target.long_merge_ended_ms < _WRITERS_TURN_MS:
        raise not_now(f"other merges into volume {target.name!r} are in progress")


def begin(change: Change, sides: Sides, digest: bytes) -> None:
    """Freezes the source's state, and creates the layers in which the merge is staged."""
    source, target = sides.source, sides.target
    writer, progress = change.writer, target.merge
    # A pull leaves a layer under the origin, as a clone does, and must not use up its reserve.
    reserve = RESERVED_LAYERS // 2 if sides.is_pull else RESERVED_LAYERS
    progress.digest, progress.clone_layer = digest, layers.freeze(writer, source, reserve)
    progress.clone_position = source.position
    layers.add_reference(writer, progress.clone_layer, 1)
    catalog.put_volume(writer, source)
    progress.base_layer = layers.create_layer(writer, sides.base.layer)
    if change.hot.rules.settles_merges:
        progress.settles, progress.began_at_ms = True, change.now_ms
        progress.source_id = source.id if sides.is_pull else _clone_id(writer, source)
        progress.source_state = source.position + source.hidden_changes
        progress.first_base.CopyFrom(sides.base)
    for field in _STAGED_FIELDS:
        setattr(progress.staged, field, getattr(target, field))
    if sides.is_pull:  # The next base has the origin's inodes, and draws from the clone's counter.
        progress.staged.inode_last = max(source.inode_last, target.inode_last)
    progress.staged.spaces.extend(target.spaces)
    frozen = layers.freeze(writer, target)
    progress.staged.layer = layers.create_layer(writer, frozen)
    progress.staged.private_rows = layers.create_layer(writer)
    progress.origin_layer, progress.origin_position = target.layer, target.position
    catalog.put_volume(writer, target)
    assert isinstance(writer, Ledger), "commands write through the ledger"
    # Charge the new layers to the tenant now. Their owner is found through the volume's record,
    # which no longer names them once the merge ends.
    writer.settle()


def _clone_id(reader: Reader, state: ns.VolumeRecord) -> int:
    return catalog.get_volume(reader, state.tenant_number, state.name).id


def is_valid(reader: Reader, sides: Sides) -> bool:
    """Returns whether the target and the base are as when the merge began. A restore changes the
    one, and a merge in the other direction changes the other."""
    target = sides.target
    progress, staged = target.merge, target.merge.staged
    return (
        (target.layer, target.position) == (progress.origin_layer, progress.origin_position)
        and (not progress.settles or sides.base == progress.first_base)
        and (target.redundancy, target.versioning) == (staged.redundancy, staged.versioning)
        and target.audit == staged.audit
        and target.leases == 1
        and layers.is_empty(reader, target.layer)
    )


def hold(change: Change, target: ns.VolumeRecord, seed: bytes) -> None:
    """Stores the merge's progress, and blocks the target's writers until the next step is due.

    To block them, the merge takes a subtree lease on the whole volume and recalls it at once. While
    the recall is pending, no mount gets a lease. If the merge's client stops, the recall times out
    and the writers continue.
    """
    leases = WritableSubtreeLeases(change.writer, target, change.appended_to)
    if not target.merge.lease:
        target.merge.lease = int.from_bytes(seed[:8]) | 1
        leases.put(READ_LEASE, SubtreeLeaseName(b"", target.merge.lease), ns.SubtreeLease())
        leases.recall(SubtreeLeaseName(b"", target.merge.lease))
    leases.extend(SubtreeLeaseName(b"", target.merge.lease))
    catalog.put_volume(change.writer, target)


def check_quotas(reader: Reader, target: ns.VolumeRecord) -> None:
    """Raises QuotaExceeded unless there is room for all changes together."""
    catalog.check_quotas(target, catalog.usage_of(reader, target.tenant_number), *_growth(target))


def copy_log(step: Step) -> Iterator[None]:
    """Writes the staged changes behind the end of the target's change log, where no reader looks
    before the switch. If the merge fails after all, the target's next changes overwrite them."""
    if step.is_refused or step.command.request.is_dry_run:
        return
    check_quotas(step.writer, step.sides.target)
    prefix = rows_prefix(step.sides.target.private_rows) + CHANGE
    for key, value in step.plan.items(CHANGE):
        step.writer.put(prefix + key, value)
        yield


def switch(change: Change, step: Step) -> None:
    """Replaces the target's state by the staged one, and advances the clone's base."""
    target = step.sides.target
    writer, progress, staged = change.writer, target.merge, target.merge.staged
    usage = catalog.usage_of(writer, target.tenant_number)
    catalog.count_usage(target, usage, *_growth(target))
    catalog.put_usage(writer, target.tenant_number, usage)
    trimmed, state_before = _TRIMMED_AT_ONCE, target.position + target.hidden_changes
    if not progress.settles:
        old, new = (rows_prefix(it.private_rows) + CHANGE for it in (staged, target))
        trimmed = len(changes := list(writer.scan(old)))
        for key, value in changes:
            writer.put(new + key[len(old) :], value)
    target.position, target.inode_last = staged.position, max(staged.inode_last, target.inode_last)
    target.hidden_changes += staged.hidden_changes
    ChangeLog(writer, target, change.now_ms).trim(trimmed)
    target.layer, staged.layer = staged.layer, target.layer
    clone, layer = step.clone, progress.clone_layer if step.is_whole else progress.base_layer
    clone.base_position = clone.position if step.sides.is_pull else progress.clone_position
    if progress.settles:
        _advance_base(step, layer, state_before)
    else:
        bases.set_base(writer, clone, layer)
    catalog.put_volume(writer, clone)


def _advance_base(step: Step, layer: int, target_state_before: int) -> None:
    clone, progress = step.clone, step.progress
    base = ns.Base()
    base.CopyFrom(progress.first_base)
    base.layer, merged = layer, None
    if step.sides.is_pull:
        base.clone_position = clone.position
        clone.hidden_changes += 1  # A review was against the base before.
        is_merged = clone.HasField("merged_state") and clone.merged_state == target_state_before
        if is_merged and progress.first_base.layer == clone.base_layer:
            merged = clone.position + clone.hidden_changes
    else:
        base.origin_position = step.origin.position
        merged = progress.source_state if step.is_whole else None
        if step.selection.is_everything:
            step.outcome.source_state = f"{clone.id:x}-{progress.source_state:x}"
    clone.ClearField("merged_state")
    if merged is not None:
        clone.merged_state = merged
    bases.advance_base(step.writer, clone, step.origin, base)


def end(change: Change, target: ns.VolumeRecord) -> None:
    """Unblocks the target's writers, and drops whatever is still staged."""
    leases = WritableSubtreeLeases(change.writer, target, change.appended_to)
    if leases.find(name := SubtreeLeaseName(b"", target.merge.lease), [READ_LEASE]) is not None:
        leases.remove(READ_LEASE, name)
        if change.now_ms - target.merge.began_at_ms >= _LONG_MERGE_MS:
            target.long_merge_ended_ms = change.now_ms
    drop_merge(change.writer, target)
    catalog.put_volume(change.writer, target)


def _growth(target: ns.VolumeRecord) -> tuple[int, int]:
    staged = target.merge.staged
    return staged.used_bytes - target.used_bytes, staged.files - target.files
