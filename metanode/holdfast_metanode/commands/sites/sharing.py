"""Changes, at the home, with which sites a volume is shared, and where its home should be."""

from __future__ import annotations

from itertools import islice

from holdfast_kvstore.cluster.sites import FENCE_MS_MAX, FENCE_MS_MIN, SHARED_MAX
from holdfast_kvstore.errors import (
    FailedPrecondition,
    InvalidArgument,
    PermissionDenied,
    QuotaExceeded,
)
from holdfast_kvstore.reasons import Reason
from holdfast_metanode.commands.sites import purges
from holdfast_metanode.commands.sites.copies import drop_volume, forget_sharing
from holdfast_metanode.commands.sites.exports import drop_export
from holdfast_metanode.commands.sites.returns import confirm, may_have
from holdfast_metanode.state import tables
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.sites import diverged, records, residency
from holdfast_metanode.state.sites.gate import recall_leases, require_exclusive
from holdfast_metanode.state.sites.residency import Use
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import sites_pb2 as pb


def share(change: Change, command: pb.SiteCommand) -> None:
    """Adds a site, or changes whether it has a replica, and whether that is the standby."""
    request = command.share
    shared = open_shared(change, command.tenant_number, request.name)
    records.linked_peer(change.reader, request.site, command.tenant_number)
    sharing, site = shared.sharing, request.site
    _check_not_moving(sharing, request)
    if request.force:
        confirm(shared, site)
    use = Use.STORE if request.replica else Use.READ
    residency.require(change.reader, _volume(change, shared), site, use)
    if site not in sharing.sites:
        sharing.sites.append(site)
    if request.HasField("replica") and not request.replica:
        _check_not_required(change, shared, request)
        _note_discarded(change, shared, site)
        withdraw(change, shared, site, keep_cache=True, force=request.force)
        return
    if request.replica and site not in sharing.replicas:
        sharing.replicas.append(site)
        # The site may have refused to drop its replica. That problem ends, as the replica stays.
        if change.rules().guards_replicas:
            shared.problems.pop(site, None)
    if request.HasField("fence_ms"):
        _set_fence(change, shared, request, request.fence_ms)
    save(change, shared)


def unshare(change: Change, command: pb.SiteCommand) -> None:
    """Stops sharing a volume with a site. With force, a non-home site drops its own copy."""
    request, reader = command.unshare, change.reader
    volume = catalog.find_volume(reader, command.tenant_number, request.name)
    is_own_copy = request.force and request.site == records.local_site(reader).info.name
    if volume is not None and volume.is_away and is_own_copy:
        drop_volume(change, *records.get_shared(reader, volume.id))
        return
    shared = open_shared(change, command.tenant_number, request.name)
    if request.site not in records.known_sites(shared) - {shared.sharing.home}:
        if request.force and request.site in [it.site for it in records.purges(reader, shared.id)]:
            records.put_shared(change.writer, shared)  # The volume was already unshared with force.
            return
        raise FailedPrecondition(f"volume {request.name!r} is not shared with {request.site!r}")
    _check_not_required(change, shared, request)
    peer = records.find_peer(reader, request.site)
    if request.force and peer is None and request.site in records.keepers(shared.sharing):
        purges.remove_purges(change, purges.lost_purges(reader, request.site, shared.id))
    if request.force and (peer is None or command.tenant_number not in peer.tenants):
        # An unlinked site can never report that it has deleted its diverged copies.
        set_diverged(shared.sharing, request.site, [])
    _note_discarded(change, shared, request.site)
    withdraw(change, shared, request.site, keep_cache=False, force=request.force)


def _note_discarded(change: Change, shared: pb.SharedVolume, site: str) -> None:
    """Records that a user has withdrawn the replica at `site`. After a restore of the home, the
    replica may have newer data, so the site drops it only on such an explicit request."""
    is_restored = purges.has_identities(change) and _volume(change, shared).gaps
    if is_restored and site in shared.sharing.replicas:
        shared.discarded.append(site)


