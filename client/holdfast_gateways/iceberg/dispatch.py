"""Takes each request through routing, authentication, admission and error mapping."""

from __future__ import annotations

import asyncio
import base64
import json
import re
import time
from collections.abc import Callable
from concurrent.futures import Executor
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, field
from typing import TypeVar
from urllib.parse import parse_qsl, unquote_plus

import structlog
from pyiceberg.exceptions import CommitStateUnknownException

from holdfast import on_behalf_of
from holdfast.errors import HoldfastError, Internal, InvalidArgument, Unauthenticated, Unsupported
from holdfast_gateways.iceberg.messages import error_body, status_of
from holdfast_gateways.iceberg.operations import OPERATIONS, Json
from holdfast_gateways.runtime.call_slots import QueuedCallSlots
from holdfast_gateways.runtime.claims import is_well_formed
from holdfast_gateways.runtime.client_cache import ClientCache
from holdfast_gateways.runtime.metrics import GatewayMetrics
from holdfast_gateways.runtime.refusals import Refusal, RefusalReporter
from holdfast_gateways.runtime.tenant_workers import Caller, TenantWorkers, has_lost_worker
from holdfast_gateways.tables.maintainer import Maintainer
from holdfast_kvstore.objects.access import split_token, token_of
from holdfast_kvstore.runtime.http import Disconnected, Exchange, Response
from holdfast_kvstore.runtime.request_metrics import OK

_BODY_BYTES_MAX = 4 << 20
_FORM_BYTES_MAX = 4 << 10
_SLOT_WAIT_S = 10.0
_UNAUTHENTICATED = ""
"""Holds the slots of requests whose tenant is not known yet."""
_ROUTES = [
    (re.compile(re.sub(r"{(\w+)}", r"(?P<\1>[^/]+)", endpoint)), endpoint)
    for endpoint in OPERATIONS
]
_JSON_HEADERS = {"Content-Type": "application/json", "Cache-Control": "no-store"}
_LOG = structlog.get_logger("gateway")
_Result = TypeVar("_Result")


@dataclass(slots=True)
class _Request:
    exchange: Exchange
    operation: str = "unknown"
    tenant: str = ""
    key: str = field(default="", repr=False)
    code: str = OK
    has_lost_worker: bool = False


