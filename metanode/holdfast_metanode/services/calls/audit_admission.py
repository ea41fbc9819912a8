"""Refuses calls for whose audit records there is no room, so that no record has to be evicted."""

from __future__ import annotations

from typing import Any

from holdfast_kvstore.errors import Busy, QuotaExceeded
from holdfast_kvstore.security.audit import Category
from holdfast_metanode.audit.call import CALL
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.services.calls.callers import SITE_CALLER, Identity
from holdfast_metanode.state.audit.archive import statements_key
from holdfast_metanode.state.audit.bounds import Bounds
from holdfast_metanode.state.audit.files import audit_level
from holdfast_metanode.state.audit.logs import log_id, read_head
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.streams import topics
from holdfast_metanode.store.interface import Reader
from holdfast_proto import audit_pb2 as audit
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import streams_pb2

_LOGS_OF_REQUEST: dict[type, tuple[Category, ...]] = {
    ns.WriteBatch: (Category.WRITE, Category.READ),
    ns.ReadBatch: (Category.READ,),
    streams_pb2.FetchRequest: (Category.READ,),
    audit.AuditStatement: (Category.QUERY,),
}
_VOLUMES_KNOWN_MAX = 64
_APPEND_RECORDS = ns.WriteOperation.APPEND_RECORDS
_NEVER_REFUSED = ("RevokeAccessKey", "DeleteVolume", "DeleteTopic", "DeleteSpace")
"""They end a flood or free flash, and each needs an earlier call that can be refused."""


def is_known_unaudited(member: MemberContext, request: Any) -> bool:
    """Returns whether a batch concerns only volumes without an audit level. It may miss that.

    The present call must be authenticated. A change of a level ends its connection's `Identity`.
    """
    identity, is_write = CALL.get().connection.identity, isinstance(request, ns.WriteBatch)
    if not isinstance(identity, Identity) or not (is_write or isinstance(request, ns.ReadBatch)):
        return False
    if SITE_CALLER.get() is not None:
        return False
    known = identity.unaudited
    for operation in request.operations:
        if is_write and (operation.source_volume or operation.kind == _APPEND_RECORDS):
            return False
        if (volume_id := operation.volume) not in known:
            reader = member.machine.current().reader
            if (volume := catalog.volume_of_id(reader, volume_id)) and audit_level(reader, volume):
                return False
            if len(known) >= _VOLUMES_KNOWN_MAX:
                known.clear()
            known.add(volume_id)
    return True


def check_audit_room(reader: Reader, tenant_number: int, request: Any) -> None:
    """Raises Busy or QuotaExceeded. The present call must be authenticated."""
    call, categories = CALL.get(), _LOGS_OF_REQUEST.get(type(request), ())
    if call.act is not None and call.act.action not in _NEVER_REFUSED:
        categories = (Category.ADMIN,)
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
        case streams_pb2.FetchRequest(), _:
            names = {it.topic for it in request.items}
        case ns.ReadBatch(), _:
            volume_ids = {it.volume for it in request.operations}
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
