"""Changes the redundancy of a volume or topic, and applies the leader's steps that carry it out."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from itertools import islice

from holdfast_kvstore.cluster.redundancy import Redundancy
from holdfast_kvstore.errors import Expired, FailedPrecondition, QuotaExceeded
from holdfast_kvstore.objects.slices import STANDARD_CLASSES
from holdfast_metanode.commands.operation import declare
from holdfast_metanode.commands.volumes import pools
from holdfast_metanode.state import tables
from holdfast_metanode.state.access import Caller
from holdfast_metanode.state.accounting.ledger import Account, account_of
from holdfast_metanode.state.accounting.owners import stored_chunk_bytes
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.namespace.slice_copies import (
    SliceOwner,
    copies_of,
    find_reencoding,
    owner_key,
    put_reencoding,
)
from holdfast_metanode.state.namespace.slice_users import find_owner
from holdfast_metanode.state.namespace.slices import Slices, find_slice
from holdfast_metanode.state.streams import topics
from holdfast_metanode.store.interface import Writer
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import reencoding_pb2 as pb

_DROPPED_AT_ONCE = 4000
_FORMER_POOLS_KEPT_MS = 86_400_000


def change_redundancy(
    change: Change,
    caller: Caller,
    owner: SliceOwner,
    command: records.VolumeCommand | records.TopicCommand,
) -> None:
    """Starts the change of redundancy that the request asks for, if any. It raises errors before it
    changes anything. The caller stores `owner`."""
    request, writer, tenant_number = command.request, change.writer, owner.tenant_number
    old, new = owner.redundancy, Redundancy.parse(request.redundancy or owner.redundancy)
    if str(new) == old:
        return
    if new.failures < Redundancy.parse(old).failures:
        caller.require_tenant_key("lowering the redundancy")
    pools.check_cluster(change.map(), new, force=request.force)
    if command.HasField("room_bytes") and not request.force:
        _check_room(change, owner, new, command.room_bytes)
    with change.savepoint():
        pool = pools.open_pool(change, tenant_number, str(new), command.chunk_bytes_max, force=True)
        if len(pool.spaces) < len(catalog.pool_spaces(writer, tenant_number, old)):
            raise FailedPrecondition(
                f"{owner.name!r} may have chunks of 1 MiB, and the tenant's data of redundancy "
                f"{new} cannot, because a flash store is or was too small: choose another one"
            )
    record = find_reencoding(writer, tenant_number, owner.id) or pb.ReencodingRecord()
    former = {*record.former, old} - {str(new)}
    record.former[:] = sorted(it for it in former if catalog.find_pool(writer, tenant_number, it))
    _keep_pools(writer, tenant_number, record, record.former)
    sources = [it for it in (record.source, old) if it not in ("", str(new))]
    _start(writer, owner, record, min(sources, key=lambda it: Redundancy.parse(it).failures))
    owner.redundancy = str(new)
    snapshots = _snapshots_of(writer, owner)
    for snapshot in snapshots:
        snapshot.redundancy = owner.redundancy
        catalog.put_volume(writer, snapshot)
    catalog.count_in_pool(writer, tenant_number, old, volumes=-1 - len(snapshots))
    catalog.count_in_pool(writer, tenant_number, owner.redundancy, volumes=1 + len(snapshots))
    change.audit_note = f"{change.audit_note} redundancy={old}->{new}".lstrip()


def _check_room(change: Change, owner: SliceOwner, new: Redundancy, room_bytes: int) -> None:
    """Raises FailedPrecondition if the re-encoded data would not fit even without the old
    copies."""
    running = find_reencoding(change.reader, owner.tenant_number, owner.id) or pb.ReencodingRecord()
    old = Redundancy.parse(running.source or owner.redundancy)
    # `used_bytes` overstates sparse, copied and inline files. So cap it at what the whole tenant
    # has on flash.
    stored_bytes = account_of(change.reader, owner.tenant_number).stored_bytes
    used_bytes = max(it.used_bytes for it in (owner, *_snapshots_of(change.writer, owner)))
    data_bytes = min(used_bytes, stored_bytes * old.data // old.owners)
    added = data_bytes * new.owners // new.data - data_bytes * old.owners // old.data
    if added > room_bytes and not _has_relative_in(change, owner, str(new)):
        raise FailedPrecondition(
            f"{owner.name!r} does not fit as {new}: it would take about {added >> 20} MiB more "
            f"flash, and the data nodes can spare {room_bytes >> 20} MiB; add data nodes, delete "
            "data, or begin anyway with force (--force), which pauses when room runs out"
        )


def _has_relative_in(change: Change, owner: SliceOwner, redundancy: str) -> bool:
    """Returns whether a clone, sibling or origin of `owner` has the redundancy `redundancy`. If so,
    the shared slices may already be in that pool."""
    if not isinstance(owner, ns.VolumeRecord):
        return False
    family = {owner.name, owner.origin.partition("@")[0]} - {""}
    return any(
        it.redundancy == redundancy and family & {it.name, it.origin.partition("@")[0]}
        for it in catalog.scan_volumes(change.reader, owner.tenant_number)
    )


def restart_change(writer: Writer, owner: SliceOwner, source: str) -> None:
    """Restarts an owner's re-encoding, because some of its slices are in the pool `source`."""
    record = find_reencoding(writer, owner.tenant_number, owner.id) or pb.ReencodingRecord()
    _start(writer, owner, record, record.source or source)


