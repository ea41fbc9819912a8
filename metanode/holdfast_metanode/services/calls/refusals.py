"""Assigns each refusal to the audit log of the tenant that it concerns."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from holdfast_kvstore.errors import InvalidArgument, NotFound, PermissionDenied, Unauthenticated
from holdfast_kvstore.objects.access import KEY_ID
from holdfast_kvstore.policies import LIMITS
from holdfast_kvstore.security.audit import REPORTED_MAX, Category
from holdfast_metanode.audit.aggregator import Aggregator
from holdfast_metanode.audit.text import cleaned
from holdfast_metanode.state.access import stored_access_key
from holdfast_metanode.state.key_history import former_tenant
from holdfast_metanode.state.view import StateView
from holdfast_proto import audit_pb2 as audit

_REPORTED_NAMES = ("action", "protocol", "address", "volume")


def claim(record: audit.AuditRecord, tenant: str, key_id: str) -> None:
    """Records who an unauthenticated caller claims to be. `key_id` is dropped unless it has the
    form of a key id, because it could be a secret."""
    record.tenant = tenant[: LIMITS.name_bytes_max]
    record.key = key_id if KEY_ID.fullmatch(key_id) else ""
    record.actor = "unauthenticated"


def count_event(
    refusals: Aggregator, view: StateView, record: audit.AuditRecord, *, is_retried: bool = False
) -> None:
    """Completes an audit record and queues it. A successful call's record has no `code`."""
    is_denied = record.code in (Unauthenticated.code, PermissionDenied.code)
    record.outcome = "denied" if is_denied else "failed" if record.code else "done"
    if record.code == Unauthenticated.code:
        record.category = Category.AUTHENTICATION
    elif record.code and record.category not in (Category.OPERATOR, Category.AUTHENTICATION):
        record.category = Category.REFUSAL
    claimed = record.tenant
    _find_tenant(view, record)
    if claimed not in ("", record.tenant) and record.category == Category.AUTHENTICATION:
        # The claimed tenant may be a secret that was typed into the wrong field.
        record.detail = record.detail.replace(repr(claimed), "***")
    record.detail = cleaned(record.detail)
    (refusals.add_retried if is_retried else refusals.add)(record)


def count_reported(
    refusals: Aggregator,
    view: StateView,
    reported: Sequence[audit.Refusal],
    reporter: audit.AuditRecord,
) -> None:
    """Queues the refusals that a gateway or a data node, named in `reporter`, has reported."""
    if len(reported) > REPORTED_MAX:
        raise InvalidArgument(f"a report has at most {REPORTED_MAX} refusals")
    for refusal in reported:
        record = audit.AuditRecord(
            tenant_number=refusal.tenant_number,
            code=(PermissionDenied if refusal.is_authenticated else Unauthenticated).code,
            count=min(refusal.count, 2**32),
            detail=refusal.reason,
            path=cleaned(refusal.path),
        )
        for name in _REPORTED_NAMES:
            setattr(record, name, cleaned(getattr(refusal, name))[: LIMITS.name_bytes_max])
        record.MergeFrom(reporter)
        claim(record, refusal.tenant, refusal.key_id)
        if refusal.is_authenticated:
            # Without a key id, a gateway's report names the tenant. A data node knows only that the
            # caller had a ticket.
            keyless = f"tenant:{record.tenant}" if record.gateway and record.tenant else "ticket"
            record.actor = f"key:{record.key}" if record.key else keyless
            if key := stored_access_key(view.reader, record.key):
                record.subject = key.info.subject
        count_event(refusals, view, record)


def _find_tenant(view: StateView, record: audit.AuditRecord) -> None:
    number = record.tenant_number
    if not number and KEY_ID.fullmatch(record.key):
        key = stored_access_key(view.reader, record.key)
        number = former_tenant(view.reader, record.key) if key is None else key.tenant_number
    if not number and record.tenant:
        number = view.tenant_number(record.tenant) or 0
    record.tenant_number, record.tenant = 0, ""
    if number:
        with suppress(NotFound):
            record.tenant, record.tenant_number = view.tenant_of_number(number).name, number
