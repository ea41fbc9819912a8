"""Changes which site is the home of a volume: by a move, or by the promotion of a replica."""

from __future__ import annotations

from holdfast_kvstore.cluster.sites import ABSENCE_MS, READ_LEASE_MS, not_now
from holdfast_kvstore.errors import FailedPrecondition
from holdfast_metanode.commands.sites import copies, purges
from holdfast_metanode.commands.sites.exports import drop_export
from holdfast_metanode.commands.sites.policies import adopt_rules, bind_diverged
from holdfast_metanode.commands.volumes.reencode import inherit_change
from holdfast_metanode.state import tables
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.namespace import bases, catalog, layers
from holdfast_metanode.state.namespace.catalog import update_settings
from holdfast_metanode.state.namespace.editor import queue_orphans
from holdfast_metanode.state.namespace.uploads import schedule_uploads
from holdfast_metanode.state.sites import diverged, records, replica_snapshots
from holdfast_metanode.state.sites.gate import (
    check_not_suspended,
    check_served,
    recall_leases,
    still_leased,
)
from holdfast_metanode.state.sites.residency import why_not_movable
from holdfast_metanode.state.triggers import keep_change_log
from holdfast_metanode.store.interface import Writer
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import sites_pb2 as pb

_PROMOTION_EPOCHS = 1 << 20
"""A promotion advances the sharing's epoch to a multiple of this. A move adds only 1, so the result
exceeds any epoch that the old home has reached unseen."""
_SKIPPED_NUMBERS = 1 << 32
"""A promotion advances the volume's counters by this much. It thus reuses no ETag, version or inode
number of a change that never reached the replica."""
_CLOCK_SKEW_MS = 2_000


def hand_over(change: Change, command: pb.SiteCommand) -> None:
    """Gives the volume to the site that has stored its final round. This site becomes a replica."""
    writer, site = change.writer, command.site
    volume, shared = records.get_shared(writer, command.volume)
    final, old = records.export_of(writer, volume.id, site).round, shared.sharing
    is_frozen = change.now_ms < shared.frozen_until_ms and old.moving_to == site
    if volume.is_away or not is_frozen or not final.is_final or final.point != command.point:
        raise FailedPrecondition("the final round of the move took too long, and starts again")
    check_served(writer, volume, change.now_ms)
    if why := why_not_movable(shared):
        raise not_now(why)
    if holder := next(records.read_leases(writer, volume.id), None):
        raise still_leased(volume, holder.site)
    replica = pb.Replica(point=final.point, layer=final.record.layer, head=final)
    replica.head.record.private_rows, replica.head.is_final = 0, False
    replica.home_position = volume.position
    layers.add_reference(writer, replica.layer, 2)
    local = records.local_site(writer)
    for snapshot in _remove_snapshots(writer, volume):
        snapshot.id = records.wire_id(local, snapshot.id)
        replica.snapshots.append(snapshot)
    records.put_replica(writer, volume.id, replica)
    keep_change_log(writer, volume)
    copies.release(writer, volume.layer, volume.private_rows)
    catalog.count_volume(writer, volume, -1)
    new = _with_home(old, site, old.epoch + 1)
    new.replicas.append(old.home)
    new.standby, new.fence_ms = old.home if old.standby == site else old.standby, old.fence_ms
    new.previous_home, new.final_point = old.home, final.point
    _step_down(change, volume, shared, new, is_handing_over=True)


def take_over(change: Change, volume: ns.VolumeRecord, shared: pb.SharedVolume) -> None:
    """Completes a move to this site. `shared` has the sharing that the old home has announced."""
    replica, sharing = records.replica_of(change.reader, volume.id), shared.sharing
    if not replica.head.is_final or replica.head.point != sharing.final_point:
        raise FailedPrecondition("it no longer has the last state: promote the previous home")
    export = pb.Export(base_point=replica.head.point, base_layer=replica.head.record.layer)
    export.position, export.as_of_ms = replica.head.record.position, change.now_ms
    layers.add_reference(change.writer, export.base_layer, 1)
    records.put_export(change.writer, volume.id, sharing.previous_home, export)
    shared.guard, shared.guard_ms, shared.confirmed_at_ms = sharing.standby, sharing.fence_ms, 0
    # The old home has already checked for new sites that reuse the names of removed ones.
    shared.removed.clear()
    _activate(change, volume, shared, replica)


