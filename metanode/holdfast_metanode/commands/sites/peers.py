"""Names this site, pairs it with others, and links tenants."""

from __future__ import annotations

from holdfast_kvstore.errors import (
    AlreadyExists,
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    QuotaExceeded,
    Unauthenticated,
)
from holdfast_kvstore.objects.names import shortened
from holdfast_metanode.commands.sites import purges
from holdfast_metanode.commands.sites.copies import drop_volume
from holdfast_metanode.commands.sites.policies import enforce_for_tenant
from holdfast_metanode.commands.sites.sharing import withdraw, withdraw_from_removed
from holdfast_metanode.state import tables
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.sites import records
from holdfast_metanode.store.interface import Reader
from holdfast_proto import sites_pb2 as pb

_PEERS_MAX = 32
_INVITES_MAX = 16
LABELS_MAX = 32


def init(change: Change, command: pb.SiteCommand) -> None:
    """Makes this cluster a site."""
    if (local := records.find_local_site(change.reader)) is not None:
        raise AlreadyExists(
            f"this cluster already is site {local.info.name!r}: `holdfast site update` changes "
            "its address and labels"
        )
    if purges.has_identities(change):
        # A peer at feature level 9 identifies a home only by its name and generation. A rebuilt
        # site therefore starts with a new generation, so that the peer treats it as restored and
        # keeps its replicas.
        command.init.first_generation = command.init.info.tag << 8
    records.put_local_site(change.writer, command.init)


def invite(change: Change, command: pb.SiteCommand) -> None:
    """Trusts a certificate for one pairing. The oldest invitations are dropped at the limit."""
    local = records.local_site(change.reader)
    kept = [each for each in local.invites if each.expires_at_ms > change.now_ms]
    del local.invites[:]
    local.invites.extend([*kept, command.invite][-_INVITES_MAX:])
    records.put_local_site(change.writer, local)


def add_peer(change: Change, command: pb.SiteCommand) -> None:
    """Pairs this site with another. Repeating the same pairing succeeds again."""
    local, info = records.local_site(change.reader), command.add_peer.info
    is_known = check_new_peer(change.reader, info)
    if certificate := command.add_peer.invite:
        found = next((each for each in local.invites if each.certificate == certificate), None)
        is_repeated = found is not None and is_known and found.used_by == info.name
        if not found or found.expires_at_ms <= change.now_ms or (found.used_by and not is_repeated):
            raise Unauthenticated(
                "the token was used already, or has expired: get another with `holdfast site token`"
            )
        found.used_by = info.name
        info.labels.clear()
        info.labels.update(found.labels)
    if not is_known:
        records.put_peer(change.writer, pb.PeerRecord(info=info))
    records.put_local_site(change.writer, local)
    for volume, shared in records.shared_volumes(change.reader):
        if not volume.is_away and info.name in shared.removed:
            withdraw_from_removed(change, shared, info.name)


def check_new_peer(reader: Reader, info: pb.SiteInfo) -> bool:
    """Returns whether a site is already paired with this one. Raises if pairing is impossible."""
    local, peers = records.local_site(reader), [peer.info for peer in records.peers(reader)]
    if info.certificate == local.info.certificate:
        raise InvalidArgument("the token is this site's own: use it at the other site")
    if any((each.name, each.certificate) == (info.name, info.certificate) for each in peers):
        return True
    for each in (local.info, *peers):
        if info.name == each.name or info.tag == each.tag or info.certificate == each.certificate:
            raise AlreadyExists(
                f"site {local.info.name!r} already knows a different site {each.name!r} with the "
                f"name or identity of {info.name!r}: remove that one first"
            )
    if len(peers) >= _PEERS_MAX:
        raise QuotaExceeded(f"a site can be paired with at most {_PEERS_MAX} others")
    return False


def update_site(change: Change, command: pb.SiteCommand) -> None:
    """Changes the address or labels that this site has for itself or for a peer."""
    local, request = records.local_site(change.reader), command.update_site
    is_local = request.name == local.info.name
    peer = None if is_local else records.get_peer(change.reader, request.name)
    info = (peer or local).info
    info.address = request.address or info.address
    info.labels.update(request.labels)
    for name in [name for name, value in info.labels.items() if not value]:
        del info.labels[name]
    if len(info.labels) > LABELS_MAX:
        raise InvalidArgument(f"a site can have at most {LABELS_MAX} labels")
    if peer is not None:
        records.put_peer(change.writer, peer)
    records.put_local_site(change.writer, local)
    for tenant_number in peer.tenants if peer and request.labels else ():
        enforce_for_tenant(change, tenant_number)


def remove_site(change: Change, command: pb.SiteCommand) -> None:
    """Removes a peer and its links. Each volume that still names the peer stores the peer's
    identity, to tell it from a later site of the same name."""
    peer = records.get_peer(change.reader, command.remove_site.name)
    _separate(change, peer.info.name, list(peer.tenants), force=command.remove_site.force)
    for volume, shared in records.shared_volumes(change.reader):
        if purges.has_identities(change) and peer.info.name in records.known_sites(shared):
            shared.removed.setdefault(peer.info.name, records.identity_of(peer))
            if volume.home == peer.info.name:
                shared.is_orphan, shared.is_suspended = True, False
            records.put_shared(change.writer, shared)
    change.writer.delete(tables.PEERS + peer.info.name.encode())
    records.announce(change.writer)


def forget_site(change: Change, command: pb.SiteCommand) -> None:
    """Stops waiting for a removed site to delete its copies, on the operator's request."""
    name = command.forget_site.name
    if not (lost := purges.lost_purges(change.reader, name)):
        raise NotFound(
            f"no purge waits for a removed site {shortened(name)}: a site that is still paired "
            "confirms its purges itself"
        )
    purges.remove_purges(change, lost)


def link_tenant(change: Change, command: pb.SiteCommand) -> None:
    """Lets a tenant share volumes with the tenant of the same name at a peer."""
    peer = records.get_peer(change.reader, command.link_tenant.name)
    if (number := change.tenant(command.link_tenant.tenant).number) not in peer.tenants:
        peer.tenants.append(number)
    records.put_peer(change.writer, peer)
    records.announce(change.writer)
    enforce_for_tenant(change, number)


def unlink_tenant(change: Change, command: pb.SiteCommand) -> None:
    """Undoes `link_tenant`."""
    request = command.unlink_tenant
    peer = records.get_peer(change.reader, request.name)
    number = change.tenant(request.tenant).number
    _separate(change, request.name, [number], force=request.force)
    if number in peer.tenants:
        peer.tenants.remove(number)
    records.put_peer(change.writer, peer)
    records.announce(change.writer)


def _separate(change: Change, site: str, tenants: list[int], *, force: bool) -> None:
    """Ends the sharing of tenants' volumes with a site. Replicas stay, and can be promoted."""
    for volume, shared in records.shared_volumes(change.reader):
        is_awaited = site in (shared.guard, *shared.unconfirmed)
        is_involved = records.has_site(shared.sharing, site) or is_awaited
        is_leaving = purges.has_identities(change) and site in shared.seen
        if volume.tenant_number not in tenants or not (is_involved or is_leaving):
            continue
        if volume.is_away and volume.home != site:
            continue
        if is_involved and not force:
            raise FailedPrecondition(
                f"volume {volume.name!r} is still shared with site {site!r}: unshare it first, or "
                "use force (--force) if that site is lost for good. Replicas at this site then stay"
            )
        if not volume.is_away:
            withdraw(change, shared, site, keep_cache=False, force=True)
        elif not records.replica_of(change.reader, volume.id).HasField("head"):
            drop_volume(change, volume, shared)
