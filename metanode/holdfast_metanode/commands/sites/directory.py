"""Merges a peer's directory, which lists the volumes that the peer shares with this site."""

from __future__ import annotations

from holdfast_kvstore.cluster.sites import SHARED_MAX, TWO_HOMES
from holdfast_kvstore.errors import FailedPrecondition, HoldfastError, InvalidArgument
from holdfast_metanode.commands.sites import copies, homes, purges, returns
from holdfast_metanode.commands.sites.imports import is_newer
from holdfast_metanode.commands.sites.policies import bind_diverged
from holdfast_metanode.commands.sites.sharing import save, set_diverged
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.recovery import recovery_of
from holdfast_metanode.state.sites import diverged, records, residency
from holdfast_metanode.state.sites.directories import PURGES_MAX
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import sites_pb2 as pb

_DIVERGED_MAX = 16
"""The most diverged copies of one volume that the home lists for one site."""
_PURGED_SITES_MAX = 256
_KEPT = (
    "the home was restored from a backup that does not know this replica, so it is kept as it is. "
    "To take its data, share the volume with --replica if the home still has it, stop the home's "
    "site gateway and promote the replica. To discard it, run `holdfast volume unshare --force` at "
    "the replica's site"
)
_HOMELESS = (
    "the home was restored from a backup in which it was not the home yet, so no site serves the "
    "volume. Stop the home's site gateway, and promote the replica"
)
_INDEPENDENT = (
    "it has an independent volume of this name, because a replica was promoted that its home had "
    "given up. Delete the one that you do not need. A replica is discarded at its own site, with "
    "`holdfast volume unshare --force`"
)


def merge_directory(change: Change, command: pb.SiteCommand) -> None:
    """Merges a peer's directory. A refused volume is reported back, and blocks no other one."""
    writer, directory = change.writer, command.merge_directory.directory
    peer, local = records.get_peer(writer, command.site), records.local_site(writer)
    if directory.version < peer.directory_version:
        return
    problems = {}
    entries = _entries_of(change, peer, directory)
    listed = {records.stored_id(local, entry.id): entry for entry in entries}
    for entry in entries:
        try:
            with change.savepoint():
                reason = _merge(change, peer, entry, command.merge_directory)
        except HoldfastError as error:
            reason = error.message
        if reason:
            problems[entry.id] = pb.VolumeRefusal(version=entry.sharing.version, reason=reason)
    _follow_rules(change, peer, directory)
    kept: dict[int, list[int]] = {}
    for copy in directory.diverged:
        kept.setdefault(records.stored_id(local, copy.volume), []).append(copy.number)
    for volume, shared in records.shared_volumes(writer):
        is_linked = volume.tenant_number in peer.tenants
        if is_linked and not volume.is_away:
            _note_diverged(change, shared, command.site, kept.get(volume.id, [])[:_DIVERGED_MAX])
            _note_peer(change, shared, command.site, directory, is_listed=volume.id in listed)
        elif volume.home == command.site and (is_linked or purges.has_identities(change)):
            if volume.id in listed:
                _note_home(change, shared, listed[volume.id])
            elif not records.is_namesake(shared, peer):
                _note_unlisted(change, volume, shared, directory)
    purged = {
        entry.id: entry.sharing.version
        for volume_id, entry in listed.items()
        if purges.has_identities(change)
        and not records.has_site(entry.sharing, local.info.name)
        and catalog.volume_of_id(writer, volume_id) is None
    }
    purges.confirm_purges(change, peer, directory)
    if (problems, purged) != (dict(peer.problems), dict(peer.purged)):
        records.announce(writer)
    peer.directory_version = directory.version
    peer.problems.clear()
    peer.purged.clear()
    peer.MergeFrom(pb.PeerRecord(problems=problems, purged=purged))
    records.put_peer(writer, peer)


def _entries_of(
    change: Change, peer: pb.PeerRecord, directory: pb.Directory
) -> list[pb.DirectoryEntry]:
    """Returns the entries to merge. Those that unshare a volume from this site come first, because
    they free its name for other entries.

    The peer may be a new site with the name of a removed one. Its entry for a volume is then
    ignored until the volume's home has shared the volume with the new site.
    """
    if not purges.has_identities(change):
        return directory.entries[:SHARED_MAX]
    local, entries = records.local_site(change.reader), []
    for entry in directory.entries[: SHARED_MAX + PURGES_MAX]:
        shared = records.find_shared(change.reader, records.stored_id(local, entry.id))
        if shared is not None and peer.info.name in shared.removed:
            if records.is_namesake(shared, peer) and _rank(entry.sharing) < _rank(shared.sharing):
                continue
            del shared.removed[peer.info.name]
            records.put_shared(change.writer, shared)
            records.announce(change.writer)
        entries.append(entry)
    return sorted(entries, key=lambda entry: records.has_site(entry.sharing, local.info.name))


