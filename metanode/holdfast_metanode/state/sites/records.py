"""The tables of this site, its peers, and the volumes that it has in common with them."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator

from holdfast_kvstore.errors import FailedPrecondition, NotFound
from holdfast_kvstore.objects.names import shortened
from holdfast_kvstore.reasons import Reason
from holdfast_metanode.state import tables
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.store.interface import Reader, Writer
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import sites_pb2 as pb

TAG_SHIFT = 40

# ---------------------------------------------------------------------------- sites


def find_local_site(reader: Reader) -> pb.LocalSite | None:
    """Returns this cluster's record, or None if it is not a site."""
    data = reader.get(tables.LOCAL_SITE)
    return None if data is None else pb.LocalSite.FromString(data)


def local_site(reader: Reader) -> pb.LocalSite:
    """Returns this cluster's record. Raises FailedPrecondition."""
    if (local := find_local_site(reader)) is None:
        raise FailedPrecondition("this cluster is not a site yet: run `holdfast site init`")
    return local


def put_local_site(writer: Writer, local: pb.LocalSite) -> None:
    """Stores this cluster's record with a new version, which all sites' gateways watch."""
    local.version += 1
    writer.put(tables.LOCAL_SITE, local.SerializeToString(deterministic=True))


def announce(writer: Writer) -> None:
    """Makes the other sites fetch this site's directory again."""
    put_local_site(writer, local_site(writer))


def count_lease_change(writer: Writer) -> int:
    """Counts a change of read leases, which wakes their holders, and returns the new count."""
    local = local_site(writer)
    local.lease_changes += 1
    writer.put(tables.LOCAL_SITE, local.SerializeToString(deterministic=True))
    return local.lease_changes


def heartbeat_at_ms(reader: Reader) -> int:
    """Returns when this site was last known to have a leader."""
    return int.from_bytes(reader.get(tables.SITE_HEARTBEAT) or b"", "big")


def find_peer(reader: Reader, name: str) -> pb.PeerRecord | None:
    """Returns a paired site, or None."""
    data = reader.get(tables.PEERS + name.encode()[:256])
    return None if data is None else pb.PeerRecord.FromString(data)


def get_peer(reader: Reader, name: str) -> pb.PeerRecord:
    """Returns a paired site. Raises NotFound."""
    if (peer := find_peer(reader, name)) is None:
        raise NotFound(f"site {shortened(name)} is not paired with this one: `holdfast site list`")
    return peer


def linked_peer(reader: Reader, name: str, tenant_number: int) -> pb.PeerRecord:
    """Returns a site that a tenant is linked with. Raises NotFound, FailedPrecondition."""
    peer = get_peer(reader, name)
    if tenant_number not in peer.tenants:
        raise FailedPrecondition(
            f"the tenant is not linked with site {name!r}: an operator must run `holdfast site "
            "link` at both sites"
        )
    return peer


def identity_of(peer: pb.PeerRecord) -> bytes:
    """Returns a digest that distinguishes a site from another cluster of the same name."""
    return hashlib.sha256(peer.info.certificate).digest()[:16]


def known_identity(reader: Reader, shared: pb.SharedVolume, site: str) -> bytes:
    """Returns the identity of the site that a volume's record calls `site`, if it is known."""
    peer = find_peer(reader, site)
    return shared.removed.get(site, identity_of(peer) if peer else b"")


def is_namesake(shared: pb.SharedVolume, peer: pb.PeerRecord) -> bool:
    """Returns whether the volume's record names an earlier, removed site with this peer's name."""
    return peer.info.name in shared.removed and shared.removed[peer.info.name] != identity_of(peer)


def peers(reader: Reader) -> list[pb.PeerRecord]:
    """Returns the paired sites by name."""
    return [pb.PeerRecord.FromString(value) for _, value in reader.scan(tables.PEERS)]


def put_peer(writer: Writer, peer: pb.PeerRecord) -> None:
    """Stores a paired site."""
    writer.put(tables.PEERS + peer.info.name.encode(), peer.SerializeToString(deterministic=True))


def wire_id(local: pb.LocalSite, volume_id: int) -> int:
    """Returns the id under which other sites know a volume or snapshot."""
    return volume_id if volume_id >> TAG_SHIFT else local.info.tag << TAG_SHIFT | volume_id


def stored_id(local: pb.LocalSite, volume_id: int) -> int:
    """Converts a `wire_id` back to the id that this site stores."""
    is_own = volume_id >> TAG_SHIFT == local.info.tag
    return volume_id & ((1 << TAG_SHIFT) - 1) if is_own else volume_id


# ---------------------------------------------------------------------------- shared volumes


def find_shared(reader: Reader, volume_id: int) -> pb.SharedVolume | None:
    """Returns the record of a shared volume, or None."""
    data = reader.get(tables.u64_key(tables.SHARED_VOLUMES, volume_id))
    return None if data is None else pb.SharedVolume.FromString(data)


def get_shared(reader: Reader, volume_id: int) -> tuple[ns.VolumeRecord, pb.SharedVolume]:
    """Returns a shared volume's own record and its sharing record. Raises NotFound."""
    volume, shared = catalog.volume_of_id(reader, volume_id), find_shared(reader, volume_id)
    if volume is None or shared is None:
        raise not_shared()
    return volume, shared


def not_shared() -> NotFound:
    """Returns the error for the id of a volume that has no sharing here."""
    return NotFound(
        "the volume was deleted, or is no longer shared here", reason=Reason.VOLUME_GONE
    )


