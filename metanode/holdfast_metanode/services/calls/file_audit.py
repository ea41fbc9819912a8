"""Audits reads and denied operations, which no Raft command records by itself."""

from __future__ import annotations

import hashlib
import hmac
from collections.abc import Iterable, Sequence
from contextlib import suppress

from holdfast_kvstore.errors import Busy, FailedPrecondition, PermissionDenied
from holdfast_kvstore.security.audit import Category
from holdfast_metanode.audit.call import CALL
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.services.calls.callers import authenticate
from holdfast_metanode.services.calls.refusals import count_event
from holdfast_metanode.state.audit.bounds import Bounds
from holdfast_metanode.state.audit.files import audit_level, file_record
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.store.interface import Reader
from holdfast_proto import audit_pb2 as audit
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto.command_pb2 import AppendAudit, Command
from holdfast_proto.streams_pb2 import FetchRequest

_HASH_BYTES = 3


def read_records(
    reader: Reader,
    volumes: Iterable[ns.VolumeRecord],
    operations: Sequence[ns.ReadOperation],
    reply: ns.BatchResults,
) -> list[audit.AuditRecord]:
    """Returns the audit records that must be stored before `reply` is sent.

    It drops the remaining results from `reply` once the records fill half of the backlog limit.
    """
    audited = {volume.id: volume for volume in volumes if audit_level(reader, volume) == "all"}
    if not audited:
        return []
    caller, records = CALL.get().caller(), []
    caller.category = Category.READ
    bounds, nbytes = Bounds.of(reader), 0
    for index, (operation, result) in enumerate(zip(operations, reply.results, strict=False)):
        if bounds and nbytes >= bounds.backlog_bytes // 2:
            del reply.results[index:]
            break
        is_idle_poll = operation.kind == ns.ReadOperation.CHANGES and not result.changes
        is_denied = result.error.code == PermissionDenied.code
        for volume_id in dict.fromkeys((operation.earlier_volume, operation.volume)):
            if volume_id in audited and not (is_idle_poll or is_denied):
                records.append(file_record(caller, audited[volume_id], operation, result))
                nbytes += records[-1].ByteSize()
    return records


async def store_reads(
    member: MemberContext,
    request: ns.ReadBatch | FetchRequest,
    found: Sequence[audit.AuditRecord],
    disclosed: bytes,
) -> None:
    """Stores the audit records of a read, unless an earlier attempt did. Raises NotLeader, Busy.

    A client could reuse a sequence number to make a different read look like a retry, which would
    then not be audited. The command's sequence number therefore includes a keyed hash of the
    records and of `disclosed`, which identifies what the read returned.
    """
    member.require_leader()
    append = AppendAudit(records=found)
    if request.client_id and 0 < request.sequence < 1 << 64 - 8 * _HASH_BYTES:
        content = append.SerializeToString(deterministic=True) + disclosed
        hashed = hmac.digest(member.secret.reveal(), b"audited read\0" + content, "sha256")
        sequence = request.sequence << 8 * _HASH_BYTES | int.from_bytes(hashed[:_HASH_BYTES])
        owner = authenticate(member)[1].session_prefix
        client_id = hashlib.sha256(b"read" + owner + request.client_id).digest()
        # If this sequence number is too old, or was refused for lack of room, retry without it.
        with suppress(FailedPrecondition, Busy):
            command = Command(append_audit=append, is_only_open=True)
            await member.proposer.propose(command, client_id, sequence)
            return
    await member.proposer.propose(Command(append_audit=append))


def count_denied(
    member: MemberContext,
    operations: Sequence[ns.ReadOperation] | Sequence[ns.WriteOperation],
    reply: ns.BatchResults,
) -> None:
    """Queues a refusal for each operation of a batch that the caller was not permitted."""
    denied = [
        (operations[index], result)
        for index, result in enumerate(reply.results)
        if result.HasField("error") and result.error.code == PermissionDenied.code
    ]
    if not denied:
        return
    caller = CALL.get().caller()
    with member.machine.view() as view:
        for operation, result in denied:
            volume = catalog.volume_of_id(view.reader, operation.volume)
            if volume is not None and volume.tenant_number != caller.tenant_number:
                volume = None
            record = file_record(caller, volume, operation, result)
            record.detail = result.error.message
            count_event(member.refusals, view, record)
