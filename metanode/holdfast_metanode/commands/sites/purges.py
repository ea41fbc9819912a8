"""Tracks purges: copies of a volume that another site must delete, until it confirms that.

Normally the volume's `SharedVolume` names the site, and the home waits for it. After a forced
unshare, a move or the deletion of the volume, a `Purge` record names the site instead. Such a
record blocks nothing.
"""

from __future__ import annotations

from holdfast_metanode.commands.sites.copies import forget_sharing
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.sites import records
from holdfast_metanode.state.sites.directories import entry_of
from holdfast_metanode.store.interface import Reader
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import sites_pb2 as pb


def has_identities(change: Change) -> bool:
    """Returns whether the feature level supports site identities and purge records."""
    return change.hot.rules.has_site_identities


def add_purge(
    change: Change, volume: ns.VolumeRecord, shared: pb.SharedVolume, purge: pb.Purge
) -> None:
    """Stores a purge, with a directory entry that makes its site delete the volume."""
    purge.tenant_number = volume.tenant_number
    purge.entry.CopyFrom(entry_of(change, volume, shared, purge.site))
    for names in (purge.entry.sharing.sites, purge.entry.sharing.replicas):
        names[:] = [name for name in names if name != purge.site]  # A new site may have that name.
    data = purge.SerializeToString(deterministic=True)
    if change.writer.put(records.purge_key(purge), data) != data:
        records.announce(change.writer)


def remove_purges(change: Change, purges: list[pb.Purge]) -> None:
    """Deletes the records of `purges`, and announces that to the other sites."""
    for purge in purges:
        change.writer.delete(records.purge_key(purge))
    if purges:
        records.announce(change.writer)


def withdraw_purges(change: Change, volume: ns.VolumeRecord, peer: pb.PeerRecord) -> None:
    """Cancels the volume's purges at a peer with which it is shared again."""
    purges = records.purges(change.reader, volume.id)
    remove_purges(change, [purge for purge in purges if records.is_for(purge, peer)])


def keep_rules(change: Change, volume: ns.VolumeRecord) -> None:
    """Copies a deleted volume's residency rules into its purges, so that policy reports still show
    the copies that remain."""
    for purge in records.purges(change.reader, volume.id) if volume.residency else ():
        purge.rules.extend(volume.residency)
        change.writer.put(records.purge_key(purge), purge.SerializeToString(deterministic=True))


def lost_purges(reader: Reader, site: str, volume_id: int = 0) -> list[pb.Purge]:
    """Returns the purges that wait for a removed site named `site`, for one volume or for all."""
    named = [purge for purge in records.purges(reader, volume_id) if purge.site == site]
    return [purge for purge in named if not records.can_be_confirmed(reader, purge)]


def is_purged(directory: pb.Directory, wire_id: int, version: int) -> bool:
    """Returns whether a site has dropped a volume that its directory does not list.

    A site below level 10 does not confirm purges. It lists every copy that it has, except those of
    a tenant that is not linked there. For such a copy, it reports a problem instead.
    """
    if directory.confirms_purges:
        return directory.purged.get(wire_id, 0) >= version
    return wire_id not in directory.problems


def confirm_purges(change: Change, peer: pb.PeerRecord, directory: pb.Directory) -> None:
    """Removes the purges that a peer has carried out."""
    kept = {it.id for it in directory.entries} | {it.volume for it in directory.diverged}
    done = [
        purge
        for purge in records.purges(change.reader)
        if records.is_for(purge, peer)
        and purge.entry.id not in kept
        and is_purged(directory, purge.entry.id, purge.entry.sharing.version)
    ]
    remove_purges(change, done)


def ended_sharings(reader: Reader, now_ms: int) -> list[tuple[ns.VolumeRecord, pb.SharedVolume]]:
    """Returns the shared volumes that no other site uses, and that wait for no site."""
    return [
        (volume, shared)
        for volume, shared in records.shared_volumes(reader)
        if not (volume.is_away or shared.sharing.sites)
        and records.known_sites(shared) == {volume.home}
        and now_ms >= shared.serves_from_ms
        and not any(records.read_leases(reader, volume.id))
    ]


def end_sharings(change: Change) -> None:
    """Turns the `ended_sharings` into ordinary volumes."""
    for volume, shared in ended_sharings(change.reader, change.now_ms):
        volume.home = ""
        volume.sharing_epoch, volume.sharing_version = shared.sharing.epoch, shared.sharing.version
        catalog.put_volume(change.writer, volume)
        forget_sharing(change, volume, shared)
