"""Admits the tenants' unary calls: through the operation scheduler, and by the audit log's room."""

from __future__ import annotations

import functools
from collections.abc import Awaitable, Callable
from time import monotonic
from typing import Any

from google.protobuf.descriptor import ServiceDescriptor

from holdfast_kvstore.errors import Busy, HoldfastError, InvalidArgument, NotLeader, QuotaExceeded
from holdfast_kvstore.objects.limits import BATCH_OPERATIONS_MAX
from holdfast_kvstore.qos import WEIGHT_DEFAULT
from holdfast_kvstore.security.audit import Category
from holdfast_metanode.audit.call import CALL
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.connection import Connection
from holdfast_metanode.services.calls.callers import ADMITTED_CALLER, Identity, authenticate
from holdfast_metanode.state.access import find_access_key
from holdfast_metanode.state.audit.archive import statements_key
from holdfast_metanode.state.audit.bounds import Bounds
from holdfast_metanode.state.audit.files import audit_level
from holdfast_metanode.state.audit.logs import log_id, read_head
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.streams import topics
from holdfast_metanode.store.interface import Reader
from holdfast_proto import audit_pb2 as audit
from holdfast_proto import command_pb2 as records
from holdfast_proto import meta_pb2 as meta
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import streams_pb2

_Handler = Callable[[Any, Any], Awaitable[Any]]
_BATCHES = (ns.ReadBatch, ns.WriteBatch)
_READS = (ns.ReadBatch, streams_pb2.FetchRequest)
"""Reads pass the `ReadGate` instead of the `FairGate`, as a long poll would occupy a place."""
_ENTRIES_PER_OPERATION = 32
"""A listing counts as one more operation for each this many entries."""
_SMALL_REPLY_BYTES = 512
"""A reply of this size cannot hold `_ENTRIES_PER_OPERATION` entries, and is not examined."""
_UNKNOWN_CALLERS = 0
"""The tenant number under which all calls with unknown keys queue, until they are refused."""
_WAIT_PART = 0.5
"""The part of a call's remaining time for which it may be kept waiting."""
_LOGS_OF_REQUEST: dict[type, tuple[Category, ...]] = {
    ns.WriteBatch: (Category.WRITE, Category.READ),
    ns.ReadBatch: (Category.READ,),
    ns.MergeRequest: (Category.WRITE, Category.READ),
    streams_pb2.FetchRequest: (Category.READ,),
    audit.AuditStatement: (Category.QUERY,),
}
_UNAUDITED_KNOWN_MAX = 64
_APPEND_RECORDS = ns.WriteOperation.APPEND_RECORDS
_NEVER_REFUSED = ("RevokeAccessKey", "DeleteRole", "DeleteVolume", "DeleteTopic", "DeleteSpace")
"""Calls that are admitted even if the audit log is full, because they stop abuse or free flash.
They cannot flood the log: each deletes something, and creating that thing needed room in the
log."""


def schedule_calls(service: ServiceDescriptor, servicer: object, member: MemberContext) -> None:
    """Wraps every unary handler of `servicer` in `scheduled`, so that no new RPC bypasses it."""
    for method in service.methods:
        handler = getattr(servicer, method.name)
        if not method.server_streaming:
            setattr(servicer, method.name, scheduled(handler, member))


