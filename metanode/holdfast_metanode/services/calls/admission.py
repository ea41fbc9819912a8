"""Passes every unary call of the tenants' services through the operation scheduler."""

from __future__ import annotations

import functools
from collections.abc import Awaitable, Callable
from time import monotonic
from typing import Any

from google.protobuf.descriptor import ServiceDescriptor

from holdfast_kvstore.errors import Busy, HoldfastError, NotLeader
from holdfast_kvstore.objects.limits import BATCH_OPERATIONS_MAX
from holdfast_kvstore.qos import WEIGHT_DEFAULT
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.services.calls.audit_admission import check_audit_room, is_known_unaudited
from holdfast_metanode.services.calls.callers import authenticate
from holdfast_proto import meta_pb2 as meta
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import streams_pb2

_Handler = Callable[[Any, Any], Awaitable[Any]]
_BATCHES = (ns.ReadBatch, ns.WriteBatch)
_READS = (ns.ReadBatch, streams_pb2.FetchRequest)
"""These may wait for long, so they take their turns at the `ReadGate` alone."""
_ENTRIES_PER_OPERATION = 32
"""So many entries of a listing count as one more operation."""
_SMALL_REPLY_BYTES = 512
"""Too few for that many entries."""
_UNKNOWN_CALLERS = 0
"""Calls with keys that this member does not know share one flow. Their handlers refuse them."""
_WAIT_PART = 0.5
"""The part of a call's remaining time for which it may be kept waiting."""


def schedule_calls(service: ServiceDescriptor, servicer: object, member: MemberContext) -> None:
    """Wraps the unary handlers of `servicer`, so that a new RPC cannot be forgotten."""
    for method in service.methods:
        handler = getattr(servicer, method.name)
        if not method.server_streaming:
            setattr(servicer, method.name, scheduled(handler, member))


def scheduled(handler: _Handler, member: MemberContext) -> _Handler:
    """Returns a handler that first waits for the calling tenant's limit, and for its turn."""
    scheduler = member.scheduler
    deadline_s_max = member.config.raft.command_deadline_ms / 1000

    def wait_s_max(context: Any) -> float:
        return _WAIT_PART * min(float(context.deadline_s) - monotonic(), deadline_s_max)

    @functools.wraps(handler)
    async def run(request: Any, context: Any) -> Any:
        tenant, qos = _admit(member, request)
        operations = _operations(request)
        counted = operations if qos.max_ops else 0
        if counted and not scheduler.take_at_once(tenant, qos.max_ops, counted):
            await scheduler.take_operations(tenant, qos.max_ops, counted, wait_s_max(context))
        try:
            if isinstance(request, _READS):
                reply = await handler(request, context)
            else:
                weight = qos.weight or WEIGHT_DEFAULT
                async with scheduler.turn(tenant, weight, operations, wait_s_max(context)):
                    reply = await handler(request, context)
        except (Busy, NotLeader):
            scheduler.refund(tenant, counted)
            raise
        if counted and isinstance(reply, ns.BatchResults):
            # A batch may end early, and the client sends the rest again.
            if not_run := counted - len(reply.results):
                scheduler.refund(tenant, not_run)
            if isinstance(request, ns.ReadBatch) and reply.ByteSize() > _SMALL_REPLY_BYTES:
                listed = sum(len(it.entries) + len(it.changes) for it in reply.results)
                scheduler.charge(tenant, listed // _ENTRIES_PER_OPERATION)
        return reply

    return run


def _admit(member: MemberContext, request: Any) -> tuple[int, meta.TenantQos]:
    """Returns the caller's tenant and its limits. Raises if its audit log has no room."""
    try:
        tenant, _ = authenticate(member)
    except HoldfastError:
        return _UNKNOWN_CALLERS, meta.TenantQos()
    if not is_known_unaudited(member, request):
        check_audit_room(member.machine.current().reader, tenant.number, request)
    return tenant.number, tenant.qos


def _operations(request: Any) -> int:
    """Returns what a call counts for. Keeping a connection alive is free, so that a tenant at its
    limit still gets tickets and the cluster map."""
    if isinstance(request, _BATCHES):
        return min(len(request.operations), BATCH_OPERATIONS_MAX)
    if isinstance(request, meta.OpenSpaceRequest):
        return int(request.create)
    return int(not isinstance(request, meta.AuthenticateRequest | meta.MapRequest))
