"""The operations on the audit logs: their records, settings and retention."""

from __future__ import annotations

from itertools import islice

from holdfast_kvstore.checks import check_integer
from holdfast_kvstore.cluster.redundancy import Redundancy
from holdfast_kvstore.errors import Expired, QuotaExceeded
from holdfast_kvstore.objects import extents
from holdfast_kvstore.objects.slices import chunks_for
from holdfast_kvstore.security.audit import AUDIT_LEVELS, Category, check_choice
from holdfast_metanode.commands.operation import declare
from holdfast_metanode.commands.volumes import pools
from holdfast_metanode.state import tables
from holdfast_metanode.state.audit import archive
from holdfast_metanode.state.audit.bounds import Bounds
from holdfast_metanode.state.audit.logs import AuditLogs, is_expired, log_id
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.namespace.slice_copies import copies_of
from holdfast_metanode.state.namespace.slices import Slices, find_slice
from holdfast_metanode.state.view import ARCHIVE_TENANT, StateView
from holdfast_proto import audit_pb2 as audit
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns

_REFUSALS_BACKLOG_FACTOR = 4
"""Records of refused requests may fill the audit backlog up to this multiple of its limit. They get
extra room because, unlike other requests, refused ones cannot be throttled."""
_OWNER = 2**64 - 1
"""The owner id that the audit archive's slices have in place of a volume id."""
_EXPIRED_PER_COMMAND_MAX = 256
_RANGES = {
    # At least a day, so that lowering the retention cannot quickly erase its own audit record.
    "max_age_s": (86_400, 100 * 365 * 86_400),
    "max_log_bytes": (64 << 10, 1 << 40),
    "max_total_bytes": (1 << 20, 1 << 40),
    "max_archive_bytes": (1 << 20, 1 << 50),
}


@declare("append_audit")
def append_audit(change: Change, operation: records.AppendAudit) -> records.Result:
    """Stores the audit records of reads and refusals, which have no Raft command of their own.

    If the leader's maintenance job sent the command, it also drops expired records. Raises Busy for
    records of reads if the audit backlog is full.
    """
    logs, bounds = AuditLogs(change.writer, change.now_ms), Bounds.of(change.reader)
    if bounds and operation.records and not (first := operation.records[0]).count:
        head = logs.head(log_id(first.tenant_number, first.category))
        bounds.check_backlog(change.reader, head, first.actor)
    if operation.HasField("is_store_full"):
        logs.state.is_store_full = operation.is_store_full
        logs.expire()
    for record in operation.records:
        head = logs.head(log_id(record.tenant_number, record.category))
        if bounds and record.count and not _has_room(change, bounds, head, record):
            head.omitted += record.count
        else:
            logs.append(record)
    logs.save()
    return records.Result()


def _has_room(
    change: Change, bounds: Bounds, head: audit.AuditLogHead, record: audit.AuditRecord
) -> bool:
    if record.category == Category.OPERATOR:
        return True
    try:
        bounds.check_share(change.reader, head, record.actor)
    except QuotaExceeded:
        return False
    return head.used_bytes < _REFUSALS_BACKLOG_FACTOR * bounds.backlog_bytes


@declare("change_audit")
def change_audit(change: Change, command: audit.AuditCommand) -> records.Result:
    """Applies one step: archives records, expires archived ones, or changes audit settings.

    Each step checks its preconditions again, so a stale command does no harm.
    """
    slices = Slices(change.writer, change.now_ms, command.grace_ms)
    match command.WhichOneof("step"):
        case "lease":
            _lease(change, slices, command.lease)
        case "archive":
            _archive(change, slices, command.archive.log, command.archive.segment)
        case "move":
            _move(change, slices, command.move)
        case "expire":
            _expire(change, slices, command.expire)
        case "capacity":
            change.writer.put(archive.CAPACITY, command.capacity.SerializeToString())
        case "settings":
            _configure(change, command.settings.tenant_number, command.settings.request)
    return records.Result()


def archive_redundancy(view: StateView) -> Redundancy:
    """Returns a mirror scheme that survives as many failures as a new volume's redundancy.

    Audit segments are small, so they are not erasure-coded.
    """
    return Redundancy(Redundancy.parse(pools.default_redundancy(view.map())).failures + 1)


def _lease(change: Change, slices: Slices, segment: audit.AuditSegment) -> None:
    redundancy = str(archive_redundancy(change))
    pools.open_pool(change, ARCHIVE_TENANT, redundancy, chunk_bytes_max=1, force=True)
    owner = ns.VolumeRecord(id=_OWNER, tenant_number=ARCHIVE_TENANT, redundancy=redundancy)
    chunks = chunks_for(segment.length, segment.size_class)
    shape = ns.SliceShape(size_class=segment.size_class, chunks=chunks)
    slices.allocate(segment.slice, owner, shape)
    catalog.count_in_pool(change.writer, ARCHIVE_TENANT, redundancy, slices=1)


