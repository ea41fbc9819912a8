"""The gRPC interceptor: authenticates every call, writes audit events and translates errors.

The tenants' services require a tenant's API key or an access key. The others require a signature
made with the cluster secret, or else an admin token for `Admin` and `AdminAudit` and a gateway
token for `Gateway`. A key or token may come as `authorization: Bearer TOKEN`. Health and reflection
are open, because they reveal nothing about tenants.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextvars import ContextVar
from typing import Any

import grpc
import grpc.aio
import structlog
from google.protobuf.message import DecodeError

from holdfast_kvstore.audit import GATEWAY_HEADER, Category
from holdfast_kvstore.bearer import ADMIN_TOKEN, AUTHORIZATION, GATEWAY_TOKEN, bearer_token
from holdfast_kvstore.errors import (
    HoldfastError,
    InvalidArgument,
    PermissionDenied,
    Unauthenticated,
)
from holdfast_kvstore.objects.access import split_token
from holdfast_kvstore.secret import ReplayCache, Secret, body_digest, signed_time_s, verify
from holdfast_kvstore.sites import LINK_TOKEN
from holdfast_kvstore.spaces import check_name_length
from holdfast_metanode.audit import events as audit
from holdfast_metanode.audit.aggregator import Aggregator
from holdfast_metanode.audit.call import CALL, AuditCall
from holdfast_metanode.audit.rules import AuditRule, rule_of
from holdfast_metanode.audit.text import cleaned
from holdfast_metanode.cluster_clock import ClusterClock
from holdfast_metanode.commands.machine import StateMachine
from holdfast_metanode.services.failures import end_with, fault
from holdfast_metanode.services.refusals import claim, count_event
from holdfast_proto.audit_pb2 import AuditRecord

_LOG = structlog.get_logger("services")
_PACKAGE = "holdfast.v1"
_TENANT_SERVICES = ("Tenancy", "Namespace", "Sites", "Streams", "Triggers", "TenantAudit")
_TOKEN_OF_SERVICE = {
    "Admin": ADMIN_TOKEN,
    "AdminAudit": ADMIN_TOKEN,
    "Gateway": GATEWAY_TOKEN,
    "SiteAdmin": ADMIN_TOKEN,
    "SiteLink": LINK_TOKEN,
}
_CATEGORY_OF_SERVICE = {
    **dict.fromkeys(_TENANT_SERVICES, Category.ADMIN),
    "Gateway": Category.AUTHENTICATION,  # Strangers can make a gateway call it.
    "SiteLink": Category.AUTHENTICATION,
}
SIGNATURE = "holdfast-signature"
TENANT = "holdfast-tenant"
KEY = "holdfast-key"

TENANT_CALLER: ContextVar[tuple[str, str]] = ContextVar("tenant_caller")
"""(tenant's name, API key) that the present call came with; the service checks them."""

REQUEST_BYTES_MAX = 1 << 20
"""Of one request; what members stream to each other is bounded by gRPC."""


class AuthInterceptor(grpc.aio.ServerInterceptor):  # type: ignore[misc,unused-ignore]
    """Checks credentials, audits, and turns errors into statuses."""

    def __init__(
        self, secret: Secret, clock: ClusterClock, machine: StateMachine, refusals: Aggregator
    ) -> None:
        self._secret = secret
        self._clock = clock
        self._machine = machine
        self._refusals = refusals
        self._replays = ReplayCache(monotonic_s=lambda: clock.monotonic_ms() // 1000)

    async def intercept_service(
        self,
        continuation: Callable[[grpc.HandlerCallDetails], Awaitable[Any]],
        handler_call_details: grpc.HandlerCallDetails,
    ) -> Any:
        """Wraps the handlers of this project's services; gRPC calls it."""
        handler = await continuation(handler_call_details)
        method = str(handler_call_details.method)
        service = method.split("/")[1]
        if handler is None or not service.startswith(f"{_PACKAGE}."):
            return handler
        metadata = {
            str(name): value for name, value in handler_call_details.invocation_metadata or ()
        }
        call = _Call(self, method, metadata)
        return call.wrap(handler)

    def check(self, call: _Call, body: bytes | None) -> None:
        """Raises unless the caller may call. `body`: serialised request, None for a stream."""
        may_be_large = call.service == "SiteLink" or call.method.endswith("/ReportKnowledge")
        if body is not None and len(body) > REQUEST_BYTES_MAX and not may_be_large:
            raise InvalidArgument(
                f"the request to {call.method} has {len(body)} bytes, the limit is "
                f"{REQUEST_BYTES_MAX}"
            )
        if call.service in _TENANT_SERVICES:
            tenant, key = call.metadata.get(TENANT, ""), call.key
            if not isinstance(tenant, str) or not isinstance(key, str):
                raise Unauthenticated(
                    f"the call has no API key in the metadata {KEY} or `authorization: Bearer KEY`"
                )
            TENANT_CALLER.set((tenant, key))
            return
        credential = call.metadata.get(SIGNATURE)
        now_s = self._clock.unix_ms() // 1000
        if credential is None and (kind := _TOKEN_OF_SERVICE.get(call.service)):
            if call.bearer is None:
                raise Unauthenticated(
                    f"the call has no credential in the metadata {SIGNATURE} or `authorization: "
                    f"Bearer TOKEN`: `{kind.command}` prints a token"
                )
            call.token_holder = f"{kind.name}-token:{kind.verify(self._secret, call.bearer, now_s)}"
            return
        if not isinstance(credential, str):
            raise Unauthenticated(f"call has no credential in the metadata {SIGNATURE}")
        digest = b"" if body is None else body_digest(body)
        now_s = self._clock.plausible_ms(signed_time_s(credential) * 1000) // 1000
        verify(self._secret, credential, call.method, digest, now_s, self._replays)

    def is_gateway(self, token: object) -> bool:
        """Returns whether `token` is a valid gateway token."""
        try:
            GATEWAY_TOKEN.verify(self._secret, str(token), self._clock.unix_ms() // 1000)
        except Unauthenticated:
            return False
        return True

    def count(self, record: AuditRecord) -> None:
        """Queues the record of a call that no command has recorded."""
        with self._machine.view() as view:
            count_event(self._refusals, view, record)


class _Call:
    """One call on its way to its service."""

    def __init__(self, interceptor: AuthInterceptor, method: str, metadata: dict[str, Any]) -> None:
        self.method = method
        self.metadata = metadata
        self.service = method.split("/")[1].removeprefix(f"{_PACKAGE}.")
        self.bearer = bearer_token(metadata.get(AUTHORIZATION))
        self.key = metadata.get(KEY, self.bearer)
        self.token_holder: str | None = None
        """Set once the call's admin or gateway token is verified."""
        self._interceptor = interceptor
        self._audit: AuditCall
        """Set when the call begins."""

    def wrap(self, handler: Any) -> Any:
        """The handler with this call's checks around it; it gets the body as bytes."""
        if handler.request_streaming:
            return grpc.stream_unary_rpc_method_handler(
                self._client_stream(handler.stream_unary),
                handler.request_deserializer,
                handler.response_serializer,
            )
        read = handler.request_deserializer
        if handler.response_streaming:
            return grpc.unary_stream_rpc_method_handler(
                self._server_stream(handler.unary_stream, read),
                None,
                handler.response_serializer,
            )
        return grpc.unary_unary_rpc_method_handler(
            self._unary(handler.unary_unary, read), None, handler.response_serializer
        )

    def _unary(self, behaviour: Any, read: Any) -> Any:
        rule = rule_of(behaviour)

        async def run(body: bytes, context: Any) -> Any:
            target = None
            try:
                self._begin(context, body)
                request = _parsed(read, body)
                if rule is not None and rule.applies_to(request):
                    act = CALL.get().act = self._act(rule, request)
                    target = act.target
                answer = await behaviour(request, context)
                if target is not None:
                    actor = self._actor(self._audit.caller())
                    audit.succeeded(actor, self.method, target, context.peer())
                    if self._audit.act is not None and not self._audit.is_in_command:
                        self._interceptor.count(self._audit.record())
                return answer
            except HoldfastError as error:
                await self._refuse(context, error, target)
            except Exception as error:
                await self._fail(context, error)

        return run

    def _server_stream(self, behaviour: Any, read: Any) -> Any:
        async def run(body: bytes, context: Any) -> AsyncIterator[Any]:
            try:
                self._begin(context, body)
                async for answer in behaviour(_parsed(read, body), context):
                    yield answer
            except HoldfastError as error:
                await self._refuse(context, error)
            except Exception as error:
                await self._fail(context, error)

        return run

    def _client_stream(self, behaviour: Any) -> Any:
        async def run(requests: AsyncIterator[Any], context: Any) -> Any:
            try:
                self._begin(context, None)
                return await behaviour(requests, context)
            except HoldfastError as error:
                await self._refuse(context, error)
            except Exception as error:
                await self._fail(context, error)

        return run

    # ------------------------------------------------------------------------ audit

    def _begin(self, context: Any, body: bytes | None) -> None:
        """Checks the credential. That of a tenant is checked later, by the service."""
        call = self._audit = AuditCall(self.metadata, context.peer)
        CALL.set(call)
        if (token := self.metadata.get(GATEWAY_HEADER)) is not None:
            call.is_from_gateway = self._interceptor.is_gateway(token)
        self._interceptor.check(self, body)
        if self.service not in _TENANT_SERVICES:
            call.actor = self.token_holder or "cluster"
            call.key = call.actor.partition(":")[2]

    def _act(self, rule: AuditRule, request: Any) -> AuditRecord:
        act = AuditRecord(
            action=self.method.rpartition("/")[2],
            target=rule.target(request),
            detail=rule.detail(request),
            category=_CATEGORY_OF_SERVICE.get(self.service, Category.OPERATOR),
        )
        if self.service in ("Namespace", "Sites"):
            act.volume = cleaned(getattr(request, "name", ""))
        elif self.service == "Admin":
            act.tenant = getattr(request, "tenant", "") or getattr(request, "name", "")
        elif self.service == "SiteAdmin":
            act.tenant, act.volume = request.tenant, cleaned(getattr(request, "volume", ""))
        return act

    def _count_refusal(self, error: HoldfastError) -> AuditRecord:
        """Returns the record, from which all that an unknown caller claims has been removed."""
        record = self._audit.record()
        record.action = record.action or self.method.rpartition("/")[2]
        record.code, record.detail = error.code, error.message
        if not record.actor:
            key_id, _ = split_token(str(self.key)) or ("", "")
            claim(record, str(self.metadata.get(TENANT, "")), key_id)
        self._interceptor.count(record)
        return record

    def _actor(self, record: AuditRecord) -> str:
        """Returns who the caller is, or claims to be, for a log line."""
        if self.service not in _TENANT_SERVICES:
            return self.token_holder or "cluster"
        is_access_key = split_token(str(self.key)) is not None
        return f"key:{record.key}" if is_access_key else f"tenant:{record.tenant}"

    async def _refuse(self, context: Any, error: HoldfastError, target: str | None = None) -> None:
        """Ends the call with `error`. `target` is None unless the call is audited."""
        if isinstance(error, Unauthenticated | PermissionDenied):
            record = self._count_refusal(error)
            audit.denied(self._actor(record), self.method, context.peer(), record.detail)
        elif target is not None and not error.retryable:
            actor = self._actor(self._count_refusal(error))
            audit.failed(actor, self.method, target, context.peer(), error.code)
        await end_with(context, error)

    async def _fail(self, context: Any, error: Exception) -> None:
        if isinstance(error, grpc.aio.AbortError):
            raise error
        _LOG.exception("request failed", method=self.method)
        await end_with(context, fault())


def _parsed(read: Callable[[bytes], Any], body: bytes) -> Any:
    try:
        request = read(body)
    except DecodeError as error:
        raise InvalidArgument(f"cannot parse the request: {error}") from None
    for field in ("name", "tenant", "target"):
        check_name_length(field, getattr(request, field, ""))
    return request