def new_shared(reader: Reader, volume: ns.VolumeRecord) -> pb.SharedVolume:
    """Returns a record without other sites, for a volume that is not shared."""
    sharing = pb.Sharing(
        home=local_site(reader).info.name,
        epoch=volume.sharing_epoch or 1,
        version=volume.sharing_version,
    )
    return pb.SharedVolume(id=volume.id, sharing=sharing, size_classes=len(volume.spaces))


def shared_volumes(reader: Reader) -> list[tuple[ns.VolumeRecord, pb.SharedVolume]]:
    """Returns the volume record and the sharing record of every shared volume."""
    keys = [key for key, _ in reader.scan(tables.SHARED_VOLUMES)]
    return [get_shared(reader, int.from_bytes(key[-8:], "big")) for key in keys]


def put_shared(writer: Writer, shared: pb.SharedVolume) -> None:
    """Stores the record of a shared volume, and announces its `sharing` if that has changed."""
    old = find_shared(writer, shared.id)
    key = tables.u64_key(tables.SHARED_VOLUMES, shared.id)
    writer.put(key, shared.SerializeToString(deterministic=True))
    if old is None or old.sharing != shared.sharing:
        announce(writer)


def has_site(sharing: pb.Sharing, site: str) -> bool:
    """Returns whether a site is the home of a volume, or one that it is shared with."""
    return site == sharing.home or site in sharing.sites


def leaving_sites(shared: pb.SharedVolume) -> list[str]:
    """Returns the sites that lost a volume, and whose confirmation the home still waits for."""
    return sorted({*shared.seen, shared.guard, *shared.unconfirmed} - {"", *shared.sharing.sites})


def known_sites(shared: pb.SharedVolume) -> set[str]:
    """Returns every site that a volume's record names, including its home."""
    sharing = shared.sharing
    return {sharing.home, *sharing.sites, *leaving_sites(shared), *keepers(sharing)}


def keepers(sharing: pb.Sharing) -> list[str]:
    """Returns the former homes that keep a diverged copy of a volume."""
    return [copy.site for copy in sharing.diverged]


# ---------------------------------------------------------------------------- leases


def read_leases(reader: Reader, volume_id: int = 0) -> Iterator[pb.ReadLease]:
    """Yields the read leases on one volume, or on all."""
    prefix = tables.u64_key(tables.READ_LEASES, volume_id) if volume_id else tables.READ_LEASES
    return (pb.ReadLease.FromString(value) for _, value in reader.scan(prefix))


def lease_key(lease: pb.ReadLease) -> bytes:
    """Returns the key of a lease's row."""
    return tables.u64_key(tables.READ_LEASES, lease.volume) + lease.serial.to_bytes(8, "big")


# ---------------------------------------------------------------------------- replicas


def export_key(volume_id: int, site: str) -> bytes:
    """Returns the key of the home's record for one replica."""
    return tables.u64_key(tables.EXPORTS, volume_id) + site.encode()


def export_of(reader: Reader, volume_id: int, site: str) -> pb.Export:
    """Returns the home's record for one replica, which is empty before its first round."""
    return pb.Export.FromString(reader.get(export_key(volume_id, site)) or b"")


def put_export(writer: Writer, volume_id: int, site: str, export: pb.Export) -> None:
    """Stores the home's record for one replica."""
    writer.put(export_key(volume_id, site), export.SerializeToString(deterministic=True))


def replica_of(reader: Reader, volume_id: int) -> pb.Replica:
    """Returns this site's replica of a volume, which is empty before its first round."""
    return pb.Replica.FromString(reader.get(tables.u64_key(tables.REPLICAS, volume_id)) or b"")


def put_replica(writer: Writer, volume_id: int, replica: pb.Replica) -> None:
    """Stores this site's replica of a volume."""
    key = tables.u64_key(tables.REPLICAS, volume_id)
    writer.put(key, replica.SerializeToString(deterministic=True))


# ---------------------------------------------------------------------------- purges


def purge_key(purge: pb.Purge) -> bytes:
    """Returns the key of a purge's row."""
    return tables.u64_key(tables.PURGES, purge.entry.id) + purge.identity + purge.site.encode()


def purges(reader: Reader, volume_id: int = 0) -> list[pb.Purge]:
    """Returns the unconfirmed purges of one volume, or of all, including deleted ones."""
    prefix = tables.PURGES
    if volume_id:
        prefix = tables.u64_key(prefix, wire_id(local_site(reader), volume_id))
    return [pb.Purge.FromString(value) for _, value in reader.scan(prefix)]


def purge_at(reader: Reader, shared: pb.SharedVolume, site: str) -> pb.Purge:
    """Returns a new purge in which only the site's name and identity are set."""
    return pb.Purge(site=site, identity=known_identity(reader, shared, site))


def open_purges(reader: Reader, shared: pb.SharedVolume) -> list[pb.Purge]:
    """Returns the sites that have not confirmed a volume's purge, as far as this site knows."""
    return [
        *shared.purges,
        *(purge_at(reader, shared, site) for site in leaving_sites(shared)),
        *(pb.Purge(site=it.site, identity=it.identity) for it in purges(reader, shared.id)),
    ]


def is_for(purge: pb.Purge, peer: pb.PeerRecord) -> bool:
    """Returns whether this peer is the site that must confirm a purge."""
    return purge.site == peer.info.name and purge.identity in (b"", identity_of(peer))


def can_be_confirmed(reader: Reader, purge: pb.Purge) -> bool:
    """Returns whether the site of a purge is still paired with this one."""
    peer = find_peer(reader, purge.site)
    return peer is not None and is_for(purge, peer)
