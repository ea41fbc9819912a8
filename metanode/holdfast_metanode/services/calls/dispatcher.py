"""Runs every call, framed or gRPC: checks its credential, audits it, and counts it.

The tenants' services require a tenant's API key or an access key. The others require a signature
made with the cluster secret, or else an admin token for `Admin` and `AdminAudit` and a gateway
token for `Gateway`. A key or token may come as `authorization: Bearer TOKEN`. Health and reflection
are open, because they reveal nothing about tenants. `TokenExchange` verifies an OIDC token itself.
"""

from __future__ import annotations

import time
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import aclosing
from dataclasses import dataclass
from typing import Any

import structlog
from google.protobuf.descriptor import MethodDescriptor
from google.protobuf.message import DecodeError, Message
from google.protobuf.message_factory import GetMessageClass

from holdfast_kvstore.cluster.sites import LINK_TOKEN
from holdfast_kvstore.cluster.spaces import check_name_length
from holdfast_kvstore.errors import (
    HoldfastError,
    Internal,
    InvalidArgument,
    PermissionDenied,
    Unauthenticated,
)
from holdfast_kvstore.metadata.frames import SIGNED_NAME
from holdfast_kvstore.objects.access import split_token
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.runtime.request_metrics import OK, RequestMetrics
from holdfast_kvstore.security.audit import GATEWAY_HEADER, Category
from holdfast_kvstore.security.bearer import ADMIN_TOKEN, AUTHORIZATION, GATEWAY_TOKEN, bearer_token
from holdfast_kvstore.security.secret import (
    SIGNATURE_HEADER,
    ReplayCache,
    body_digest,
    signed_time_s,
    verify,
)
from holdfast_metanode.audit import events as audit
from holdfast_metanode.audit.call import CALL, AuditCall
from holdfast_metanode.audit.rules import AuditRule, rule_of
from holdfast_metanode.audit.text import cleaned
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.cluster.tenant_gate import TenantGate
from holdfast_metanode.connection import Connection
from holdfast_metanode.services.calls.key_uses import KeyUses
from holdfast_metanode.services.calls.refusals import claim, count_event
from holdfast_metanode.upgrade.steps import Migration
from holdfast_proto.audit_pb2 import AuditRecord

_LOG = structlog.get_logger("services")
_TENANT_SERVICES = ("Tenancy", "Namespace", "Sites", "Streams", "Triggers", "TenantAudit", "Roles")
_GATED_SERVICES = frozenset((*_TENANT_SERVICES, "TokenExchange", "SiteLink"))
"""The services that answer from tenants' keys and data, and therefore pass the `TenantGate`."""
_AT_ANY_MEMBER = _GATED_SERVICES | {"Gateway", "Membership"}
"""The services whose callers turn to another member if this one refuses."""
_FOR_MEMBERS = ("Raft", "Members", "Clocks")
_FOR_MIGRATION = ("Admin/Status", "Admin/RemoveMember")
"""All that an operator can call before the migration, which a lost member would hold up."""
_TOKEN_OF_SERVICE = {
    "Admin": ADMIN_TOKEN,
    "AdminAudit": ADMIN_TOKEN,
    "Gateway": GATEWAY_TOKEN,
    "SiteAdmin": ADMIN_TOKEN,
    "SiteLink": LINK_TOKEN,
}
_CATEGORY_OF_SERVICE = {
    **dict.fromkeys(_TENANT_SERVICES, Category.ADMIN),
    # Anyone can make a gateway call this service, so keep its records out of the operators' log.
    "Gateway": Category.AUTHENTICATION,
    "SiteLink": Category.AUTHENTICATION,
    "TokenExchange": Category.AUTHENTICATION,
}
_CANCELLED = "cancelled"
TENANT = "holdfast-tenant"
KEY = "holdfast-key"

REQUEST_BYTES_MAX = 1 << 20
"""The largest request, except for data from other sites and reports of data nodes."""


@dataclass(frozen=True, slots=True)
class Route:
    """One method of a service."""

    path: str
    service: str
    name: str
    operation: str
    """The method's label in metrics, such as `Namespace/Read`."""
    handler: Callable[..., Any]
    rule: AuditRule | None
    request_type: type[Message]
    name_fields: tuple[str, ...]
    sends_stream: bool
    receives_stream: bool

    @classmethod
    def of(cls, method: MethodDescriptor, servicer: object) -> Route:
        handler, service = getattr(servicer, method.name), method.containing_service
        fields = method.input_type.fields_by_name
        return cls(
            f"/{service.full_name}/{method.name}",
            service.name,
            method.name,
            f"{service.name}/{method.name}",
            handler,
            rule_of(handler),
            GetMessageClass(method.input_type),
            tuple(field for field in ("name", "tenant", "target") if field in fields),
            method.server_streaming,
            method.client_streaming,
        )

    def parse(self, body: bytes) -> Any:
        """Returns the request. Raises InvalidArgument."""
        try:
            request = self.request_type.FromString(body)
        except DecodeError as error:
            raise InvalidArgument(f"cannot parse the request: {error}") from None
        for field in self.name_fields:
            check_name_length(field, getattr(request, field))
        return request


