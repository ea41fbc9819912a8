"""A replica's side of replication. A round builds a new layer, and then switches to it."""

from __future__ import annotations

from collections.abc import Container, Iterable

from holdfast_kvstore.cluster.sites import IMPORT_GRACE_MS
from holdfast_kvstore.errors import FailedPrecondition, InvalidArgument
from holdfast_kvstore.namespace.rows import INODE
from holdfast_kvstore.namespace.tree import INODE_KEY_BYTES
from holdfast_kvstore.objects import extents as layout
from holdfast_kvstore.objects.limits import FILE_BYTES_MAX
from holdfast_kvstore.objects.names import check_volume_name
from holdfast_kvstore.objects.slices import (
    CHUNK_BYTES,
    SLICE_CHUNKS_MAX,
    SLICE_ID_BYTES,
    STANDARD_CLASSES,
)
from holdfast_metanode.commands.sites.copies import add_pool, release
from holdfast_metanode.commands.sites.purges import has_identities
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.namespace import catalog, layers
from holdfast_metanode.state.namespace.extent_pages import END, is_paged
from holdfast_metanode.state.namespace.extent_tree import ExtentTree
from holdfast_metanode.state.namespace.rows import WritableRows
from holdfast_metanode.state.namespace.slice_copies import has_changes, retired_key
from holdfast_metanode.state.namespace.slices import Slices, find_record, find_slice
from holdfast_metanode.state.sites import records
from holdfast_metanode.store.interface import Reader
from holdfast_proto import command_pb2
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import sites_pb2 as pb

_COPYING = 2**64 - 1
"""The reserved volume id that owns a slice until all its chunks have arrived."""
_KEY_BYTES_MAX = 500


def begin_import(change: Change, command: pb.SiteCommand) -> None:
    """Starts a round of replication, and drops any unfinished one."""
    writer, started = change.writer, command.begin_import
    volume, shared = records.get_shared(writer, command.volume)
    replica = records.replica_of(writer, volume.id)
    is_replica = records.local_site(writer).info.name in shared.sharing.replicas
    has_base = started.base_point in (0, replica.point)
    if not is_replica or volume.home != command.site or not has_base:
        raise _overtaken()
    if started.record.snapshot:
        check_volume_name("snapshot", started.record.snapshot)
    if change.rules().guards_replicas:
        _check_not_newer(replica, started)
    add_pool(change, volume, shared, command.chunk_bytes_max)
    release(writer, replica.staged.record.layer, replica.staged.record.private_rows)
    replica.staged.CopyFrom(started)
    replica.home_position, replica.cursor = started.home_position, b""
    record = replica.staged.record
    parent = replica.layer if started.base_point else 0
    record.layer = layers.create_layer(writer, parent, is_imported=True)
    record.private_rows = layers.create_layer(writer) if started.is_final else 0
    records.put_replica(writer, volume.id, replica)


def is_newer(
    replica: pb.Replica, gaps: Iterable[ns.PositionGap], kept: Container[int] = ()
) -> bool:
    """Returns whether a replica has data that its home lost in a restore. Snapshots whose ids are
    in `kept` do not count."""
    dropped = [each for each in replica.snapshots if each.id not in kept]
    return any(
        gap.after < replica.head.record.position < gap.until
        or any(it.created_at_ms > gap.state_of_ms and it.position < gap.until for it in dropped)
        for gap in gaps
    )


def _check_not_newer(replica: pb.Replica, started: pb.Round) -> None:
    """Raises if the round would overwrite data that the restored home no longer has."""
    if is_newer(replica, started.gaps, started.snapshots):
        raise FailedPrecondition(
            "the home was restored from a backup, and this replica is newer, so replication "
            "has stopped. To take the newer data, stop the home's site gateway and promote the "
            "replica. To discard it, unshare the volume and share it again"
        )