def inherit_change(writer: Writer, source: ns.VolumeRecord, clone: ns.VolumeRecord) -> None:
    """Starts a re-encoding for a clone, if its `source` still has slices to re-encode."""
    name = source.tenant_number, source.id
    if next(writer.scan(owner_key(tables.REENCODING_QUEUE, *name)), None):
        running = find_reencoding(writer, *name) or pb.ReencodingRecord()
        record = pb.ReencodingRecord(former=running.kept)
        _keep_pools(writer, clone.tenant_number, record, running.kept)
        _start(writer, clone, record, running.source or clone.redundancy)


def _start(writer: Writer, owner: SliceOwner, record: pb.ReencodingRecord, source: str) -> None:
    record.source, record.cursor, record.done_bytes, record.problem = source, b"", 0, ""
    record.serial += 1
    put_reencoding(writer, owner, record)


def _keep_pools(
    writer: Writer, tenant_number: int, record: pb.ReencodingRecord, kept: Collection[str]
) -> None:
    """Pins the former pools in `kept` so that they are not removed, and unpins the others."""
    for names, sign in ((record.kept, -1), (kept, 1)):
        for name in names:
            catalog.count_in_pool(writer, tenant_number, name, slices=sign)
    record.kept[:] = sorted(kept)


def _snapshots_of(writer: Writer, owner: SliceOwner) -> list[ns.VolumeRecord]:
    is_volume = isinstance(owner, ns.VolumeRecord)
    return list(catalog.scan_volumes(writer, owner.tenant_number, owner.name)) if is_volume else []


@declare("reencode_slices")
def reencode_slices(change: Change, step: pb.ReencodeSlices) -> records.Result:
    """Queues slices, and begins and completes their copies. Any step may finish the re-encoding.

    Raises Expired if the redundancy has changed since the leader looked, and QuotaExceeded.
    """
    writer, name, outcome = change.writer, (step.tenant_number, step.owner), records.Result()
    if (owner := find_owner(writer, step.owner)) is None:
        _forget_owner(change, *name)
        return outcome
    if step.serial != (find_reencoding(writer, *name) or pb.ReencodingRecord()).serial:
        raise Expired("the redundancy was changed again during this step")
    if step.listed and (allowance := change.allowance(step.tenant_number)).is_overdrawn():
        raise allowance.refusal()
    slices = Slices(writer, change.now_ms, 0)
    outcome.batch.results.add(slices=_begin(change, slices, owner, step.begun))
    slices.note_uses(owner, step.listed)
    done_bytes = sum(_complete(writer, slices, owner, slice_id) for slice_id in step.copied)
    if (record := find_reencoding(writer, *name)) is None:
        return outcome
    is_overdue = record.kept and record.finished_at_ms + _FORMER_POOLS_KEPT_MS <= change.now_ms
    if (step.releases_pools or is_overdue) and not record.source:
        _keep_pools(writer, owner.tenant_number, record, ())
        pools.remove_unused_pools(change, owner.tenant_number)
    record.pending_bytes -= done_bytes
    record.done_bytes += done_bytes
    if step.HasField("problem"):
        record.problem = step.problem
    if step.cursor:
        record.cursor = step.cursor
    elif step.HasField("cursor"):
        record.ClearField("cursor")
    if record.source and not record.HasField("cursor") and not record.pending_bytes:
        _finish(change, owner, record)
    put_reencoding(writer, owner, record)
    return outcome


