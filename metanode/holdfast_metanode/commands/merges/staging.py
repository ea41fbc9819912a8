"""Begins a merge, keeps the origin's writers waiting, and switches the origin to the result."""

from __future__ import annotations

from holdfast_kvstore.cluster.sites import not_now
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
"""The minimum pause after a merge of several steps, before the next merge. It is longer than a
blocked writer's retry delay, so that the writer gets a turn."""
_STAGED_FIELDS = (
    *("id", "tenant_number", "name", "redundancy", "versioning", "audit"),
    *("inode_last", "used_bytes", "files", "position"),
)


def check_turn(origin: ns.VolumeRecord, now_ms: int) -> None:
    """Raises `not_now` just after a long merge, so that a series of merges starves no writer."""
    if 0 <= now_ms - origin.long_merge_ended_ms < _WRITERS_TURN_MS:
        raise not_now(f"other merges into volume {origin.name!r} are in progress")


def begin(change: Change, origin: ns.VolumeRecord, source: ns.VolumeRecord, digest: bytes) -> None:
    """Freezes the clone's state, and creates the layers in which the merge is staged."""
    writer, progress = change.writer, origin.merge
    progress.digest, progress.source_layer = digest, layers.freeze(writer, source)
    progress.source_position = source.position
    layers.add_reference(writer, progress.source_layer, 1)
    catalog.put_volume(writer, source)
    clone = catalog.get_volume(writer, source.tenant_number, source.name)
    progress.base_layer = layers.create_layer(writer, clone.base_layer)
    for field in _STAGED_FIELDS:
        setattr(progress.staged, field, getattr(origin, field))
    progress.staged.spaces.extend(origin.spaces)
    frozen = layers.freeze(writer, origin)
    progress.staged.layer = layers.create_layer(writer, frozen)
    progress.staged.private_rows = layers.create_layer(writer)
    progress.target_layer, progress.target_position = origin.layer, origin.position
    catalog.put_volume(writer, origin)
    assert isinstance(writer, Ledger), "commands write through the ledger"
    # Charge the new layers to the tenant now. Their owner is found through the volume's record,
    # which no longer names them once the merge ends.
    writer.settle()


def is_valid(reader: Reader, origin: ns.VolumeRecord) -> bool:
    """Returns whether the origin is unchanged since the merge began. A restore changes it."""
    progress, staged = origin.merge, origin.merge.staged
    return (
        (origin.layer, origin.position) == (progress.target_layer, progress.target_position)
        and (origin.redundancy, origin.versioning) == (staged.redundancy, staged.versioning)
        and origin.audit == staged.audit
        and origin.leases == 1
        and layers.is_empty(reader, origin.layer)
    )


def hold(change: Change, origin: ns.VolumeRecord, seed: bytes) -> None:
    """Stores the merge's progress, and blocks the origin's writers until the next step is due.

    To block them, the merge takes a subtree lease on the whole volume and recalls it at once. While
    the recall is pending, no mount gets a lease. If the merge's client stops, the recall times out
    and the writers continue.
    """
    leases = WritableSubtreeLeases(change.writer, origin, change.appended_to)
    if not origin.merge.lease:
        origin.merge.lease = int.from_bytes(seed[:8]) | 1
        leases.put(READ_LEASE, SubtreeLeaseName(b"", origin.merge.lease), ns.SubtreeLease())
        leases.recall(SubtreeLeaseName(b"", origin.merge.lease))
    leases.extend(SubtreeLeaseName(b"", origin.merge.lease))
    catalog.put_volume(change.writer, origin)


def check_quotas(reader: Reader, origin: ns.VolumeRecord) -> None:
    """Raises QuotaExceeded unless there is room for all changes together."""
    catalog.check_quotas(origin, catalog.usage_of(reader, origin.tenant_number), *_growth(origin))


def switch(
    change: Change, origin: ns.VolumeRecord, clone: ns.VolumeRecord, *, is_whole: bool
) -> None:
    """Replaces the origin's state by the staged one, and advances the clone's base."""
    writer, progress, staged = change.writer, origin.merge, origin.merge.staged
    usage = catalog.usage_of(writer, origin.tenant_number)
    catalog.count_usage(origin, usage, *_growth(origin))
    catalog.put_usage(writer, origin.tenant_number, usage)
    source, target = (rows_prefix(it.private_rows) + CHANGE for it in (staged, origin))
    changes = list(writer.scan(source))
    for key, value in changes:
        writer.put(target + key[len(source) :], value)
    origin.position, origin.inode_last = staged.position, max(staged.inode_last, origin.inode_last)
    origin.hidden_changes += staged.hidden_changes
    ChangeLog(writer, origin, change.now_ms).trim(len(changes))
    origin.layer, staged.layer = staged.layer, origin.layer
    bases.set_base(writer, clone, progress.source_layer if is_whole else progress.base_layer)
    clone.base_position = progress.source_position
    catalog.put_volume(writer, clone)


def end(change: Change, origin: ns.VolumeRecord) -> None:
    """Unblocks the origin's writers, and drops whatever is still staged."""
    leases = WritableSubtreeLeases(change.writer, origin, change.appended_to)
    if leases.find(name := SubtreeLeaseName(b"", origin.merge.lease), [READ_LEASE]) is not None:
        leases.remove(READ_LEASE, name)
        origin.long_merge_ended_ms = change.now_ms
    drop_merge(change.writer, origin)
    catalog.put_volume(change.writer, origin)


def _growth(origin: ns.VolumeRecord) -> tuple[int, int]:
    staged = origin.merge.staged
    return staged.used_bytes - origin.used_bytes, staged.files - origin.files