class Dispatcher:
    """The HTTP handler. It authenticates on threads, and leaves operations to the workers."""

    def __init__(
        self,
        s3_url: str,
        clients: ClientCache,
        threads: Executor,
        calls_max: int,
        metrics: GatewayMetrics,
        refusals: RefusalReporter,
        maintainer: Maintainer,
        workers: TenantWorkers,
    ) -> None:
        self._s3_url = s3_url
        self._clients = clients
        self._threads = threads
        self._slots = QueuedCallSlots(calls_max, _SLOT_WAIT_S)
        self._metrics = metrics
        self._refusals = refusals
        self._maintainer = maintainer
        self._workers = workers

    async def __call__(self, exchange: Exchange) -> None:
        """Responds to one request."""
        if exchange.path == "/-/healthy":
            await exchange.respond(Response(200, {"Content-Type": "text/plain"}, b"ok\n"))
            return
        request, started_s = _Request(exchange), time.monotonic()
        async with AsyncExitStack() as held:
            try:
                response = await self._serve(request, held)
            except Disconnected:
                raise
            except Exception as error:
                await held.aclose()
                response = _error_response(request, error)
            await exchange.respond(response)
        self._metrics.observe(
            request.operation,
            request.code,
            time.monotonic() - started_s,
            is_fault=response.status >= 500 and not request.has_lost_worker,
            tenant=request.tenant,
            received_bytes=exchange.received_bytes,
            sent_bytes=exchange.sent_bytes,
        )

    async def _serve(self, request: _Request, held: AsyncExitStack) -> Response:
        """`held` keeps the request's slot until the client has taken the response."""
        exchange = request.exchange
        target = f"{exchange.method} {exchange.path}"
        if target == "POST /v1/oauth/tokens":
            return await self._get_token(request)
        for pattern, endpoint in _ROUTES:
            if match := pattern.fullmatch(target):
                request.operation = OPERATIONS[endpoint].__name__.removeprefix("_")
                break
        else:
            raise Unsupported(f"the Iceberg catalog has no endpoint {target[:200]}")
        scheme, _, token = exchange.headers.get("authorization", "").partition(" ")
        await self._authenticate(request, token.strip() if scheme.lower() == "bearer" else "")
        await self._slots.take(request.tenant)
        held.callback(self._slots.give_back, request.tenant)
        body = await _body(exchange, _BODY_BYTES_MAX)
        delegation = exchange.headers.get("x-iceberg-access-delegation")
        facts = {
            "endpoint": endpoint,
            "parts": {name: _decoded(text) for name, text in match.groupdict().items()},
            "query": exchange.query,
            "caller": {
                "s3_url": self._s3_url,
                "wants_key": delegation is None or "vended-credentials" in delegation,
                "is_access_key": split_token(request.key) is not None,
                "user_agent": exchange.headers.get("user-agent", ""),
            },
        }
        call = self._workers.call(Caller(request.tenant, request.key, exchange.host), facts, body)
        outcome, response = await held.enter_async_context(call)
        for table in outcome["committed"]:
            self._maintainer.note(request.tenant, request.key, tuple(table))
        response.status, request.code = outcome["status"], outcome["code"]
        response.headers |= _JSON_HEADERS
        return Response(204) if response.status == 204 else response

    async def _get_token(self, request: _Request) -> Response:
        """OAuth 2 for clients that take `ID:SECRET`. The token is the key itself."""
        request.operation, exchange = "get_token", request.exchange
        form = dict(parse_qsl((await _body(exchange, _FORM_BYTES_MAX)).decode("latin-1")))
        key_id, secret = form.get("client_id", ""), form.get("client_secret", "")
        scheme, _, encoded = exchange.headers.get("authorization", "").partition(" ")
        if scheme.lower() == "basic":
            with suppress(ValueError):
                key_id, _, secret = base64.b64decode(encoded).decode().partition(":")
        key = token_of(key_id, secret) if key_id else secret or form.get("subject_token", "")
        await self._authenticate(request, key)
        kind = "urn:ietf:params:oauth:token-type:access_token"
        return _json(200, {"access_token": key, "token_type": "bearer", "issued_token_type": kind})

    async def _authenticate(self, request: _Request, key: str) -> None:
        if not is_well_formed(key):  # The cluster records all other refusals.
            reason = "the request has no well-formed key"
            self._refusals.add(
                Refusal(request.exchange.host, action=request.operation, reason=reason)
            )
            raise Unauthenticated(
                f"{reason}: set the catalog's property `token` to a tenant's API key or an access "
                "key's token"
            )

        def find_tenant() -> str:
            with self._clients.lease("", key) as client:
                return client.cluster.tenant

        await self._slots.take(_UNAUTHENTICATED)
        try:
            request.key, request.tenant = key, await self._run(request.exchange, find_tenant)
        finally:
            self._slots.give_back(_UNAUTHENTICATED)

    async def _run(self, exchange: Exchange, function: Callable[[], _Result]) -> _Result:
        def for_client() -> _Result:
            with on_behalf_of(exchange.host):
                return function()

        return await asyncio.get_running_loop().run_in_executor(self._threads, for_client)


async def _body(exchange: Exchange, bytes_max: int) -> bytes:
    body = await exchange.read_all(bytes_max)
    if body is None:
        raise InvalidArgument(f"the request is larger than {bytes_max} bytes")
    return body


def _decoded(text: str) -> str:
    """Java clients send a space as "+", and all clients escape a real "+"."""
    try:
        return unquote_plus(text, errors="strict")
    except UnicodeError:
        raise InvalidArgument("the request's path is not UTF-8") from None


def _json(status: int, value: Json) -> Response:
    return Response(status, {**_JSON_HEADERS}, json.dumps(value, separators=(",", ":")).encode())


def _error_response(request: _Request, error: Exception) -> Response:
    request.has_lost_worker = has_lost_worker(error)
    if request.has_lost_worker and request.operation == "update_table":
        error = CommitStateUnknownException(str(error))
    elif not isinstance(error, HoldfastError):
        _LOG.error("request failed", operation=request.operation, exc_info=error)
        error = Internal("internal error in the catalog: see its log, and report the bug")
    status, request.code = status_of(error)
    if request.operation == "get_token" and status == 401:
        return _json(status, {"error": "invalid_client", "error_description": str(error)})
    return _json(status, error_body(error))