def _note_home(change: Change, shared: pb.SharedVolume, entry: pb.DirectoryEntry) -> None:
    """Stores the parts of the home's entry that this site needs if it is later cut off."""
    if not purges.has_identities(change):
        return
    before = shared.SerializeToString(deterministic=True)
    if shared.is_orphan:
        records.announce(change.writer)  # The gateway resumes replication.
    shared.is_orphan, shared.is_suspended = False, entry.is_suspended
    _note_purges(change, shared, entry)
    if not entry.HasField("snapshots"):
        shared.ClearField("snapshots")
    elif not (entry.gaps and _is_replica_newer(change, shared.id, entry)):
        # Not reached if a restore has left the home behind the replica. The replica then keeps its
        # old list, and with it the snapshots that the home has lost.
        shared.snapshots.CopyFrom(entry.snapshots)
    if shared.SerializeToString(deterministic=True) != before:
        records.put_shared(change.writer, shared)


def _note_purges(change: Change, shared: pb.SharedVolume, entry: pb.DirectoryEntry) -> None:
    if purges.has_identities(change):
        del shared.purges[:]
        for purge in entry.purges[:_PURGED_SITES_MAX]:
            shared.purges.add(site=purge.site[:64], identity=purge.identity[:16])


def _note_unlisted(
    change: Change, volume: ns.VolumeRecord, shared: pb.SharedVolume, directory: pb.Directory
) -> None:
    """Drops a volume that its home no longer lists. A replica is kept, as it may be the last
    copy."""
    if shared.is_handing_over:
        return
    if _was_restored(change, shared, directory) and _has_data(change, volume):
        _keep_replica(change, shared)
    elif not (purges.has_identities(change) and _has_data(change, volume)):
        copies.drop_volume(change, volume, shared)
    elif not shared.is_orphan:
        shared.is_orphan, shared.is_suspended = True, False
        records.put_shared(change.writer, shared)
        # Exchange directories again: another peer may know that the volume has a new home.
        records.announce(change.writer)


def _generation(change: Change, home: pb.Directory) -> int:
    """Returns the home's generation, which from level 10 on counts how often it was restored."""
    return home.generation - home.first_generation * purges.has_identities(change)


def _was_restored(change: Change, shared: pb.SharedVolume, home: pb.Directory) -> bool:
    """Returns whether the home may have been restored since this site copied its `Sharing`."""
    is_same = shared.home_generation in (home.generation, _generation(change, home))
    return change.rules().guards_replicas and not is_same


def _has_data(change: Change, volume: ns.VolumeRecord) -> bool:
    return bool(records.replica_of(change.reader, volume.id).point)


def _would_lose_newer_data(
    change: Change, volume: ns.VolumeRecord, entry: pb.DirectoryEntry
) -> bool:
    """Returns whether an entry withdraws a replica whose data the home has lost in a restore."""
    name = records.local_site(change.reader).info.name
    is_withdrawn = name not in (entry.sharing.home, *entry.sharing.replicas)
    return (
        purges.has_identities(change)
        and is_withdrawn
        and _is_replica_newer(change, volume.id, entry)
    )


def _is_replica_newer(change: Change, volume_id: int, entry: pb.DirectoryEntry) -> bool:
    replica = records.replica_of(change.reader, volume_id)
    unknown = [gap for gap in entry.gaps if gap not in replica.head.gaps]
    return is_newer(replica, unknown, entry.snapshots.ids)


def _keep_replica(change: Change, shared: pb.SharedVolume) -> None:
    """Keeps a replica that its restored home no longer knows, and ends its role as standby."""
    shared.problems[records.local_site(change.reader).info.name] = _KEPT
    shared.sharing.standby, shared.sharing.fence_ms = "", 0
    records.put_shared(change.writer, shared)