def promote(change: Change, command: pb.SiteCommand) -> None:
    """Makes this site's replica the home. It serves once the old home's leases have expired."""
    request, name = command.promote, records.local_site(change.reader).info.name
    found = catalog.find_volume(change.reader, command.tenant_number, request.name)
    replica = records.replica_of(change.reader, found.id if found else 0)
    if found is None or not replica.HasField("head"):
        raise FailedPrecondition(f"site {name!r} has no complete replica of {request.name!r}")
    volume, shared = records.get_shared(change.reader, found.id)
    check_not_suspended(shared)
    old = shared.sharing
    if old.standby != name and not request.home_is_lost:
        raise FailedPrecondition(
            f"site {name!r} is not the standby of volume {request.name!r}, so nothing stops its "
            f"home {old.home!r} from accepting writes: make sure that it is lost for good, and "
            "that no other replica is promoted, and then confirm that (home_is_lost=True)"
        )
    fence_ms = old.fence_ms if old.standby == name else ABSENCE_MS
    shared.serves_from_ms = change.now_ms + fence_ms + READ_LEASE_MS + _CLOCK_SKEW_MS
    epoch = (old.epoch // _PROMOTION_EPOCHS + 1 + (old.standby == name)) * _PROMOTION_EPOCHS
    shared.sharing.CopyFrom(_with_home(old, name, epoch))
    record = replica.head.record
    record.inode_last += _SKIPPED_NUMBERS
    record.revision += _SKIPPED_NUMBERS * purges.has_identities(change)
    record.position = record.position_dropped = record.position + _SKIPPED_NUMBERS
    copies.release(change.writer, record.private_rows)
    record.private_rows = record.upload_bytes = 0
    if purges.has_identities(change):
        replica_snapshots.rename_deleted(replica, shared)
    records.put_replica(change.writer, volume.id, replica)
    _activate(change, volume, shared, replica)


def is_promoted_since(old: pb.Sharing, new: pb.Sharing) -> bool:
    """Returns whether a promotion, and not only moves, lies between two sharings."""
    return new.epoch // _PROMOTION_EPOCHS > old.epoch // _PROMOTION_EPOCHS


def give_way(
    change: Change, volume: ns.VolumeRecord, shared: pb.SharedVolume, sharing: pb.Sharing
) -> None:
    """Steps down as the home after another site's promotion, keeping the files under a new name."""
    writer, kept = change.writer, ns.VolumeRecord()
    keep_change_log(writer, volume)
    volume.ClearField("position_held")
    kept.CopyFrom(volume)
    kept.id, kept.home, kept.origin = layers.next_id(writer), "", volume.name
    kept.origin_id = 0
    kept.ClearField("expiry")
    bases.forget_bases(kept)
    kept.ClearField("merge")
    copy = pb.DivergedCopy(number=1, volume=records.wire_id(records.local_site(writer), volume.id))
    kept.name = diverged.name_of(volume.name, copy.number)
    while catalog.find_volume(writer, volume.tenant_number, kept.name) is not None:
        copy.number += 1
        kept.name = diverged.name_of(volume.name, copy.number)
    for snapshot in _remove_snapshots(writer, volume):
        snapshot.id, snapshot.name = layers.next_id(writer), kept.name
        catalog.add_volume(writer, snapshot)
    catalog.add_volume(writer, kept)
    bind_diverged(change, kept, pb.DivergedRecord(name=kept.name, copy=copy, sharing=sharing))
    queue_orphans(writer, kept)
    inherit_change(writer, volume, kept)
    schedule_uploads(writer, kept)
    recall_leases(writer, volume.id)
    _step_down(change, volume, shared, sharing, is_handing_over=False)


def _with_home(old: pb.Sharing, home: str, epoch: int) -> pb.Sharing:
    """Returns a copy of `old` with a new home and epoch, and no standby or pending move."""
    new = pb.Sharing()
    new.CopyFrom(old)
    for field in ("standby", "fence_ms", "moving_to", "previous_home", "final_point"):
        new.ClearField(field)
    new.home, new.epoch, new.version = home, epoch, old.version + 1
    new.sites[:] = [site for site in (*old.sites, old.home) if site != home]
    new.replicas[:] = [site for site in old.replicas if site != home]
    # Drop the new home's diverged copies from the list. It reports them like its clones.
    del new.diverged[:]
    new.diverged.extend(copy for copy in old.diverged if copy.site != home)
    return new


def _remove_snapshots(writer: Writer, volume: ns.VolumeRecord) -> list[ns.VolumeRecord]:
    """Removes and returns a volume's snapshots, but keeps their layers. Later calls on these
    snapshots are redirected to the volume's new home."""
    snapshots = list(catalog.scan_volumes(writer, volume.tenant_number, volume.name))
    for snapshot in snapshots:
        catalog.remove_volume(writer, snapshot)
        key = tables.u64_key(tables.MOVED_SNAPSHOTS, snapshot.id)
        writer.put(key, volume.id.to_bytes(8, "big"))
    return snapshots


def _step_down(
    change: Change,
    volume: ns.VolumeRecord,
    shared: pb.SharedVolume,
    sharing: pb.Sharing,
    *,
    is_handing_over: bool,
) -> None:
    for site in shared.sharing.replicas:
        drop_export(change.writer, volume.id, site)
    change.writer.delete(tables.u64_key(tables.LIFECYCLE_VOLUMES, volume.id))
    away = pb.SharedVolume(
        id=shared.id,
        sharing=sharing,
        size_classes=shared.size_classes,
        cache_spaces=shared.cache_spaces,
        is_handing_over=is_handing_over,
        removed=shared.removed,
    )
    if purges.has_identities(change):
        away.purges.extend(records.open_purges(change.reader, shared))
    purges.remove_purges(change, records.purges(change.reader, volume.id))
    copies.make_away(change, volume, away)
    catalog.count_volume(change.writer, volume, 1)


def _activate(
    change: Change, away: ns.VolumeRecord, shared: pb.SharedVolume, replica: pb.Replica
) -> None:
    writer, head = change.writer, replica.head.record
    volume = _localized(head, away)
    volume.id, volume.home, volume.snapshots = away.id, shared.sharing.home, len(replica.snapshots)
    volume.layer = layers.create_layer(writer, head.layer)
    if head.private_rows:
        layers.add_reference(writer, head.private_rows, 1)
    else:
        volume.private_rows = layers.create_layer(writer)
    for record in replica.snapshots:
        snapshot = _localized(record, away)
        snapshot.id = copies.free_id(writer, record.id)
        layers.add_reference(writer, snapshot.layer, 1)
        catalog.add_volume(writer, snapshot)
        writer.delete(tables.u64_key(tables.MOVED_SNAPSHOTS, snapshot.id))
    copies.drop_replica(writer, volume.id)
    copies.release(writer, away.layer, away.private_rows)
    catalog.count_volume(writer, away, -1)
    catalog.count_volume(writer, volume, 1)
    catalog.put_volume(writer, volume)
    update_settings(writer, volume, ns.VolumeRequest(settings=head.settings, set_lifecycle=True))
    queue_orphans(writer, volume)
    schedule_uploads(writer, volume)
    shared.is_handing_over = shared.is_orphan = shared.is_suspended = False
    shared.ClearField("snapshots")
    shared.problems.clear()
    # Each site may have a copy, until its directory says otherwise.
    shared.seen.update(dict.fromkeys(shared.sharing.sites, 0))
    while shared.purges:
        purges.add_purge(change, volume, shared, shared.purges.pop())
    records.put_shared(writer, shared)
    adopt_rules(change, volume, shared)


def _localized(record: ns.VolumeRecord, away: ns.VolumeRecord) -> ns.VolumeRecord:
    """Returns another site's record, with this site's tenant and spaces."""
    local = ns.VolumeRecord()
    local.CopyFrom(record)
    local.ClearField("settings")
    local.ClearField("position_held")
    local.tenant_number, local.name = away.tenant_number, away.name
    local.redundancy = away.redundancy
    local.spaces[:] = away.spaces
    local.home, local.is_away = "", False
    local.origin_id = 0
    local.ClearField("expiry")
    bases.forget_bases(local)
    return local
