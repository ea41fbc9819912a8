"""The home's side of replication. In each round, the home freezes one state of a volume or
snapshot, and one replica copies it."""

from __future__ import annotations

from holdfast_kvstore.errors import FailedPrecondition
from holdfast_metanode.commands.sites.copies import release
from holdfast_metanode.commands.sites.purges import has_identities
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.namespace import catalog, layers
from holdfast_metanode.state.namespace.catalog import settings_of
from holdfast_metanode.state.namespace.change_log import dropped_position, position_before
from holdfast_metanode.state.sites import records
from holdfast_metanode.state.sites.gate import recall_leases, why_not_served
from holdfast_metanode.state.sites.residency import why_not_movable
from holdfast_metanode.state.sites.revisions import digest_of
from holdfast_metanode.state.view import StateView
from holdfast_metanode.store.interface import Writer
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import sites_pb2 as pb
from holdfast_proto.accounts_pb2 import TENANT_STATE_SUSPENDED

_FROZEN_MS = 8_000
"""The longest time for which the final round of a move blocks changes."""
_MOVED_CHANGES_MAX = 10_000
"""The most change log entries that move to the new home."""


def is_idle(
    view: StateView,
    volume: ns.VolumeRecord,
    shared: pb.SharedVolume,
    site: str,
    has: pb.BeginExport,
) -> bool:
    """Returns whether `begin_export` would change nothing."""
    export = records.export_of(view.reader, volume.id, site)
    return (
        not export.round.point
        and shared.sharing.moving_to != site
        and (has.point, has.problem) == (export.base_point, export.problem)
        and export.base_digest == digest_of(view.reader, volume)
    )


def begin_export(change: Change, command: pb.SiteCommand) -> pb.SiteReply:
    """Returns the round that a replica must copy: its unfinished one, or else the next."""
    writer, site, has = change.writer, command.site, command.begin_export
    volume, shared = records.get_shared(writer, command.volume)
    if volume.is_away or site not in shared.sharing.replicas:
        raise FailedPrecondition(f"site {site!r} keeps no replica of this site's {volume.name!r}")
    export = records.export_of(writer, volume.id, site)
    if not _may_resume(change, volume, export, has):
        _end_round(writer, volume, export, has.point)
    export.problem = has.problem[:500]
    is_final = False
    if shared.sharing.moving_to == site:
        obstacle = _obstacle_to_move(change, volume, shared, has)
        export.problem = export.problem or obstacle
        is_final, shared.frozen_until_ms = has.may_be_final and not obstacle, 0
    if not export.round.point:
        _next_round(change, volume, export, command, is_final=is_final)
    if export.round.is_final:
        shared.frozen_until_ms = change.now_ms + _FROZEN_MS
        recall_leases(writer, volume.id)
    records.put_shared(writer, shared)
    records.put_export(writer, volume.id, site, export)
    reply = pb.SiteReply(round=export.round)
    reply.round.record.id = records.wire_id(records.local_site(writer), export.round.record.id)
    return reply


def _may_resume(
    change: Change, volume: ns.VolumeRecord, export: pb.Export, has: pb.BeginExport
) -> bool:
    """Returns whether the replica's unfinished round can continue. A round that the replica reports
    as stuck continues only if its volume or snapshot is unchanged."""
    running = export.round
    if not running.is_resumable or running.point != has.unfinished or running.is_final:
        return False
    if running.base_point not in (0, has.point) or running.gaps != volume.gaps:
        return False
    if not has.is_stuck:
        return True
    source = catalog.volume_of_id(change.reader, running.record.id)
    exported = running.record.position, running.record.revision
    return source is not None and (source.position, source.revision) == exported