def set_diverged(sharing: pb.Sharing, site: str, numbers: list[int]) -> None:
    """Replaces what the home knows of the diverged copies at one site."""
    others = [copy for copy in sharing.diverged if copy.site != site]
    del sharing.diverged[:]
    sharing.diverged.extend([*others, *(pb.DivergedCopy(site=site, number=n) for n in numbers)])


def withdraw(
    change: Change, shared: pb.SharedVolume, site: str, *, keep_cache: bool, force: bool = False
) -> None:
    """Withdraws a site's replica, and also its cache unless `keep_cache` is set. The site deletes
    its copy when it learns of this.

    Until then, the site could still be promoted. So the home serves only with that site's
    confirmation, if the site is the standby or the home has restarted. With `force`, the caller
    promises that the site will never be promoted, and the home stops waiting for it.
    """
    sharing = shared.sharing
    has_copy = purges.has_identities(change) and may_have(change, shared, site)
    if has_copy:
        shared.seen.setdefault(site, 0)
    if site in sharing.replicas:
        sharing.replicas.remove(site)
    if site in sharing.sites and not keep_cache:
        sharing.sites.remove(site)
    if sharing.standby == site:
        sharing.standby, sharing.fence_ms = "", 0
    if sharing.moving_to == site:
        sharing.moving_to, shared.frozen_until_ms = "", 0
    if force and shared.guard == site:
        shared.guard = ""
    if force:
        confirm(shared, site)
    if force and not keep_cache:
        shared.seen.pop(site, None)
    shared.problems.pop(site, None)
    drop_export(change.writer, shared.id, site)
    recall_leases(change.writer, shared.id)
    save(change, shared)
    if has_copy and site not in shared.seen:
        purge = records.purge_at(change.reader, shared, site)
        purges.add_purge(change, _volume(change, shared), shared, purge)


def withdraw_from_removed(change: Change, shared: pb.SharedVolume, site: str) -> None:
    """Stops sharing a volume with a site that was removed. This site must be the home. A purge
    record notes that the removed site may still have a copy."""
    peer = records.find_peer(change.reader, site)
    is_back = peer is not None and not records.is_namesake(shared, peer)
    if not is_back and site in records.known_sites(shared):
        shared.seen.setdefault(site, 0)
        set_diverged(shared.sharing, site, [])
        withdraw(change, shared, site, keep_cache=False, force=True)
    del shared.removed[site]
    records.put_shared(change.writer, shared)


def end_for_deletion(change: Change, volume: ns.VolumeRecord) -> None:
    """Ends the sharing of a volume that is being deleted, or raises if it must stay.

    Replicas that a policy requires cannot be unshared, so they are deleted with the volume.
    """
    reader, (_, shared) = change.reader, records.get_shared(change.reader, volume.id)
    sharing, required = shared.sharing, []
    if purges.has_identities(change):
        required = residency.required_replicas(reader, volume, sharing.replicas)
    if sites := [site for site in sharing.sites if site not in required]:
        raise FailedPrecondition(
            f"volume {volume.name!r} is shared with site {sites[0]!r}: unshare it first"
        )
    # Refuse while other sites keep copies. After the deletion, no policy report could list them.
    why = residency.why_not_movable(shared)
    for copy in sharing.diverged:
        why = diverged.advice(volume.name, copy)
    if why:
        raise FailedPrecondition(f"volume {volume.name!r} cannot be deleted yet: {why}")
    require_exclusive(change.writer, volume, change.now_ms)
    if purges.has_identities(change):
        for site in (*required, *records.leaving_sites(shared)):
            withdraw(change, shared, site, keep_cache=False, force=True)
    forget_sharing(change, volume, shared)


def move_home(change: Change, command: pb.SiteCommand) -> None:
    """Starts moving the home to another site, whose gateway does the work. A request that names the
    current home cancels the move."""
    request = command.move_home
    shared = open_shared(change, command.tenant_number, request.name)
    sharing = shared.sharing
    if request.site == sharing.home:
        sharing.moving_to, shared.frozen_until_ms = "", 0
    elif request.site not in sharing.sites:
        raise FailedPrecondition(
            f"volume {request.name!r} is not shared with site {request.site!r}: share it first"
        )
    elif request.site != sharing.moving_to:
        _check_not_moving(sharing, request)
        residency.require(change.reader, _volume(change, shared), request.site, Use.STORE)
        sharing.moving_to = request.site
        if request.site not in sharing.replicas:
            sharing.replicas.append(request.site)
    save(change, shared)


