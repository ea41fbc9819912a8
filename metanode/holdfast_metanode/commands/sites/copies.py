"""What a site keeps of a volume whose home is elsewhere: a record, a cache, perhaps a replica."""

from __future__ import annotations

from itertools import islice

from holdfast_kvstore.cluster.sites import SHARED_MAX
from holdfast_kvstore.cluster.spaces import SpaceSpec
from holdfast_kvstore.errors import AlreadyExists, FailedPrecondition, InvalidArgument
from holdfast_kvstore.objects.names import check_volume_name
from holdfast_kvstore.objects.slices import CHUNK_BYTES, STANDARD_CLASSES
from holdfast_metanode.commands.spaces.fitted import add_fitted_spaces
from holdfast_metanode.commands.spaces.manage import add_space, remove_space
from holdfast_metanode.commands.volumes.pools import (
    default_redundancy,
    open_pool,
    remove_unused_pools,
)
from holdfast_metanode.state import tables
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.namespace import bases, catalog, layers
from holdfast_metanode.state.namespace.staged_merges import drop_merge
from holdfast_metanode.state.sites import records
from holdfast_metanode.store.interface import Reader, Writer
from holdfast_proto import command_pb2
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import sites_pb2 as pb

CACHE_PREFIX = "sites/"
"""The name prefix of the hidden spaces that cache other sites' chunks."""
_TRANSIT_S = 30
"""How long a chunk stays at a site that may not cache it, while it passes to or from a client."""


def add_volume(change: Change, tenant_number: int, entry: pb.DirectoryEntry) -> int:
    """Makes another site's volume appear here, and returns its id."""
    writer = change.writer
    check_volume_name("volume", entry.name)
    if catalog.find_volume(writer, tenant_number, entry.name) is not None:
        raise AlreadyExists(f"a different volume there has the name {entry.name!r}")
    if next(islice(writer.scan(tables.SHARED_VOLUMES), SHARED_MAX - 1, None), None):
        raise FailedPrecondition(f"it has {SHARED_MAX} shared volumes, which is the limit")
    if not STANDARD_CLASSES - 1 <= entry.size_classes <= STANDARD_CLASSES:
        raise InvalidArgument(f"a volume cannot have {entry.size_classes} size classes")
    volume = ns.VolumeRecord(
        id=free_id(writer, entry.id),
        tenant_number=tenant_number,
        name=entry.name,
        created_at_ms=entry.created_at_ms,
    )
    shared = pb.SharedVolume(id=volume.id, sharing=entry.sharing, size_classes=entry.size_classes)
    make_away(change, volume, shared)
    catalog.add_volume(writer, volume)
    catalog.count_volume(writer, volume, 1)
    return volume.id


def free_id(reader: Reader, wire_id: int) -> int:
    """Returns the local id for another site's volume or snapshot. Raises if that id is in use."""
    number = records.stored_id(records.local_site(reader), wire_id)
    last = int.from_bytes(reader.get(tables.NAMESPACE_ID_LAST) or b"", "big")
    if not wire_id >> records.TAG_SHIFT or last < number < 1 << records.TAG_SHIFT or not number:
        raise InvalidArgument(f"{wire_id} is not the id of a volume")
    if catalog.volume_of_id(reader, number) is not None:
        raise AlreadyExists(f"a different volume there has the id {wire_id}")
    return number


def make_away(change: Change, volume: ns.VolumeRecord, shared: pb.SharedVolume) -> None:
    """Stores `volume` as an empty volume whose home is another site. The caller must release its
    old layers and correct the tenant's usage."""
    writer = change.writer
    volume.home, volume.is_away = shared.sharing.home, True
    volume.ClearField("expiry")
    bases.set_base(writer, volume, 0)
    drop_merge(writer, volume)
    volume.layer, volume.private_rows = layers.create_layer(writer), layers.create_layer(writer)
    volume.used_bytes = volume.upload_bytes = volume.files = volume.snapshots = 0
    volume.position_dropped = volume.position
    volume.ClearField("position_held")
    fit_cache(change, volume, shared)
    catalog.put_volume(writer, volume)
    records.put_shared(writer, shared)


def fit_cache(change: Change, volume: ns.VolumeRecord, shared: pb.SharedVolume) -> None:
    """Creates a volume's cache spaces. Replaces them if this site has gained or lost the permission
    to cache the volume."""
    tenant = change.tenant_of_number(volume.tenant_number)
    is_uncached = records.local_site(change.reader).info.name in shared.sharing.uncached
    ttl_s = _TRANSIT_S if is_uncached else 0
    old = [change.space_of_number(tenant, number) for number in shared.cache_spaces]
    if old and SpaceSpec.decode(old[0].spec).ttl_s == ttl_s:
        return
    for record in old:
        remove_space(change, tenant, record)
    del shared.cache_spaces[:]
    for chunk_bytes in CHUNK_BYTES[: shared.size_classes]:
        space = command_pb2.CreateSpace(
            tenant_number=tenant.number,
            name=f"{CACHE_PREFIX}{chunk_bytes}",
            block_bytes=chunk_bytes,
        )
        space.ttl_s = ttl_s
        add_space(change, tenant, space, hidden=True)
        shared.cache_spaces.append(change.counters().space_last)
    add_fitted_spaces(change, tenant.number, shared.cache_spaces)


def add_pool(
    change: Change, volume: ns.VolumeRecord, shared: pb.SharedVolume, chunk_bytes_max: int
) -> None:
    """Gives a volume durable spaces at this site, of the default redundancy, unless it has some."""
    if volume.spaces:
        return
    redundancy = default_redundancy(change.map())
    pool = open_pool(change, volume.tenant_number, redundancy, chunk_bytes_max, force=False)
    if len(pool.spaces) < shared.size_classes:
        raise FailedPrecondition("its flash stores are too small for the volume's chunks of 1 MiB")
    volume.redundancy = redundancy
    volume.spaces.extend(pool.spaces[: shared.size_classes])
    catalog.count_in_pool(change.writer, volume.tenant_number, redundancy, volumes=1)
    catalog.put_volume(change.writer, volume)


def drop_volume(change: Change, volume: ns.VolumeRecord, shared: pb.SharedVolume) -> None:
    """Removes a volume whose home is elsewhere. Data nodes drop its cache at once."""
    writer = change.writer
    drop_replica(writer, volume.id)
    release(writer, volume.layer, volume.private_rows)
    catalog.remove_volume(writer, volume)
    catalog.count_volume(writer, volume, -1)
    forget_sharing(change, volume, shared)
    remove_unused_pools(change, volume.tenant_number)


def forget_sharing(change: Change, volume: ns.VolumeRecord, shared: pb.SharedVolume) -> None:
    """Removes the cache and the sharing record of a volume."""
    for number in shared.cache_spaces:
        tenant = change.tenant_of_number(volume.tenant_number)
        remove_space(change, tenant, change.space_of_number(tenant, number))
    change.writer.delete(tables.u64_key(tables.SHARED_VOLUMES, volume.id))
    records.announce(change.writer)


def drop_replica(writer: Writer, volume_id: int) -> None:
    """Leaves the rows and chunks of a replica to garbage collection."""
    replica = records.replica_of(writer, volume_id)
    release(writer, replica.layer)
    for record in (replica.head.record, replica.staged.record, *replica.snapshots):
        release(writer, record.layer, record.private_rows)
    writer.delete(tables.u64_key(tables.REPLICAS, volume_id))


def release(writer: Writer, *numbers: int) -> None:
    """Drops one reference to each of these layers, skipping the number 0."""
    for layer in filter(None, numbers):
        layers.add_reference(writer, layer, -1)