class Dispatcher:
    """Runs calls. Its methods take and return serialized messages, and raise only HoldfastError."""

    def __init__(
        self,
        member: MemberContext,
        metrics: RequestMetrics,
        key_uses: KeyUses,
        gate: TenantGate,
        migration: Migration,
    ) -> None:
        self._gate = gate
        self._migration = migration
        self._member = member
        self._metrics = metrics
        self._key_uses = key_uses
        self._replays = ReplayCache(monotonic_s=lambda: member.clock.monotonic_ms() // 1000)

    async def call(self, route: Route, body: bytes, connection: Connection) -> bytes:
        started_s, code = time.monotonic(), _CANCELLED
        call, target = _begin(connection), None
        try:
            self._check(route, call, body)
            request = route.parse(body)
            if route.rule is not None and route.rule.applies_to(request):
                call.act = _act(route, route.rule, request)
                target = call.act.target
            reply: bytes = (await route.handler(request, connection)).SerializeToString()
            if target is not None:
                actor = _actor(route, call, call.caller())
                audit.succeeded(actor, route.path, target, connection.peer)
                if call.act is not None and not call.is_in_command:
                    self._count(call.record())
            code = OK
            return reply
        except Exception as error:
            refusal = self._refusal(route, call, error, target)
            code = refusal.code
            raise refusal from None
        finally:
            self._key_uses.note(call, route.path, body)
            self._metrics.observe(route.operation, code, time.monotonic() - started_s)

    def begin(self, route: Route, body: bytes, connection: Connection) -> AuditCall:
        """Authenticates a unary call without an audit rule, for code that runs the call itself.

        That code must then call `end`, unless it passes the request to `call` instead.
        """
        self._check(route, call := _begin(connection), body)
        return call

    def end(
        self, route: Route, call: AuditCall, body: bytes, started_s: float, error: Exception | None
    ) -> HoldfastError | None:
        """Counts a call that `begin` started, and returns the error to send for `error`."""
        refusal = None if error is None else self._refusal(route, call, error)
        self._key_uses.note(call, route.path, body)
        code = OK if refusal is None else refusal.code
        self._metrics.observe(route.operation, code, time.monotonic() - started_s)
        return refusal

    def cancel(self, route: Route, started_s: float) -> None:
        """Counts a unary call whose caller has left before it was run."""
        self._metrics.observe(route.operation, _CANCELLED, time.monotonic() - started_s)

    async def stream(
        self, route: Route, body: bytes, connection: Connection
    ) -> AsyncGenerator[bytes]:
        call = _begin(connection)
        try:
            self._check(route, call, body)
            async with aclosing(route.handler(route.parse(body), connection)) as replies:
                async for reply in replies:
                    yield reply.SerializeToString()
        except Exception as error:
            is_suspended = isinstance(error, PermissionDenied) and error.reason is Reason.SUSPENDED
            if is_suspended and call.is_repeated:
                raise
            raise self._refusal(route, call, error) from None

    async def receive(
        self, route: Route, bodies: AsyncIterator[bytes], connection: Connection
    ) -> bytes:
        call = _begin(connection)
        try:
            self._check(route, call, None)
            requests = (route.parse(body) async for body in bodies)
            reply: bytes = (await route.handler(requests, connection)).SerializeToString()
        except Exception as error:
            raise self._refusal(route, call, error) from None
        return reply

    # ------------------------------------------------------------------------ credentials

    def _check(self, route: Route, call: AuditCall, body: bytes | None) -> None:
        """Verifies a token or signature. A tenant's key is only noted: its service checks it."""
        headers = call.connection.headers
        if (token := headers.get(GATEWAY_HEADER)) is not None:
            call.is_from_gateway = self._is_gateway(token, call.connection)
        is_large = body is not None and len(body) > REQUEST_BYTES_MAX
        if body and is_large and route.service != "SiteLink" and route.name != "ReportKnowledge":
            raise InvalidArgument(
                f"the request to {route.path} has {len(body)} bytes, the limit is "
                f"{REQUEST_BYTES_MAX}"
            )
        if route.service in _AT_ANY_MEMBER:
            self._member.require_healthy()
        if route.service in _GATED_SERVICES:
            self._migration.check(is_tenant=True)
            self._gate.check()
        if route.service == "TokenExchange":
            call.actor = "unauthenticated"
        elif route.service not in _TENANT_SERVICES:
            call.actor = self._check_token(route, call) or self._check_signature(route, call, body)
            call.key = call.actor.partition(":")[2]
            call.connection.is_authenticated = True
            if route.service not in _FOR_MEMBERS and route.operation not in _FOR_MIGRATION:
                self._migration.check(is_tenant=False)
        elif (key := _key_of(call)) is not None:
            call.credential = (headers.get(TENANT, ""), key)
        else:
            raise Unauthenticated(
                f"the call has no API key in the metadata {KEY} or `authorization: Bearer KEY`"
            )

    def _check_token(self, route: Route, call: AuditCall) -> str | None:
        """Returns the holder of the call's token, or None if it needs a signature instead."""
        headers, member = call.connection.headers, self._member
        if SIGNATURE_HEADER in headers or (kind := _TOKEN_OF_SERVICE.get(route.service)) is None:
            return None
        if (bearer := bearer_token(headers.get(AUTHORIZATION))) is None:
            raise Unauthenticated(
                f"the call has no credential in the metadata {SIGNATURE_HEADER} or `authorization: "
                f"Bearer TOKEN`: `{kind.command}` prints a token"
            )
        holder = kind.verify(member.secret, bearer, member.clock.unix_ms() // 1000)
        return f"{kind.name}-token:{holder}"

    def _check_signature(self, route: Route, call: AuditCall, body: bytes | None) -> str:
        connection, member = call.connection, self._member
        if not (signature := connection.headers.get(SIGNATURE_HEADER)):
            raise Unauthenticated(f"call has no credential in the metadata {SIGNATURE_HEADER}")
        if signature != connection.signature:
            name = SIGNED_NAME if connection.is_framed else route.path
            digest = b"" if connection.is_framed or body is None else body_digest(body)
            now_s = member.clock.plausible_ms(signed_time_s(signature) * 1000) // 1000
            verify(member.secret, signature, name, digest, now_s, self._replays)
            connection.signature = signature
        return "cluster"

    def _is_gateway(self, token: str, connection: Connection) -> bool:
        now_s = self._member.clock.unix_ms() // 1000
        if connection.gateway_token != (token, now_s):
            try:
                GATEWAY_TOKEN.verify(self._member.secret, token, now_s)
            except Unauthenticated:
                return False
            connection.gateway_token = (token, now_s)
        return True

    # ------------------------------------------------------------------------ audit

    def _refusal(
        self, route: Route, call: AuditCall, error: Exception, target: str | None = None
    ) -> HoldfastError:
        """Audits `error`, and returns the error to send. Only an audited call has a `target`."""
        if not isinstance(error, HoldfastError):
            _LOG.error("request failed", method=route.path, exc_info=error)
            return Internal(
                "internal error in the metadata member: see its log, and report the bug"
            )
        peer = call.connection.peer
        if isinstance(error, Unauthenticated | PermissionDenied):
            record = self._count_refusal(route, call, error)
            audit.denied(_actor(route, call, record), route.path, peer, record.detail)
        elif target is not None and not error.retryable and error.reason is not Reason.WAIT:
            actor = _actor(route, call, self._count_refusal(route, call, error))
            audit.failed(actor, route.path, target, peer, error.code)
        return error

    def _count_refusal(self, route: Route, call: AuditCall, error: HoldfastError) -> AuditRecord:
        """Queues and returns a refusal's audit record. Of an unauthenticated caller's credential,
        it records only the tenant name and the key id."""
        record = call.record()
        record.action = record.action or route.name
        record.code, record.detail = error.code, error.message
        if record.actor in ("", "unauthenticated") and not record.subject:
            key_id, _ = split_token(_key_of(call) or "") or ("", "")
            claim(record, record.tenant or call.connection.headers.get(TENANT, ""), key_id)
        self._count(record, is_retried=error.reason in (Reason.SUSPENDED, Reason.NOT_TRUSTED))
        return record

    def _count(self, record: AuditRecord, *, is_retried: bool = False) -> None:
        """Queues the record of a call that no command has recorded."""
        with self._member.machine.view() as view:
            count_event(self._member.refusals, view, record, is_retried=is_retried)


def _begin(connection: Connection) -> AuditCall:
    call = AuditCall(connection)
    CALL.set(call)
    return call


def _key_of(call: AuditCall) -> str | None:
    headers = call.connection.headers
    return headers[KEY] if KEY in headers else bearer_token(headers.get(AUTHORIZATION))


def _act(route: Route, rule: AuditRule, request: Any) -> AuditRecord:
    act = AuditRecord(
        action=route.name,
        target=rule.target(request),
        detail=rule.detail(request),
        category=_CATEGORY_OF_SERVICE.get(route.service, Category.OPERATOR),
    )
    if route.service in ("Namespace", "Sites"):
        act.volume = cleaned(getattr(request, "name", ""))
    elif route.service == "Admin":
        act.tenant = getattr(request, "tenant", "") or getattr(request, "name", "")
    elif route.service == "TokenExchange":
        # Omit the detail, since an unauthenticated request may have a secret in any field. The
        # service adds details after it has verified the token.
        act.tenant, act.detail = request.tenant, ""
    elif route.service == "SiteAdmin":
        act.tenant, act.volume = request.tenant, cleaned(getattr(request, "volume", ""))
    return act


def _actor(route: Route, call: AuditCall, record: AuditRecord) -> str:
    if route.service not in _TENANT_SERVICES:
        return call.actor or "cluster"
    is_access_key = split_token(_key_of(call) or "") is not None
    return f"key:{record.key}" if is_access_key else f"tenant:{record.tenant}"
