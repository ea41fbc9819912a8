"""Moves records to the archive and expires them there, and changes a tenant's audit settings."""

from __future__ import annotations

from itertools import islice

from holdfast_kvstore.cluster.redundancy import Redundancy
from holdfast_kvstore.errors import Expired
from holdfast_kvstore.objects import extents
from holdfast_kvstore.objects.slices import chunks_for
from holdfast_kvstore.security.audit import AUDIT_LEVELS, check_choice
from holdfast_metanode.commands.operation import declare
from holdfast_metanode.commands.volumes import pools
from holdfast_metanode.state import levels, tables
from holdfast_metanode.state.audit import archive
from holdfast_metanode.state.audit.logs import AuditLogs, is_expired
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.namespace.slices import Slices
from holdfast_metanode.state.view import ARCHIVE_TENANT, StateView
from holdfast_proto import audit_pb2 as audit
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns

_OWNER = 2**64 - 1
"""Stands in the place of a volume's id in the leases of the archive's slices."""
_EXPIRED_PER_COMMAND_MAX = 256


@declare("change_audit", level=levels.RECOVERY)
def apply(change: Change, command: audit.AuditCommand) -> records.Result:
    """Everything is checked again, so a stale command does no harm."""
    slices = Slices(change.writer, change.now_ms, command.grace_ms)
    match command.WhichOneof("step"):
        case "lease":
            _lease(change, slices, command.lease)
        case "archive":
            _archive(change, slices, command.archive.log, command.archive.segment)
        case "expire":
            _expire(change, slices, command.expire)
        case "capacity":
            change.writer.put(archive.CAPACITY, command.capacity.SerializeToString())
        case "settings":
            _configure(change, command.settings.tenant_number, command.settings.request)
    return records.Result()


def archive_redundancy(view: StateView) -> Redundancy:
    """Returns a mirror that survives as many failures as a new volume. Segments are small."""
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
    return extents.pack([extents.Extent(0, length, 0, segment.slice, size_class, chunks)])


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
