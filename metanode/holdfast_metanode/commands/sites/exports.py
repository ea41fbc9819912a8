"""The home's side of replication: each round freezes a state for one replica to copy."""

from __future__ import annotations

import hashlib

from holdfast_kvstore.errors import FailedPrecondition
from holdfast_metanode.commands.sites.copies import release
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.namespace import catalog, layers
from holdfast_metanode.state.namespace.catalog import settings_of
from holdfast_metanode.state.namespace.change_log import dropped_position, position_before
from holdfast_metanode.state.sites import records
from holdfast_metanode.state.sites.gate import recall_leases, why_not_served
from holdfast_metanode.state.sites.residency import why_not_movable
from holdfast_metanode.store.interface import Reader, Writer
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import sites_pb2 as pb

_FROZEN_MS = 8_000
"""The longest time for which the final round of a move holds up changes."""
_MOVED_CHANGES_MAX = 10_000
"""The part of the change log that moves with the home."""


def is_idle(
    reader: Reader, volume: ns.VolumeRecord, shared: pb.SharedVolume, site: str, has: pb.BeginExport
) -> bool:
    """Returns whether `begin_export` would change nothing."""
    export = records.export_of(reader, volume.id, site)
    return (
        not export.round.point
        and shared.sharing.moving_to != site
        and (has.point, has.problem) == (export.base_point, export.problem)
        and export.base_digest == _digest(reader, volume)
    )


def begin_export(change: Change, command: pb.SiteCommand) -> pb.SiteReply:
    """Ends the round before, and starts one for a missing snapshot or else for the volume."""
    writer, site, has = change.writer, command.site, command.begin_export
    volume, shared = records.get_shared(writer, command.volume)
    if volume.is_away or site not in shared.sharing.replicas:
        raise FailedPrecondition(f"site {site!r} keeps no replica of this site's {volume.name!r}")
    export = records.export_of(writer, volume.id, site)
    _end_round(writer, export, has.point)
    export.problem = has.problem[:500]
    is_final = False
    if shared.sharing.moving_to == site:
        obstacle = _obstacle_to_move(change, shared, has)
        export.problem = export.problem or obstacle
        is_final, shared.frozen_until_ms = has.may_be_final and not obstacle, 0
    local = records.local_site(writer)
    snapshots = list(catalog.scan_volumes(writer, volume.tenant_number, volume.name))
    missing = [each for each in snapshots if records.wire_id(local, each.id) not in has.snapshots]
    if missing or is_final or export.base_digest != _digest(writer, volume):
        source = min(missing, key=lambda each: each.position) if missing else volume
        _start_round(change, export, source, command.point)
        export.round.snapshots.extend(records.wire_id(local, each.id) for each in snapshots)
        export.round.gaps.extend(volume.gaps)
        export.round.home_position, export.round.is_final = (
            volume.position,
            is_final and not missing,
        )
    if export.round.is_final:
        shared.frozen_until_ms = change.now_ms + _FROZEN_MS
        recall_leases(writer, volume.id)
    records.put_shared(writer, shared)
    put_export(writer, volume.id, site, export)
    reply = pb.SiteReply(round=export.round)
    reply.round.record.id = records.wire_id(local, export.round.record.id)
    return reply


def _end_round(writer: Writer, export: pb.Export, point: int) -> None:
    """Makes the state that the replica has the base of the next round, if it is still held."""
    ended = export.round
    if ended.point and ended.point == point:
        release(writer, export.base_layer)
        export.base_point, export.base_layer = point, ended.record.layer
        export.base_digest = export.digest
        if not ended.record.snapshot:
            export.position, export.as_of_ms = ended.record.position, ended.as_of_ms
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
    export.digest = b"" if source.snapshot else _digest(writer, source)
    started.point, started.base_point, started.as_of_ms = point, export.base_point, change.now_ms
    started.record.CopyFrom(source)
    started.record.layer = layer
    if not source.snapshot:
        started.record.settings.CopyFrom(settings_of(writer, source))
        oldest = max(dropped_position(source), position_before(source, _MOVED_CHANGES_MAX))
        started.record.position_dropped = oldest


def _obstacle_to_move(change: Change, shared: pb.SharedVolume, has: pb.BeginExport) -> str:
    sharing = shared.sharing
    if apart := {*sharing.sites, *records.keepers(sharing)} - {sharing.moving_to, *has.peers}:
        return f"it must first be paired, and the tenant linked, with site {min(apart)!r}"
    if shared.guard and shared.seen.get(shared.guard) != sharing.version:
        return f"the standby {shared.guard!r} has not yet learned of the move"
    return why_not_movable(shared) or why_not_served(change.reader, shared, change.now_ms)


def _digest(reader: Reader, volume: ns.VolumeRecord) -> bytes:
    """Differs whenever a replica would. Any change of a file advances the position."""
    state = ns.VolumeRecord()
    state.CopyFrom(volume)
    state.layer = state.leases = state.delegations = state.hidden_changes = 0
    state.ClearField("position_held")
    state.settings.CopyFrom(settings_of(reader, volume))
    digest = hashlib.blake2b(state.SerializeToString(deterministic=True), digest_size=16)
    for snapshot in catalog.scan_volumes(reader, volume.tenant_number, volume.name):
        digest.update(snapshot.id.to_bytes(8, "big"))
    return digest.digest()


def put_export(writer: Writer, volume_id: int, site: str, export: pb.Export) -> None:
    """Stores the home's record for one replica."""
    writer.put(records.export_key(volume_id, site), export.SerializeToString(deterministic=True))


def drop_export(writer: Writer, volume_id: int, site: str) -> None:
    """Releases the layers that were held for one replica."""
    export = records.export_of(writer, volume_id, site)
    release(writer, export.base_layer, export.round.record.layer)
    writer.delete(records.export_key(volume_id, site))
