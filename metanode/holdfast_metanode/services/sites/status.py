"""Reports on shared volumes, to their tenant and to operators."""

from __future__ import annotations

from holdfast_kvstore.cluster.sites import REPLICA_DAMAGED
from holdfast_metanode.cluster.scan_results import ScanResults
from holdfast_metanode.state.namespace.change_log import count_changes
from holdfast_metanode.state.sites import records, replica_snapshots
from holdfast_metanode.state.sites.gate import why_not_served
from holdfast_metanode.state.sites.revisions import behind_since_ms, digest_of
from holdfast_metanode.state.view import StateView
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import sites_pb2 as pb

ORPHANED = (
    "its home was removed here, or no longer lists the volume, so the replica is kept as it is. To "
    "take its data, run `holdfast volume promote`. To discard it, run `holdfast volume unshare "
    "--force` with this site's name"
)


def sharing_status(
    view: StateView, volume: ns.VolumeRecord, now_ms: int, scans: ScanResults
) -> pb.SharingStatus:
    """Returns a volume's sharing status. The home reports on all sites, others on themselves."""
    reader, name = view.reader, records.local_site(view.reader).info.name
    shared = records.find_shared(reader, volume.id) or pb.SharedVolume(
        sharing=pb.Sharing(home=name)
    )
    status = pb.SharingStatus(site=name, sharing=shared.sharing)
    if volume.is_away:
        replica = records.replica_of(reader, volume.id)
        own = status.copies.add(site=name, is_current=not shared.is_handing_over)
        own.has_replica, own.position = replica.HasField("head"), replica.head.record.position
        known = ns.VolumeRecord(gaps=replica.staged.gaps or replica.head.gaps)
        own.lag_changes = count_changes(known, own.position, replica.home_position)
        if replica_snapshots.lacks_any(replica):
            own.lag_changes = max(1, own.lag_changes)
        own.as_of_ms, own.problem = replica.head.as_of_ms, shared.problems.get(name, "")
        home = records.find_peer(reader, volume.home)
        status.is_cut_off = shared.is_orphan or not (home and volume.tenant_number in home.tenants)
        if shared.is_orphan:
            own.problem = ORPHANED
        if scans.lost_of(volume.id):
            own.problem = own.problem or REPLICA_DAMAGED
        return status
    status.problem = why_not_served(reader, shared, now_ms)
    status.wait_ms = max(0, shared.serves_from_ms - now_ms)
    for site in sorted({*shared.sharing.sites, *shared.seen}):
        export = records.export_of(reader, volume.id, site)
        copy = status.copies.add(site=site, problem=shared.problems.get(site) or export.problem)
        copy.is_replication_problem = bool(export.problem) and not shared.problems.get(site)
        copy.is_current = shared.seen.get(site) == shared.sharing.version
        if export.HasField("position"):
            copy.has_replica, copy.position, copy.as_of_ms = True, export.position, export.as_of_ms
            copy.lag_changes = count_changes(volume, export.position, volume.position)
            if export.base_digest != digest_of(reader, volume):
                copy.lag_changes = max(1, copy.lag_changes)
        if copy.lag_changes:
            copy.lag_ms = max(0, now_ms - (behind_since_ms(reader, volume, export) or now_ms))
        if copy.lag_changes or export.round.point:
            copy.held_bytes = scans.held_bytes.get((volume.id, site), 0)
    return status
