"""Takes every request through authentication, admission, routing and error mapping."""

from __future__ import annotations

import contextlib
import itertools
import os
import time
from dataclasses import dataclass, field

import structlog

from holdfast import on_behalf_of
from holdfast.errors import HoldfastError, Unauthenticated
from holdfast_gateways.runtime.call_slots import QueuedCallSlots
from holdfast_gateways.runtime.key_lookup import KeyLookup
from holdfast_gateways.runtime.metrics import GatewayMetrics
from holdfast_gateways.runtime.refusals import RefusalReporter
from holdfast_gateways.s3.auth.authenticator import Identity, authenticate
from holdfast_gateways.s3.auth.public_access import serve_unsigned
from holdfast_gateways.s3.auth.refusal import refusal_of
from holdfast_gateways.s3.backend import Backend
from holdfast_gateways.s3.call import Call
from holdfast_gateways.s3.config import S3Config
from holdfast_gateways.s3.operations import OPERATIONS, cors
from holdfast_gateways.s3.protocol.errors import S3Error, translate
from holdfast_gateways.s3.protocol.request import Request
from holdfast_gateways.s3.routing import Router
from holdfast_kvstore.runtime.http import Disconnected, Exchange, Response
from holdfast_kvstore.runtime.request_metrics import OK

HEALTH_PATH = "/-/healthy"
"""No bucket can be named "-"."""
_ADMISSION_S = 10.0
_FAULTS = ("InternalError", "ServiceUnavailable")
_LOG = structlog.get_logger("gateway")


@dataclass(slots=True)
class _Record:
    """What is known of one request so far."""

    exchange: Exchange
    id: str
    operation: str = "Unknown"
    request: Request | None = None
    identity: Identity | None = None
    code: str = OK
    """Or S3's error code, or "Disconnected"."""
    headers: dict[str, str] = field(default_factory=dict)
    """For any response."""


class Dispatcher:
    """The handler of the HTTP server. A body is read only after its sender is authenticated."""

    def __init__(
        self,
        config: S3Config,
        keys: KeyLookup,
        backend: Backend,
        metrics: GatewayMetrics,
        refusals: RefusalReporter,
    ) -> None:
        self._metrics = metrics
        self._refusals = refusals
        self._config = config
        self._keys = keys
        self._backend = backend
        self._router = Router(OPERATIONS)
        self._slots = QueuedCallSlots(config.gateway.calls_max, _ADMISSION_S)
        self._ids = itertools.count(int.from_bytes(os.urandom(7)))

    async def __call__(self, exchange: Exchange) -> None:
        """Serves one request."""
        record = _Record(exchange, f"{next(self._ids):016X}")
        started_s = time.monotonic()
        try:
            with on_behalf_of(exchange.host):
                await self._serve(record)
        except Disconnected:
            record.code = "Disconnected"
            raise
        except Exception as error:
            await self._fail(record, error)
        finally:
            self._metrics.observe(
                record.operation,
                record.code,
                time.monotonic() - started_s,
                is_fault=record.code in _FAULTS,
                tenant=record.identity.key.tenant if record.identity else "",
                received_bytes=exchange.received_bytes,
                sent_bytes=exchange.sent_bytes,
            )

    async def _serve(self, record: _Record) -> None:
        exchange = record.exchange
        request = record.request = Request(exchange, self._config.domains)
        if exchange.path == HEALTH_PATH and not request.is_virtual_host:
            record.operation = "Health"
            return await _respond(record, Response(200, {"Content-Type": "text/plain"}, b"ok\n"))
        if request.method == "OPTIONS":
            record.operation = "Preflight"
            return await _respond(record, await self._preflight(request))
        record.identity = await authenticate(
            request, request.method, self._keys, self._config.anonymous_key
        )
        operation = self._router.find(request)
        record.operation = operation.name
        call = Call(request, record.identity, self._backend, self._config)
        await self._slots.take(call.tenant)
        try:
            if "origin" in request.headers:
                record.headers = await cors.enforce(call)
            operation.check(request)
            for name in ("x-amz-expected-bucket-owner", "x-amz-source-expected-bucket-owner"):
                if request.headers.get(name, call.tenant) != call.tenant:
                    raise S3Error("AccessDenied", f"{name} is not the tenant of the access key")
            if call.is_anonymous:
                return await _respond(
                    record, await serve_unsigned(call, operation.name, operation.handler)
                )
            with on_behalf_of(exchange.host, hops=call.hops):
                return await _respond(record, await operation.handler(call))
        finally:
            self._slots.give_back(call.tenant)
            await call.close()

    async def _preflight(self, request: Request) -> Response:
        """Only a presigned URL says whose bucket a preflight request is for."""
        preflight, identity = cors.Preflight.of(request), None
        with contextlib.suppress(S3Error, Unauthenticated):
            identity = await authenticate(request, preflight.method, self._keys)
        if identity is None:
            return preflight.deferred()
        call = Call(request, identity, self._backend, self._config)
        await self._slots.take(call.tenant)
        try:
            return await preflight.decided(call)
        finally:
            self._slots.give_back(call.tenant)

    async def _fail(self, record: _Record, error: Exception) -> None:
        exchange = record.exchange
        if isinstance(error, Unauthenticated) and record.identity is not None:
            self._keys.forget(record.identity.key.id)
        if record.request and (refusal := refusal_of(record.request, record.identity, error)):
            self._refusals.add(refusal)
        about = {"operation": record.operation, "request_id": record.id, "peer": exchange.peer}
        if isinstance(error, HoldfastError):
            error = translate(error)
        if not isinstance(error, S3Error):
            _LOG.exception("request failed", **about)
            error = S3Error("InternalError", "internal error in the gateway: see its log")
        elif error.status == 403:
            _LOG.warning("denied", **about, code=error.code)
        elif error.status == 500 or exchange.status:
            _LOG.error("request failed", **about, reason=error.message)
        record.code = error.code
        if exchange.status:  # The client sees that the body is shorter than its length.
            raise Disconnected from None
        await _respond(record, error.response(exchange.path, record.id))


async def _respond(record: _Record, response: Response) -> None:
    response.headers |= record.headers
    response.headers["x-amz-request-id"] = record.id
    await record.exchange.respond(response)
