"""Reports on shared volumes: to their tenant, and in directories."""

from __future__ import annotations

from holdfast_kvstore.cluster.sites import REPLICA_DAMAGED
from holdfast_metanode.cluster.scan_results import ScanResults
from holdfast_metanode.state.namespace.change_log import changed_at_ms, count_changes, next_position
from holdfast_metanode.state.sites import records
from holdfast_metanode.state.sites.gate import why_not_served
from holdfast_metanode.state.view import StateView
from holdfast_metanode.store.interface import Reader
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import sites_pb2 as pb


def sharing_status(
    reader: Reader, volume: ns.VolumeRecord, now_ms: int, scans: ScanResults
) -> pb.SharingStatus:
    """The home reports on every other site, and another site on itself."""
    name = records.local_site(reader).info.name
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
        own.as_of_ms, own.problem = replica.head.as_of_ms, shared.problems.get(name, "")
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
        if copy.lag_changes:
            first = next_position(volume, export.position)
            since_ms = changed_at_ms(reader, volume, first) or export.as_of_ms
            copy.lag_ms = max(0, now_ms - since_ms)
    return status


def directory_entries(view: StateView, peer: pb.PeerRecord | None) -> list[pb.DirectoryEntry]:
    """Returns the volumes that this site has in common with a peer, or with any."""
    local = records.local_site(view.reader)
    return [
        pb.DirectoryEntry(
            id=records.wire_id(local, volume.id),
            tenant=view.tenant_of_number(volume.tenant_number).name,
            name=volume.name,
            size_classes=shared.size_classes,
            created_at_ms=volume.created_at_ms,
            sharing=shared.sharing,
        )
        for volume, shared in records.shared_volumes(view.reader)
        if peer is None
        or (
            volume.tenant_number in peer.tenants
            # A former home keeps a volume that is merely unlisted, so one that must go is listed.
            and (
                records.has_site(shared.sharing, peer.info.name)
                or peer.info.name in shared.seen
                # Its diverged copy follows the volume's rules.
                or (not volume.is_away and peer.info.name in records.keepers(shared.sharing))
            )
        )
    ]
