"""Builds this site's directories. A directory lists the volumes shared with one peer."""

from __future__ import annotations

from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.recovery import recovery_of
from holdfast_metanode.state.sites import diverged, records
from holdfast_metanode.state.view import StateView
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import sites_pb2 as pb
from holdfast_proto.accounts_pb2 import TENANT_STATE_SUSPENDED

PURGES_MAX = 1024
"""The most purges in one directory. Further ones follow when these are confirmed."""
_SNAPSHOTS_MAX = 65_536


def entry_of(
    view: StateView, volume: ns.VolumeRecord, shared: pb.SharedVolume, site: str = ""
) -> pb.DirectoryEntry:
    """Returns the entry of one volume for a site, without its snapshots and purges."""
    tenant = view.tenant_of_number(volume.tenant_number)
    # Below this level, peers would not learn when a suspension ends. So do not report it at all.
    is_announced = view.rules().has_site_identities and not volume.is_away
    return pb.DirectoryEntry(
        id=records.wire_id(records.local_site(view.reader), volume.id),
        tenant=tenant.name,
        name=volume.name,
        size_classes=shared.size_classes,
        created_at_ms=volume.created_at_ms,
        sharing=shared.sharing,
        gaps=() if site in shared.discarded else volume.gaps,
        is_suspended=is_announced and tenant.state == TENANT_STATE_SUSPENDED,
    )


def directory_for(view: StateView, peer: pb.PeerRecord) -> pb.Directory:
    """Returns the directory that a peer gets."""
    reader, local = view.reader, records.local_site(view.reader)
    has_identities = view.rules().has_site_identities
    directory = pb.Directory(
        version=local.version,
        generation=local.first_generation + recovery_of(reader).generation,
        first_generation=local.first_generation,
        problems=peer.problems,
        diverged=diverged.all_copies(reader),
        confirms_purges=has_identities,
        purged=peer.purged,
    )
    snapshots_left = _SNAPSHOTS_MAX
    for volume, shared in records.shared_volumes(reader):
        if not _concerns(volume, shared, peer):
            continue
        entry = entry_of(view, volume, shared, peer.info.name)
        is_served = not volume.is_away and peer.info.name in shared.sharing.sites
        if has_identities and is_served and volume.snapshots <= snapshots_left:
            snapshots_left -= volume.snapshots
            ids = [records.wire_id(local, it) for it in catalog.snapshot_ids(reader, volume)]
            entry.snapshots.CopyFrom(pb.SnapshotIds(ids=ids, revision=volume.revision))
        if has_identities:
            entry.purges.extend(records.open_purges(reader, shared))
        directory.entries.append(entry)
    listed = {entry.id for entry in directory.entries}
    withdrawn = [it.entry for it in records.purges(reader) if records.is_for(it, peer)]
    directory.entries.extend([it for it in withdrawn if it.id not in listed][:PURGES_MAX])
    return directory


def _concerns(volume: ns.VolumeRecord, shared: pb.SharedVolume, peer: pb.PeerRecord) -> bool:
    """Returns whether to list a volume for a peer, even one that has only a stale copy of it."""
    if volume.tenant_number not in peer.tenants or records.is_namesake(shared, peer):
        return False
    if volume.is_away:
        return records.has_site(shared.sharing, peer.info.name)
    return peer.info.name in records.known_sites(shared)