def _archive(change: Change, slices: Slices, log: bytes, segment: audit.AuditSegment) -> None:
    writer = change.writer
    rows = list(islice(writer.scan(tables.AUDIT_RECORDS + log), segment.records))
    ends = [int.from_bytes(key[-8:], "big") for key, _ in rows[:1] + rows[-1:]]
    if ends != [segment.first_position, segment.last_position]:
        raise Expired("the records have expired or were archived meanwhile")
    slices.extents_of([ns.SlicePiece(slice=segment.slice, length=segment.length)], _OWNER, 0)
    slices.exchange(b"", _extent(segment))
    writer.put(archive.segment_key(log, segment), segment.SerializeToString())
    logs = AuditLogs(writer, change.now_ms)
    logs.remove_rows(log, rows)
    _count(change, logs.head(log), log, segment, 1)
    logs.save()


def _move(change: Change, slices: Slices, move: audit.AuditCommand.Move) -> None:
    """Copies an audit segment's slice to the pool of another redundancy.

    The slice keeps its id, so that a restored cluster can search every pool for that id.
    """
    record = find_slice(change.reader, move.slice)
    if record is None or not record.references:
        raise Expired("the segment has expired meanwhile")
    if move.is_written:
        slices.complete_copy(move.slice, move.redundancy)
        slices.keep_copies(move.slice, record.links, [move.redundancy])
    elif move.redundancy not in copies_of(record):
        pools.open_pool(change, ARCHIVE_TENANT, move.redundancy, chunk_bytes_max=1, force=True)
        if (added := slices.add_copy(move.slice, move.redundancy, notes_birth=True)) is None:
            raise Expired("an earlier copy of the segment is being deleted")
        catalog.count_in_pool(change.writer, ARCHIVE_TENANT, move.redundancy, slices=added)


def _expire(change: Change, slices: Slices, log: bytes) -> None:
    logs = AuditLogs(change.writer, change.now_ms)
    for segment in list(islice(archive.segments(change.writer, log), _EXPIRED_PER_COMMAND_MAX)):
        if not is_expired(segment.last_position, logs.state, change.now_ms):
            break
        slices.exchange(_extent(segment), b"")
        change.writer.delete(archive.segment_key(log, segment))
        head = logs.head(log)
        head.expired += segment.records
        head.dropped_hash = segment.last_hash
        _count(change, head, log, segment, -1)
    logs.save()


def _extent(segment: audit.AuditSegment) -> bytes:
    length, size_class = segment.length, segment.size_class
    chunks = chunks_for(length, size_class)
    return extents.pack([extents.FileExtent(0, length, 0, segment.slice, size_class, chunks)])


def _count(
    change: Change, head: audit.AuditLogHead, log: bytes, segment: audit.AuditSegment, sign: int
) -> None:
    head.segments += sign
    head.archived += sign * segment.records
    head.archived_bytes += sign * archive.stored_bytes(segment)
    for share in segment.shares:
        key = archive.account_key(log, share.account)
        nbytes = archive.account_bytes(change.writer, log, share.account) + sign * share.bytes
        if nbytes > 0:
            change.writer.put(key, nbytes.to_bytes(8, "big"))
        else:
            change.writer.delete(key)


def _configure(change: Change, tenant_number: int, request: audit.AuditSettingsRequest) -> None:
    tenant = change.tenant_of_number(tenant_number)
    if request.HasField("default_level"):
        check_choice("default_level", request.default_level, AUDIT_LEVELS)
        change.audit_note = f"old_default_level={tenant.default_audit or 'off'}"
        tenant.default_audit = "" if request.default_level == "off" else request.default_level
        change.put_tenant(tenant)
    if request.statements:
        change.writer.put(archive.statements_key(tenant_number), b"\x01")
    elif request.HasField("statements"):
        change.writer.delete(archive.statements_key(tenant_number))


@declare("set_audit_retention")
def set_audit_retention(change: Change, request: audit.AuditRetentionRequest) -> records.Result:
    """Changes for how long, and up to what size, audit records are kept.

    Raises InvalidArgument. A log that is now too large shrinks as it gets new records.
    """
    logs = AuditLogs(change.writer, change.now_ms)
    for field, value in request.ListFields():
        if field.name in _RANGES:
            if (field.name, value) != ("max_archive_bytes", 0):
                check_integer(field.name, value, *_RANGES[field.name])
            setattr(logs.state.retention, field.name, value)
    logs.save()
    return records.Result(audit_retention=logs.state.retention)