def _merge(
    change: Change, peer: pb.PeerRecord, entry: pb.DirectoryEntry, asked: pb.PeerDirectory
) -> str:
    """Merges one entry. Returns why this site refuses it, or "". Raises if it is invalid."""
    reader, site, new = change.reader, peer.info.name, entry.sharing
    local = records.local_site(reader)
    tenant_number = change.tenant_number(entry.tenant)
    if tenant_number is None or tenant_number not in peer.tenants:
        raise FailedPrecondition(
            f"tenant {entry.tenant!r} is not linked there: run `holdfast site link` at that site"
        )
    volume_id = records.stored_id(local, entry.id)
    if records.find_shared(reader, volume_id) is None:
        return _merge_unknown(change, site, tenant_number, entry, asked.directory)
    volume, shared = records.get_shared(reader, volume_id)
    if (volume.tenant_number, volume.name) != (tenant_number, entry.name):
        raise InvalidArgument(f"a different volume there has the id {entry.id}")
    old = shared.sharing
    # A restored home's sharing is adopted even if its version is lower than the local one.
    is_home = volume.is_away and site == old.home == new.home
    is_restored = is_home and _was_restored(change, shared, asked.directory)
    if is_restored:
        if local.info.name not in new.replicas and _has_data(change, volume):
            _keep_replica(change, shared)
            return _KEPT
        shared.home_generation = _generation(change, asked.directory)
        shared.problems.clear()
    has_forgotten_move = volume.is_away and site == old.home != new.home and new.epoch < old.epoch
    if (
        has_forgotten_move
        and not shared.is_handing_over
        and _was_restored(change, shared, asked.directory)
    ):
        shared.problems[local.info.name] = _HOMELESS
    is_independent = _is_independent(change, peer, entry, volume, shared)
    # A promoted peer may have moved the home again, so its entry may name a third site.
    has_moved_on = new.epoch > old.epoch and new.home != local.info.name
    may_claim = site in (*old.replicas, shared.guard, *shared.unconfirmed)
    may_claim |= shared.is_orphan and new.home == site and has_moved_on
    is_claim = (new.home == site or has_moved_on) and may_claim and not is_independent
    if is_restored or ((site == old.home or is_claim) and _rank(new) > _rank(old)):
        if _would_lose_newer_data(change, volume, entry):
            _keep_replica(change, shared)
            return _KEPT
        _note_purges(change, shared, entry)
        _follow(change, volume, shared, new)
        if records.find_shared(reader, volume_id) is None:
            return ""
        volume, shared = records.get_shared(reader, volume_id)
    elif has_moved_on and not volume.is_away and recovery_of(reader).generation:
        return TWO_HOMES
    elif is_independent:
        return _INDEPENDENT
    if not volume.is_away:
        if purges.has_identities(change) and site not in records.known_sites(shared):
            records.announce(change.writer)  # The site has a copy that it must be told to drop.
        _confirm(shared, site, new, asked)
        if _rank(new) == _rank(shared.sharing) and site in new.sites:
            purges.withdraw_purges(change, volume, peer)
    elif site == new.home == volume.home and new.epoch == shared.sharing.epoch:
        shared.is_handing_over = False
    records.put_shared(change.writer, shared)
    return "" if volume.is_away else _rival_refusal(change, site, new, shared.sharing)


def _is_independent(
    change: Change,
    peer: pb.PeerRecord,
    entry: pb.DirectoryEntry,
    volume: ns.VolumeRecord,
    shared: pb.SharedVolume,
) -> bool:
    """Returns whether an entry shows a promotion that must not replace the local volume.

    A promotion counts only if this site knew the promoted site as a replica. Otherwise the two
    sites keep independent volumes.
    """
    site, old = peer.info.name, shared.sharing
    if not purges.has_identities(change) or site == old.home:
        return False
    if entry.id in peer.problems and peer.problems[entry.id].reason == _INDEPENDENT:
        return entry.sharing.home != old.home and _rank(entry.sharing) > _rank(old)
    if not homes.is_promoted_since(old, entry.sharing):
        return False
    if volume.is_away:
        return site not in old.replicas
    return not returns.may_have(change, shared, site)


def _rival_refusal(change: Change, site: str, theirs: pb.Sharing, ours: pb.Sharing) -> str:
    """Returns why this site refuses the entry of a former home, or "". It refuses if that site
    ignores a promotion, and still shares the volume as its home."""
    is_offer = theirs.home == site and ours.home in theirs.sites
    is_rival = is_offer and homes.is_promoted_since(theirs, ours)
    return _INDEPENDENT if is_rival and purges.has_identities(change) else ""


def _merge_unknown(
    change: Change, site: str, tenant_number: int, entry: pb.DirectoryEntry, directory: pb.Directory
) -> str:
    """Merges an entry for a volume that is not shared here. Returns the same as `_merge`."""
    reader, new, local = change.reader, entry.sharing, records.local_site(change.reader)
    own = catalog.volume_of_id(reader, records.stored_id(local, entry.id))
    if own and (own.tenant_number, own.name) == (tenant_number, entry.name):
        ended = records.new_shared(reader, own)
        if own.sharing_epoch and _rank(new) < _rank(ended.sharing):
            # The site has missed the end of the sharing, or was restored to a time before it.
            purge = records.purge_at(reader, ended, site)
            if records.has_site(new, site) and purge not in records.open_purges(reader, ended):
                residency.publish(reader, own, ended.sharing)
                purges.add_purge(change, own, ended, purge)
            return _rival_refusal(change, site, new, ended.sharing)
        if new.home != local.info.name and recovery_of(reader).generation:
            return TWO_HOMES
    if new.home == site and local.info.name in new.sites:
        _, added = records.get_shared(reader, copies.add_volume(change, tenant_number, entry))
        # The volume's home is now the peer, so drop the purges from when the home was here.
        purges.remove_purges(change, records.purges(reader, added.id))
        if _was_restored(change, added, directory):
            added.home_generation = _generation(change, directory)
            records.put_shared(change.writer, added)
    return ""