def scheduled(handler: _Handler, member: MemberContext) -> _Handler:
    """Returns a handler that first waits for the calling tenant's limit, and for its turn."""
    scheduler = member.scheduler
    wait_s_max = functools.partial(longest_wait_s, member)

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
            # Refund the operations that did not run: the client sends them again.
            if not_run := counted - len(reply.results):
                scheduler.refund(tenant, not_run)
            if isinstance(request, ns.ReadBatch) and reply.ByteSize() > _SMALL_REPLY_BYTES:
                listed = sum(
                    len(it.entries) + len(it.changes) + len(it.differences) for it in reply.results
                )
                scheduler.charge(tenant, listed // _ENTRIES_PER_OPERATION)
        return reply

    return run


def longest_wait_s(member: MemberContext, connection: Connection) -> float:
    """Returns how long the connection's present call may be kept waiting."""
    deadline_s_max = member.config.raft.command_deadline_ms / 1000
    return _WAIT_PART * min(connection.deadline_s - monotonic(), deadline_s_max)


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
    """Returns how many operations a call counts as. Calls that keep a connection alive are free, so
    that a tenant at its limit still gets tickets and the cluster map."""
    if isinstance(request, _BATCHES):
        return min(len(request.operations), BATCH_OPERATIONS_MAX)
    if isinstance(request, meta.OpenSpaceRequest):
        return int(request.create)
    return int(not isinstance(request, meta.AuthenticateRequest | meta.MapRequest))


def is_known_unaudited(member: MemberContext, request: Any) -> bool:
    """Returns True if a request is known to touch only unaudited volumes or topics.

    False is always safe. The current call must be authenticated. Results are cached in the
    connection's `Identity`, which a change of an audit level invalidates.
    """
    identity, is_write = CALL.get().connection.identity, isinstance(request, ns.WriteBatch)
    if not isinstance(identity, Identity) or ADMITTED_CALLER.get() is not None:
        return False
    if isinstance(request, streams_pb2.FetchRequest):
        return all(_is_unaudited_topic(member, identity, it.topic) for it in request.items)
    if not (is_write or isinstance(request, ns.ReadBatch)):
        return False
    known = identity.unaudited
    for operation in request.operations:
        if operation.source_volume if is_write else operation.earlier_volume:
            return False
        is_append = is_write and operation.kind == _APPEND_RECORDS
        if is_append and not _is_unaudited_topic(member, identity, operation.path):
            return False
        if (volume_id := operation.volume) not in known:
            reader = member.machine.current().reader
            if (volume := catalog.volume_of_id(reader, volume_id)) and audit_level(reader, volume):
                return False
            if len(known) >= _UNAUDITED_KNOWN_MAX:
                known.clear()
            known.add(volume_id)
    return True


def _is_unaudited_topic(member: MemberContext, identity: Identity, name: str) -> bool:
    if name not in (known := identity.unaudited):
        try:
            topic = topics.find_topic(member.machine.current().reader, identity.tenant.number, name)
        except InvalidArgument:
            return False
        if topic is None or topic.audit:
            return False
        if len(known) >= _UNAUDITED_KNOWN_MAX:
            known.clear()
        known.add(name)
    return True


def check_audit_room(reader: Reader, tenant_number: int, request: Any) -> None:
    """Refuses calls for whose audit records there is no room, so that no record has to be evicted.

    Raises Busy or QuotaExceeded. The present call must be authenticated.
    """
    call, categories = CALL.get(), _LOGS_OF_REQUEST.get(type(request), ())
    if call.act is not None and call.act.action not in _NEVER_REFUSED:
        categories = (
            (Category.ADMIN, *categories)
            if isinstance(request, ns.MergeRequest)
            else (Category.ADMIN,)
        )
    if not categories or (bounds := Bounds.of(reader)) is None:
        return
    for category in categories:
        head = read_head(reader, log_id(tenant_number, category))
        try:
            bounds.check_share(reader, head, call.actor)
            bounds.check_backlog(reader, head, call.actor)
        except (Busy, QuotaExceeded):
            if _is_recorded(reader, tenant_number, request, category):
                raise


def _is_recorded(reader: Reader, tenant_number: int, request: Any, category: Category) -> bool:
    volume_ids: set[int] = set()
    names: set[str] = set()
    match request, category:
        case audit.AuditStatement(), _:
            return reader.get(statements_key(tenant_number)) is not None
        case records.AccessKeyRecord(), _:  # Renewing the key of a role leaves no record.
            renewed = find_access_key(reader, request.info.id)
            return renewed is None or renewed.info.expires_at_ms <= request.info.created_at_ms
        case streams_pb2.FetchRequest(), _:
            names = {it.topic for it in request.items}
        case ns.ReadBatch(), _:
            volume_ids = {
                one for it in request.operations for one in (it.volume, it.earlier_volume)
            }
        case ns.MergeRequest(), _:
            clone = catalog.find_volume(reader, tenant_number, request.name.partition("@")[0][:64])
            is_of_origin = (category is Category.WRITE) != request.options.is_pull
            volume_ids = {clone.origin_id if is_of_origin else request.id} if clone else set()
        case ns.WriteBatch(), Category.READ:
            copies = (it for it in request.operations if it.source_volume != it.volume)
            volume_ids = {it.source_volume for it in copies}
        case ns.WriteBatch(), _:
            volume_ids = {it.volume for it in request.operations}
            names = {it.path for it in request.operations if it.kind == it.APPEND_RECORDS}
        case _:
            return True
    volumes = (catalog.volume_of_id(reader, it) for it in volume_ids)
    found = {audit_level(reader, it) for it in volumes if it and it.tenant_number == tenant_number}
    found |= {it.audit for name in names if (it := topics.find_topic(reader, tenant_number, name))}
    return "all" in found or (category is Category.WRITE and "writes" in found)