def lease_slices(change: Change, command: pb.SiteCommand) -> pb.SiteReply:
    """Leases or renews slices of another site. Returns those whose chunks must be copied."""
    writer = change.writer
    volume, _ = records.get_shared(writer, command.volume)
    reply = pb.SiteReply(spaces=catalog.chunk_spaces(writer, volume))
    slices = Slices(writer, change.now_ms, IMPORT_GRACE_MS)
    owner = ns.VolumeRecord(
        id=_COPYING, tenant_number=volume.tenant_number, redundancy=volume.redundancy
    )
    for info in command.lease_slices.slices:
        is_valid = len(info.id) == SLICE_ID_BYTES and 0 < info.chunks <= SLICE_CHUNKS_MAX
        if len(reply.spaces) == STANDARD_CLASSES <= info.size_class < len(CHUNK_BYTES):
            raise FailedPrecondition("this site has no spaces for the volume's fitted chunks")
        if not is_valid or info.size_class >= len(reply.spaces):
            raise InvalidArgument("a slice of the other site has an impossible id or size")
        if (record := find_slice(writer, info.id)) is None:
            if find_record(writer, retired_key(info.id, volume.redundancy)) is not None:
                raise _not_collected()
            shape = ns.SliceShape(size_class=info.size_class, chunks=info.chunks)
            slices.allocate(info.id, owner, shape)
            catalog.count_in_pool(writer, volume.tenant_number, volume.redundancy, slices=1)
        else:
            _check_slice(change, command, record, volume, info.size_class)
            slices.renew(info.id, volume.tenant_number)
        if record is None or record.allocated_to == _COPYING:
            needed = reply.slices.add(id=info.id, size_class=info.size_class, chunks=info.chunks)
            if record is not None and record.redundancy != volume.redundancy:
                (needed.space,) = catalog.spaces_holding(writer, record)
    return reply


def complete_slices(change: Change, command: pb.SiteCommand) -> None:
    """Notes that all chunks of slices are durable here, so that files may refer to them."""
    volume, _ = records.get_shared(change.reader, command.volume)
    slices = Slices(change.writer, change.now_ms, IMPORT_GRACE_MS)
    for info in command.complete_slices.slices:
        record = find_slice(change.reader, info.id)
        _check_slice(change, command, record, volume, info.size_class)
        if record is not None and record.allocated_to == _COPYING:
            slices.reallocate(info.id, volume.id)


def import_rows(change: Change, command: pb.SiteCommand) -> None:
    """Writes a page of rows, whose slices must be complete."""
    writer, page = change.writer, command.import_rows
    volume, staged = _staged(change, command)
    layer = staged.staged.record.private_rows if page.is_private else staged.staged.record.layer
    slices = Slices(writer, change.now_ms, command.grace_ms)
    rows = WritableRows(writer, layers.stack_of(writer, layer), slices, volume)
    for row in page.rows:
        if not 0 < len(row.key) <= _KEY_BYTES_MAX:
            raise InvalidArgument("a row of the other site has an impossible key")
        if not row.value:
            rows.delete(row.key)
        elif row.key[:1] != INODE:
            rows.put(row.key, row.value)
        else:
            inode = ns.Inode.FromString(row.value)
            if is_paged(inode.extents):
                raise _impossible_extents()
            for slice_id, size_class in {extent[3:5] for extent in layout.unpack(inode.extents)}:
                record = find_slice(writer, slice_id)
                if record is None or record.allocated_to == _COPYING:
                    raise _overtaken()
                _check_slice(change, command, record, volume, size_class)
            key = row.key
            if len(key) == INODE_KEY_BYTES + 8 and change.rules().pages_extents:
                key, part = key[:INODE_KEY_BYTES], inode.extents
                inode = ns.Inode.FromString(rows.get(key) or b"")
                inode.extents = _joined(writer, inode, part).pack(
                    slices.pages, volume.tenant_number
                )
            rows.put_inode(key, inode)
    if page.rows and not page.is_private and has_identities(change):
        staged.cursor = page.rows[-1].key
        records.put_replica(writer, volume.id, staged)