def _begin(
    change: Change, slices: Slices, owner: SliceOwner, wanted: Iterable[bytes]
) -> list[bytes]:
    """Starts copies of slices, and charges the tenant. Raises QuotaExceeded if none fits."""
    allowance, added_bytes, refusal = change.allowance(owner.tenant_number), 0, None
    begun, notes_birth = [], change.rules().notes_births
    for slice_id in wanted:
        if (record := find_slice(change.reader, slice_id)) is None or not record.references:
            continue
        if owner.redundancy not in copies_of(record):
            nbytes = record.chunks * stored_chunk_bytes(owner.redundancy, record.size_class)
            try:
                allowance.check_storage(Account(0, added_bytes), nbytes)
            except QuotaExceeded as error:
                refusal = error
                continue
            new_slices = slices.add_copy(slice_id, owner.redundancy, notes_birth=notes_birth)
            if new_slices is None:
                continue
            catalog.count_in_pool(
                change.writer, owner.tenant_number, owner.redundancy, slices=new_slices
            )
            added_bytes += nbytes
        begun.append(slice_id)
    if refusal is not None and not begun:
        raise refusal
    return begun


def _complete(writer: Writer, slices: Slices, owner: SliceOwner, slice_id: bytes) -> int:
    """Dequeues a slice if it is copied or unused, and returns its queued size in bytes."""
    if not slices.complete_copy(slice_id, owner.redundancy):
        return 0
    key = owner_key(tables.REENCODING_QUEUE, owner.tenant_number, owner.id) + slice_id
    return int.from_bytes(writer.delete(key) or b"")


def _finish(change: Change, owner: SliceOwner, record: pb.ReencodingRecord) -> None:
    """Switches the owner to the new pool's spaces, which now hold all of its slices."""
    writer, tenant_number = change.writer, owner.tenant_number
    # A shared volume keeps its number of size classes, because other sites have caches for those.
    is_shared = isinstance(owner, ns.VolumeRecord) and owner.home
    classes = len(owner.spaces) if is_shared else STANDARD_CLASSES
    spaces = catalog.pool_spaces(writer, tenant_number, owner.redundancy)
    set_spaces(writer, owner, spaces[:classes])
    record.source, record.problem, record.finished_at_ms = "", "", change.now_ms


def set_spaces(writer: Writer, owner: SliceOwner, spaces: Sequence[int]) -> None:
    """Stores the spaces that clients try first, for a topic, or a volume and its snapshots."""
    for each in (owner, *_snapshots_of(writer, owner)):
        each.spaces[:] = spaces
        if isinstance(each, ns.VolumeRecord):
            catalog.put_volume(writer, each)
        else:
            topics.put_topic(writer, each)


def _forget_owner(change: Change, tenant_number: int, owner_id: int) -> None:
    writer, name = change.writer, (tenant_number, owner_id)
    if (record := find_reencoding(writer, *name)) is not None:
        _keep_pools(writer, tenant_number, record, ())
        pools.remove_unused_pools(change, tenant_number)
    writer.delete(owner_key(tables.REENCODINGS, *name))
    queue = writer.scan(owner_key(tables.REENCODING_QUEUE, *name))
    for key, _ in list(islice(queue, _DROPPED_AT_ONCE)):
        writer.delete(key)


@declare("release_copies")
def release_copies(change: Change, command: pb.ReleaseCopies) -> records.Result:
    """Releases unneeded copies of slices. It skips slices that gained a reference meanwhile."""
    slices = Slices(change.writer, change.now_ms, command.grace_ms)
    for item in command.items:
        slices.keep_copies(item.slice, item.links, item.kept)
    return records.Result()