def _rank(sharing: pb.Sharing) -> tuple[int, str, int]:
    return sharing.epoch, sharing.home, sharing.version


def _follow(
    change: Change, volume: ns.VolumeRecord, shared: pb.SharedVolume, new: pb.Sharing
) -> None:
    """Adopts a newer sharing, from the home or from a replica that knows of a later home."""
    name = records.local_site(change.reader).info.name
    if not volume.is_away:
        homes.give_way(change, volume, shared, new)
        if name not in new.sites:
            copies.drop_volume(change, *records.get_shared(change.reader, volume.id))
        return
    if purges.has_identities(change):
        shared.problems.clear()
        # An orphan is a copy whose home is gone. The home's next directory may clear the flag.
        shared.is_orphan = new.home in shared.removed
    shared.sharing.CopyFrom(new)
    if new.home == name:
        homes.take_over(change, volume, shared)
    elif name not in new.sites:
        copies.drop_volume(change, volume, shared)
    else:
        if name not in new.replicas:
            copies.drop_replica(change.writer, volume.id)
        copies.fit_cache(change, volume, shared)
        volume.home = new.home
        catalog.put_volume(change.writer, volume)
        records.put_shared(change.writer, shared)


def _confirm(
    shared: pb.SharedVolume, site: str, theirs: pb.Sharing, asked: pb.PeerDirectory
) -> None:
    """Records, at the home, which version of the sharing a site has confirmed."""
    ours = shared.sharing
    shared.seen[site] = theirs.version if theirs.epoch == ours.epoch else 0
    if asked.asked_at_version >= shared.returned_version and _rank(theirs) <= _rank(ours):
        returns.confirm(shared, site)
    if shared.guard != site or theirs.home == site:
        return
    shared.confirmed_at_ms = max(shared.confirmed_at_ms, asked.asked_at_ms)
    if _rank(theirs) == _rank(ours):
        shared.guard, shared.guard_ms = site if ours.standby == site else "", ours.fence_ms


def _follow_rules(change: Change, peer: pb.PeerRecord, directory: pb.Directory) -> None:
    """Updates the residency rules of this site's diverged copies of the peer's volumes."""
    newest = {e.id: e.sharing for e in directory.entries if e.sharing.home == peer.info.name}
    for tenant_number in peer.tenants:
        for record in diverged.of_tenant(change.reader, tenant_number):
            new = newest.get(record.copy.volume)
            if new is not None and _rank(new) > _rank(record.sharing):
                record.sharing.CopyFrom(new)
                copy = catalog.get_volume(change.reader, tenant_number, record.name)
                bind_diverged(change, copy, record)


def _note_diverged(change: Change, shared: pb.SharedVolume, site: str, numbers: list[int]) -> None:
    """Records a site's diverged copies, if it ever had the volume. Call before `_note_peer`."""
    sharing = shared.sharing
    known = [copy.number for copy in sharing.diverged if copy.site == site]
    if numbers != known and (known or site in sharing.sites or site in shared.seen):
        set_diverged(sharing, site, numbers)
        save(change, shared)


def _note_peer(
    change: Change, shared: pb.SharedVolume, site: str, directory: pb.Directory, *, is_listed: bool
) -> None:
    before, sharing = shared.SerializeToString(deterministic=True), shared.sharing
    wire_id = records.wire_id(records.local_site(change.reader), shared.id)
    refusal = directory.problems.get(wire_id, pb.VolumeRefusal())
    shared.problems.pop(site, None)
    # Ignore a refusal of an older version of the sharing, whose cause may have been fixed.
    if refusal.reason and refusal.version == sharing.version and site in sharing.sites:
        shared.problems[site] = refusal.reason[:500]
    if not is_listed:
        if not purges.has_identities(change):
            _note_gone(shared, site)
        elif site in records.leaving_sites(shared) and purges.is_purged(
            directory, wire_id, sharing.version
        ):
            _note_gone(shared, site)
            records.announce(change.writer)
            for lease in list(records.read_leases(change.reader, shared.id)):
                if lease.site == site and directory.confirms_purges:
                    change.writer.delete(records.lease_key(lease))
        elif site in shared.seen:
            shared.seen[site] = 0
    if shared.SerializeToString(deterministic=True) != before:
        records.put_shared(change.writer, shared)


def _note_gone(shared: pb.SharedVolume, site: str) -> None:
    shared.seen.pop(site, None)
    if shared.guard == site != shared.sharing.standby:
        shared.guard = ""
    if site not in shared.sharing.replicas:
        returns.confirm(shared, site)