def _next_round(
    change: Change,
    volume: ns.VolumeRecord,
    export: pb.Export,
    command: pb.SiteCommand,
    *,
    is_final: bool,
) -> None:
    """Starts a round for a snapshot that the replica lacks, or else for the changed volume."""
    reader, local, has = change.reader, records.local_site(change.reader), command.begin_export
    snapshots = list(catalog.scan_volumes(reader, volume.tenant_number, volume.name))
    due = missing = [it for it in snapshots if records.wire_id(local, it.id) not in has.snapshots]
    digest = digest_of(reader, volume)
    if not (missing or is_final or export.base_digest != digest):
        return
    # Copy only the snapshots up to `due_revision` before the volume itself. Otherwise a steady
    # stream of new snapshots would keep the volume from ever being copied.
    if export.HasField("due_revision"):
        due = [snapshot for snapshot in missing if snapshot.revision <= export.due_revision]
    elif has_identities(change):
        export.due_revision = volume.revision
    source = min(due, key=lambda snapshot: snapshot.position, default=volume)
    _start_round(change, export, source, command.point)
    export.digest, started = b"" if missing else digest, export.round
    started.snapshots.extend(records.wire_id(local, snapshot.id) for snapshot in snapshots)
    started.gaps.extend(volume.gaps)
    started.home_position, started.is_final = volume.position, is_final and not missing
    started.is_resumable = has_identities(change)


def _end_round(writer: Writer, volume: ns.VolumeRecord, export: pb.Export, point: int) -> None:
    """Ends a round. If the replica has stored it, its state becomes the base of the next round."""
    ended = export.round
    if ended.point and ended.point == point:
        release(writer, export.base_layer)
        export.base_point, export.base_layer = point, ended.record.layer
        export.base_digest = export.digest
        if not ended.record.snapshot:
            export.position, export.as_of_ms = ended.record.position, ended.as_of_ms
            export.ClearField("due_revision")
        if export.digest and export.revised_at_ms:
            is_current = ended.record.revision == volume.revision
            export.revised_at_ms = 0 if is_current else max(export.revised_at_ms, ended.as_of_ms)
    else:
        release(writer, ended.record.layer)
        if point != export.base_point:
            release(writer, export.base_layer)
            export.Clear()
    export.ClearField("round")


def _start_round(change: Change, export: pb.Export, source: ns.VolumeRecord, point: int) -> None:
    writer, started = change.writer, export.round
    layer = layers.freeze(writer, source)
    layers.add_reference(writer, layer, 1)
    catalog.put_volume(writer, source)
    started.point, started.base_point, started.as_of_ms = point, export.base_point, change.now_ms
    started.record.CopyFrom(source)
    started.record.layer = layer
    started.record.ClearField("merge")
    if not source.snapshot:
        started.record.settings.CopyFrom(settings_of(writer, source))
        oldest = max(dropped_position(source), position_before(source, _MOVED_CHANGES_MAX))
        started.record.position_dropped = oldest


def _obstacle_to_move(
    change: Change, volume: ns.VolumeRecord, shared: pb.SharedVolume, has: pb.BeginExport
) -> str:
    sharing = shared.sharing
    if apart := {*sharing.sites, *records.keepers(sharing)} - {sharing.moving_to, *has.peers}:
        return f"it must first be paired, and the tenant linked, with site {min(apart)!r}"
    if has_identities(change):
        if change.tenant_of_number(volume.tenant_number).state == TENANT_STATE_SUSPENDED:
            return "the tenant is suspended"
        for purge in records.purges(change.reader, volume.id) if sharing.residency else ():
            if purge.site not in has.peers and records.can_be_confirmed(change.reader, purge):
                return f"site {purge.site!r} has not confirmed its purge, and is not linked there"
        for site in (*sharing.sites, *records.keepers(sharing)):
            own = records.known_identity(change.reader, shared, site)
            if own and has.identities.get(site, own) != own:
                return f"it is paired with a different site {site!r} than this one is"
    if shared.guard and shared.seen.get(shared.guard) != sharing.version:
        return f"the standby {shared.guard!r} has not yet learned of the move"
    return why_not_movable(shared) or why_not_served(change.reader, shared, change.now_ms)


def drop_export(writer: Writer, volume_id: int, site: str) -> None:
    """Releases the layers that were held for one replica."""
    export = records.export_of(writer, volume_id, site)
    release(writer, export.base_layer, export.round.record.layer)
    writer.delete(records.export_key(volume_id, site))