def open_shared(change: Change, tenant_number: int, name: str) -> pb.SharedVolume:
    """Returns the sharing record of a volume whose home is here, or a new one if it has none."""
    local = records.local_site(change.reader)
    volume = catalog.get_volume(change.reader, tenant_number, name)
    if volume.home:
        return records.get_shared(change.reader, volume.id)[1]
    diverged.check_may_spread(change.reader, volume)
    if next(islice(change.reader.scan(tables.SHARED_VOLUMES), SHARED_MAX - 1, None), None):
        raise QuotaExceeded(f"this site has {SHARED_MAX} shared volumes, which is the limit")
    volume.home = local.info.name
    catalog.put_volume(change.writer, volume)
    return records.new_shared(change.reader, volume)


def _volume(change: Change, shared: pb.SharedVolume) -> ns.VolumeRecord:
    volume = catalog.volume_of_id(change.reader, shared.id)
    assert volume is not None, "a shared volume exists"
    return volume


def _check_not_required(
    change: Change, shared: pb.SharedVolume, request: pb.SharingRequest
) -> None:
    """Raises PermissionDenied if a policy needs the replica that the request would remove."""
    reader, replicas = change.reader, shared.sharing.replicas
    rules = residency.rules_of(reader, _volume(change, shared))
    unmet = residency.unmet_replicas(reader, rules, set(replicas) - {request.site})
    if lost := set(unmet) - set(residency.unmet_replicas(reader, rules, replicas)):
        raise PermissionDenied(
            f"a residency policy requires a replica of volume {request.name!r} at {min(lost)}: "
            f"add another first, or have an operator change the policy or remove {request.site!r}",
            reason=Reason.RESIDENCY,
        )


def _check_not_moving(sharing: pb.Sharing, request: pb.SharingRequest) -> None:
    if sharing.moving_to:
        raise FailedPrecondition(
            f"volume {request.name!r} is moving to site {sharing.moving_to!r}: wait, or cancel "
            f"that with `holdfast volume move-home {request.name} --site {sharing.home}`"
        )


def _set_fence(
    change: Change, shared: pb.SharedVolume, request: pb.SharingRequest, fence_ms: int
) -> None:
    sharing, site = shared.sharing, request.site
    if not fence_ms:
        if sharing.standby == site:
            sharing.standby, sharing.fence_ms = "", 0
        if request.force and shared.guard == site:
            shared.guard = ""
        return
    if site not in sharing.replicas or not FENCE_MS_MIN <= fence_ms <= FENCE_MS_MAX:
        raise InvalidArgument(
            f"a fence time needs a replica, and is 0 or from {FENCE_MS_MIN // 1000} s to a day"
        )
    if other := {sharing.standby, shared.guard} - {"", site}:
        raise FailedPrecondition(
            f"site {min(other)!r} is the standby of volume {request.name!r}, and there can be only "
            "one: set its fence time to 0 first"
        )
    sharing.standby, sharing.fence_ms = site, fence_ms
    if shared.guard:
        shared.guard_ms = min(shared.guard_ms, fence_ms)
    else:  # The site is a new standby: the home can serve for `fence_ms` without contact.
        shared.guard, shared.guard_ms, shared.confirmed_at_ms = site, fence_ms, change.now_ms


def save(change: Change, shared: pb.SharedVolume) -> None:
    """Stores a changed sharing, and announces it to the other sites."""
    residency.publish(change.reader, _volume(change, shared), shared.sharing)
    shared.sharing.version += 1
    shared.discarded[:] = [site for site in shared.discarded if site not in shared.sharing.replicas]
    records.put_shared(change.writer, shared)
