"""Authenticates the callers of the tenants' services, by API key or access key."""

from __future__ import annotations

from contextvars import ContextVar
from dataclasses import dataclass, field
from itertools import islice

from holdfast_kvstore.cluster.sites import LINK_TOKEN
from holdfast_kvstore.errors import NotFound, PermissionDenied, Unauthenticated
from holdfast_kvstore.objects.access import split_token
from holdfast_kvstore.reasons import Reason
from holdfast_metanode.audit.call import CALL
from holdfast_metanode.auth import api_keys
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.state.access import Caller, api_key_id, find_access_key
from holdfast_metanode.state.revocations import holder_of
from holdfast_metanode.state.view import StateView
from holdfast_proto import accounts_pb2
from holdfast_proto import command_pb2 as records

SITE_GATEWAY = "site-gateway"
"""The actor of the site gateway's own calls, with which it moves a tenant's chunks."""
_SEARCHED_TENANTS_MAX = 256
"""The most tenants that an API key is tried against. The key does not identify its tenant, so if
the call names no tenant, each one is tried."""
ADMITTED_CALLER: ContextVar[tuple[records.TenantRecord, Caller] | None] = ContextVar(
    "admitted_caller", default=None
)
"""The caller of the current call, if another site or a token has already authenticated it."""


@dataclass(slots=True)
class Identity:
    """The holder of a tenant's API key or of an access key."""

    tenant: records.TenantRecord
    caller: Caller
    actor: str
    key_id: str
    subject: str = ""
    basis: tuple[tuple[str, str], int] | None = None
    """The credential and the `StateMachine.cluster_changes` for which this entry is valid."""
    unaudited: set[int | str] = field(default_factory=set)
    """A cache of the volume ids and topic names that are known to have no audit level."""


def authenticate(
    member: MemberContext, view: StateView | None = None
) -> tuple[records.TenantRecord, Caller]:
    """Returns who makes the present call. Raises Unauthenticated, with the same message for a
    wrong name and a wrong key, and PermissionDenied for a tenant that is suspended."""
    tenant, caller = ADMITTED_CALLER.get() or _identify(member, view)
    # The site gateway goes on replicating the data of a suspended tenant.
    if tenant.state != accounts_pb2.TENANT_STATE_ACTIVE and CALL.get().actor != SITE_GATEWAY:
        require_active(tenant)
    return tenant, caller


def require_active(tenant: records.TenantRecord) -> None:
    """Raises PermissionDenied for a tenant that is suspended or being deleted."""
    if tenant.state != accounts_pb2.TENANT_STATE_ACTIVE:
        is_suspended = tenant.state == accounts_pb2.TENANT_STATE_SUSPENDED
        raise PermissionDenied(
            f"tenant {tenant.name!r} is {'suspended' if is_suspended else 'being deleted'}: ask "
            "an operator",
            reason=Reason.SUSPENDED,
        )


def _identify(member: MemberContext, view: StateView | None) -> tuple[records.TenantRecord, Caller]:
    """Returns the connection's cached identity. It checks the key again if the key may have expired
    or been revoked."""
    call = CALL.get()
    connection, basis = call.connection, (call.credential, member.machine.cluster_changes)
    found = connection.identity
    if not isinstance(found, Identity) or found.basis != basis or _may_have_expired(member, found):
        found = connection.identity = _by_key(
            member, view or member.machine.current(), *call.credential
        )
        found.basis, connection.is_authenticated = basis, True
        connection.has_tenant_key |= found.actor != SITE_GATEWAY
    call.tenant, call.actor, call.key = found.tenant, found.actor, found.key_id
    call.subject = found.subject
    return found.tenant, found.caller


def _may_have_expired(member: MemberContext, identity: Identity) -> bool:
    if (key := identity.caller.key) is None:
        return identity.actor == SITE_GATEWAY
    return 0 < key.expires_at_ms <= member.clock.unix_ms()


def _by_key(member: MemberContext, view: StateView, name: str, key: str) -> Identity:
    view.cluster()
    if (token := split_token(key)) is not None:
        return _by_access_key(member, view, name, *token)
    if key.startswith("hfsite_"):
        LINK_TOKEN.verify(member.secret, key, member.clock.unix_ms() // 1000)
        linked = view.tenant(name)
        return Identity(linked, Caller(linked.number, None), SITE_GATEWAY, "")
    try:
        tenants = [view.tenant(name)] if name else islice(view.tenants(), _SEARCHED_TENANTS_MAX)
    except NotFound:
        tenants = []
    for tenant in tenants:
        for stored in tenant.keys:
            if api_keys.matches(key, stored):
                caller = Caller(tenant.number, None)
                return Identity(tenant, caller, f"tenant:{tenant.name}", api_key_id(stored))
    if not name:
        raise Unauthenticated(
            "the API key is not known: use an access key, or the key that was shown when the "
            f"tenant was created (beyond the first {_SEARCHED_TENANTS_MAX} tenants, together with "
            "the tenant's name)"
        )
    raise Unauthenticated(
        f"tenant {name!r} does not exist or the API key is wrong: use the key that was shown "
        "when the tenant was created or its key rotated",
        tenant=name,
    )


def _by_access_key(
    member: MemberContext, view: StateView, name: str, key_id: str, secret: str
) -> Identity:
    record = find_access_key(view.reader, key_id)
    if record is None or not api_keys.matches(secret, record.secret):
        raise Unauthenticated("the access key is not known: it is wrong, revoked or long expired")
    tenant = view.tenant_of_number(record.tenant_number)
    if name not in ("", tenant.name):
        raise Unauthenticated(f"access key {key_id} does not belong to tenant {name!r}")
    # Set the caller before the expiry check, so that a refusal's audit record names the key.
    call = CALL.get()
    call.tenant, call.actor, call.key = tenant, f"key:{key_id}", key_id
    call.subject = record.info.subject
    principal = records.Principal(tenant_number=tenant.number, access_key=key_id)
    caller = Caller.of(view.reader, principal, member.clock.unix_ms())
    return Identity(tenant, caller, call.actor, key_id, call.subject)


async def authenticate_writer(member: MemberContext) -> tuple[records.TenantRecord, Caller]:
    """Authenticates the caller of a change, on the leader. Raises NotLeader elsewhere."""
    member.require_leader()
    try:
        return authenticate(member)
    except Unauthenticated:
        # A new leader may not have applied the key's creation yet.
        await member.proposer.read_point()
        return authenticate(member)


def ticket_holder(caller: Caller) -> int:
    """Returns the holder for the present call's tickets. The site gateway's have none."""
    key_id, role_version = CALL.get().key, caller.key.role.version if caller.key else 0
    return holder_of(caller.tenant_number, key_id, role_version) if key_id else 0


def calling_api_key(member: MemberContext) -> str:
    """Returns the `creator` to store: the id of the present call's API key, if it has one."""
    key_id = CALL.get().key
    return key_id if key_id.startswith("api-") and member.rules().revokes_tickets else ""


def tenant_number() -> int:
    """Returns the tenant of the present call, or 0 if it is not authenticated."""
    return 0 if (tenant := CALL.get().tenant) is None else tenant.number
