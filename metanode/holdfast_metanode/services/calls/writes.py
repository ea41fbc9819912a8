"""Translates between a batch of changes and its command, for `Write` and for `WriteQueue`."""

from __future__ import annotations

import hashlib
import os

from holdfast_kvstore.errors import InvalidArgument
from holdfast_kvstore.objects.limits import BATCH_OPERATIONS_MAX
from holdfast_metanode.audit.call import CALL
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.services.calls.file_audit import count_denied
from holdfast_metanode.services.calls.redaction import redact_results
from holdfast_metanode.state.access import Caller
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns


def check_batch(operations: int) -> None:
    """Raises InvalidArgument unless a batch may have this many operations."""
    if not 1 <= operations <= BATCH_OPERATIONS_MAX:
        raise InvalidArgument(
            f"the batch has {operations} operations, and must have 1 to {BATCH_OPERATIONS_MAX}"
        )


def session_id(caller: Caller, client_id: bytes) -> bytes:
    """Returns the session id under which a client's results are kept, or b"" for none."""
    client_id = client_id and caller.session_prefix + client_id
    return hashlib.sha256(client_id).digest() if caller.site and client_id else client_id


def write_command(
    member: MemberContext, caller: Caller, request: ns.WriteBatch, stamp: bytes = b""
) -> records.Command:
    """Builds the command of the current call, on top of the serialized fields in `stamp`."""
    command = records.Command.FromString(stamp + _origin(member, caller))
    batch, command.is_only_open = command.write_files, request.is_only_open
    batch.operations.extend(request.operations)
    batch.seed = os.urandom(16)
    if member.is_store_full():
        batch.store_full = True
    return command


def write_reply(
    member: MemberContext, caller: Caller, request: ns.WriteBatch, result: records.Result
) -> ns.BatchResults:
    """Returns what the caller may see of a result, and audits what was denied."""
    reply, operations = result.batch, request.operations
    if caller.key is not None:
        redact_results(member.machine, caller, operations, reply)
    count_denied(member, operations, reply)
    return reply


def _origin(member: MemberContext, caller: Caller) -> bytes:
    call = CALL.get()
    connection = call.connection
    basis = (caller, connection.headers, call.is_from_gateway)
    if connection.origin[0] != basis:
        fields = records.WriteFiles(
            principal=caller.principal,
            grace_ms=member.config.volumes.gc_grace_s * 1000,
            caller=call.caller(),
        )
        connection.origin = (basis, records.Command(write_files=fields).SerializeToString())
    return connection.origin[1]