def _joined(reader: Reader, inode: ns.Inode, part: bytes) -> ExtentTree:
    """Returns the extents of an inode together with a further part of them."""
    new = layout.unpack(part)
    unchecked = [] if is_paged(inode.extents) else layout.unpack(inode.extents)
    for run in (unchecked, new):
        bounds = [bound for extent in run for bound in (extent.offset, extent.end)]
        if bounds != sorted(bounds) or max(bounds, default=0) > FILE_BYTES_MAX:
            raise _impossible_extents()
    if not new or not inode.kind:
        raise _impossible_extents()
    extents = ExtentTree(reader, inode.extents)
    extents.splice(new[0].offset, END, new)
    return extents


def _impossible_extents() -> InvalidArgument:
    return InvalidArgument("a file of the other site has impossible extents")


def commit_import(change: Change, command: pb.SiteCommand) -> None:
    """Makes the round's layer the replica's state of the volume, or one of its snapshots."""
    writer = change.writer
    volume, replica = _staged(change, command)
    done = replica.staged
    release(writer, replica.layer)
    replica.point, replica.layer = done.point, done.record.layer
    layers.add_reference(writer, replica.layer, 1)
    replica.deleted[:] = _kept_although_deleted(replica, done) if has_identities(change) else ()
    kept = {*done.snapshots, *replica.deleted}
    for index in reversed(range(len(replica.snapshots))):
        old = replica.snapshots[index]
        if old.id not in kept or old.snapshot == done.record.snapshot:
            release(writer, old.layer)
            del replica.snapshots[index]
    if done.record.snapshot:
        replica.snapshots.append(done.record)
    else:
        release(writer, replica.head.record.layer, replica.head.record.private_rows)
        replica.head.CopyFrom(done)
    replica.ClearField("staged")
    replica.cursor = b""
    records.put_replica(writer, volume.id, replica)


def _kept_although_deleted(replica: pb.Replica, done: pb.Round) -> list[int]:
    """Returns the snapshots to keep although the home has deleted them.

    The newest are kept, one for each snapshot that the replica still lacks. Over a slow link, the
    home's rotation of snapshots could otherwise leave the replica with none.
    """
    listed = set(done.snapshots)
    missing = listed - {done.record.id, *(snapshot.id for snapshot in replica.snapshots)}
    deleted = [
        snapshot.id
        for snapshot in reversed(replica.snapshots)
        if snapshot.id not in listed and snapshot.snapshot != done.record.snapshot
    ]
    return deleted[: len(missing)]


def _staged(change: Change, command: pb.SiteCommand) -> tuple[ns.VolumeRecord, pb.Replica]:
    volume, _ = records.get_shared(change.reader, command.volume)
    replica = records.replica_of(change.reader, volume.id)
    if not command.point or replica.staged.point != command.point:
        raise _overtaken()
    return volume, replica


def _check_slice(
    change: Change,
    command: pb.SiteCommand,
    record: command_pb2.SliceRecord | None,
    volume: ns.VolumeRecord,
    size_class: int,
) -> None:
    now_ms = change.now_ms
    if record is None or not (record.references or record.held_by or record.expires_at_ms > now_ms):
        raise _not_collected()
    if record.redundancy == volume.redundancy:
        is_usable = True
    elif record.allocated_to == _COPYING:  # The slice is completed in its original pool.
        is_usable = command.takes_spaces and has_identities(change)
    else:  # The slice is copied into the volume's pool once a file refers to it.
        is_usable = has_identities(change) or has_changes(change.reader, volume.tenant_number)
    is_same = (record.tenant_number, record.size_class) == (volume.tenant_number, size_class)
    if not (is_usable and is_same):
        raise FailedPrecondition(
            "the volume shares data with one that has a different redundancy at this site: "
            "upgrade this site, and run `holdfast member raise-level` here"
        )


def _not_collected() -> FailedPrecondition:
    return FailedPrecondition(
        "an earlier copy of some data must first be collected, which takes a few minutes"
    )


def _overtaken() -> FailedPrecondition:
    return FailedPrecondition("the replica has changed during this round, which starts again")
