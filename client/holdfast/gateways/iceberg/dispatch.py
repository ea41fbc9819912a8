"""Takes each request through routing, authentication, admission and error mapping."""

from __future__ import annotations

import asyncio
import base64
import json
import re
import time
from collections.abc import Callable
from concurrent.futures import Executor
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import TypeVar
from urllib.parse import parse_qsl, unquote_plus

import structlog

from holdfast import Volume, on_behalf_of
from holdfast.errors import Internal, InvalidArgument, Unauthenticated, Unsupported
from holdfast.gateways._server.call_slots import QueuedCallSlots
from holdfast.gateways._server.client_cache import ClientCache, is_well_formed
from holdfast.gateways._server.http import Disconnected, Exchange, Response
from holdfast.gateways._server.maintainer import Maintainer, reporting_commits
from holdfast.gateways._server.metrics import GatewayMetrics
from holdfast.gateways._server.refusals import Refusal, RefusalReporter
from holdfast.gateways._server.tables import Warehouse
from holdfast.gateways.iceberg.messages import EXPECTED_ERRORS, status_of
from holdfast.gateways.iceberg.operations import LEVEL_SEPARATOR, OPERATIONS, Call, Json
from holdfast_kvstore.objects.access import split_token, token_of
from holdfast_kvstore.request_metrics import OK

_BODY_BYTES_MAX = 4 << 20
_FORM_BYTES_MAX = 4 << 10
_SLOT_WAIT_S = 10.0
_UNAUTHENTICATED = ""
"""Holds the slots of requests whose tenant is not known yet."""
_ROUTES = [
    (re.compile(re.sub(r"{(\w+)}", r"(?P<\1>[^/]+)", endpoint)), operation)
    for endpoint, operation in OPERATIONS.items()
]
_LOG = structlog.get_logger("gateway")
_Result = TypeVar("_Result")


@dataclass(slots=True)
class _Request:
    exchange: Exchange
    operation: str = "unknown"
    tenant: str = ""
    key: str = field(default="", repr=False)


class Dispatcher:
    """The HTTP handler. It runs on the server's event loop, and calls the cluster on threads."""

    def __init__(
        self,
        s3_url: str,
        clients: ClientCache,
        threads: Executor,
        calls_max: int,
        metrics: GatewayMetrics,
        refusals: RefusalReporter,
        maintainer: Maintainer,
    ) -> None:
        self._s3_url = s3_url
        self._clients = clients
        self._threads = threads
        self._slots = QueuedCallSlots(calls_max, _SLOT_WAIT_S)
        self._metrics = metrics
        self._refusals = refusals
        self._maintainer = maintainer

    async def __call__(self, exchange: Exchange) -> None:
        """Responds to one request."""
        if exchange.path == "/-/healthy":
            await exchange.respond(Response(200, {"Content-Type": "text/plain"}, b"ok\n"))
            return
        request, started_s = _Request(exchange), time.monotonic()
        try:
            response, code = await self._serve(request), OK
        except Disconnected:
            raise
        except EXPECTED_ERRORS as error:
            response, code = _error_response(request, error)
        except Exception:
            _LOG.exception("request failed", operation=request.operation)
            bug = Internal("internal error in the catalog: see its log, and report the bug")
            response, code = _error_response(request, bug)
        await exchange.respond(response)
        self._metrics.observe(
            request.operation,
            code,
            time.monotonic() - started_s,
            is_fault=response.status >= 500,
            tenant=request.tenant,
            received_bytes=exchange.received_bytes,
            sent_bytes=exchange.sent_bytes,
        )

    async def _serve(self, request: _Request) -> Response:
        exchange = request.exchange
        endpoint = f"{exchange.method} {exchange.path}"
        if endpoint == "POST /v1/oauth/tokens":
            return await self._get_token(request)
        for pattern, operation in _ROUTES:
            if match := pattern.fullmatch(endpoint):
                request.operation = operation.__name__.removeprefix("_")
                break
        else:
            raise Unsupported(f"the Iceberg catalog has no endpoint {endpoint[:200]}")
        scheme, _, token = exchange.headers.get("authorization", "").partition(" ")
        await self._authenticate(request, token.strip() if scheme.lower() == "bearer" else "")
        await self._slots.take(request.tenant)
        try:
            body = await _body(exchange, _BODY_BYTES_MAX)
            parts = {name: _decoded(text) for name, text in match.groupdict().items()}
            return await self._run(exchange, lambda: self._call(request, operation, parts, body))
        finally:
            self._slots.give_back(request.tenant)

    def _call(
        self,
        request: _Request,
        operation: Callable[[Call], Json | None],
        parts: dict[str, str],
        body: bytes,
    ) -> Response:
        query = dict(parse_qsl(request.exchange.query))
        name = parts.get("prefix") or re.sub(r"^\w+://|/$", "", query.get("warehouse", ""))
        if not name:
            raise InvalidArgument("set the catalog's property `warehouse` to the name of a volume")
        namespace = tuple(parts.get("namespace", "").split(LEVEL_SEPARATOR))
        table = (*namespace, parts.get("table", ""))
        delegation = request.exchange.headers.get("x-iceberg-access-delegation")
        wants_key = delegation is None or "vended-credentials" in delegation
        is_access_key = split_token(request.key) is not None
        caller = (wants_key, is_access_key, request.exchange.headers.get("user-agent", ""))
        with (
            self._clients.lease("", request.key) as client,
            reporting_commits(partial(self._maintainer.note, request.tenant, request.key)),
        ):

            def run(volume: Volume) -> Json | None:
                where = (client.cluster, Warehouse(volume), namespace, table)
                return operation(Call(*where, query, body, self._s3_url, *caller))

            result = client.volumes.run(name, run)
        return Response(204) if result is None else _json(200, result)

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
    headers = {"Content-Type": "application/json", "Cache-Control": "no-store"}
    return Response(status, headers, json.dumps(value, separators=(",", ":")).encode())


def _error_response(request: _Request, error: Exception) -> tuple[Response, str]:
    status, name = status_of(error)
    if request.operation == "get_token" and status == 401:
        return _json(status, {"error": "invalid_client", "error_description": str(error)}), name
    return _json(status, {"error": {"message": str(error), "type": name, "code": status}}), name
