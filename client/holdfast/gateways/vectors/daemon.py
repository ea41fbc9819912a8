"""The vector gateway: authenticates each request, and runs it on a thread with the caller's key."""

from __future__ import annotations

import asyncio
import hashlib
import json
import os
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import parse_qsl

import structlog

from holdfast import GatewayClient, errors, on_behalf_of
from holdfast.gateways._server import process, sigv4
from holdfast.gateways._server.call_slots import QueuedCallSlots
from holdfast.gateways._server.client_cache import ClientCache
from holdfast.gateways._server.config import GatewayConfig
from holdfast.gateways._server.http import Disconnected, Exchange, HttpLimits, HttpServer, Response
from holdfast.gateways._server.key_lookup import KeyLookup, KnownKey
from holdfast.gateways._server.metrics import GatewayMetrics
from holdfast.gateways._server.refusals import Refusal, RefusalReporter
from holdfast.gateways.vectors.operations import OPERATIONS, Call
from holdfast_kvstore.request_metrics import OK
from holdfast_kvstore.text import shortened

_BODY_BYTES_MAX = 20 << 20
_ADMISSION_S = 10.0
_LANCE_SETTINGS = {"LANCE_DEFAULT_BATCH_SIZE": 1024, "LANCE_DEFAULT_IO_BUFFER_SIZE": 256 << 20}
"""Calls queue for Lance's threads behind the batches of an index build, so those are small."""
_ERRORS = (
    (errors.Unauthenticated | errors.PermissionDenied, 403, "AccessDeniedException"),
    (errors.NotFound, 404, "NotFoundException"),
    (errors.AlreadyExists | errors.NotEmpty, 409, "ConflictException"),
    (errors.Busy, 429, "TooManyRequestsException"),
    (errors.QuotaExceeded | errors.StorageFull, 402, "ServiceQuotaExceededException"),
    (errors.Unavailable | errors.DeadlineExceeded, 503, "ServiceUnavailableException"),
    (errors.OutcomeUnknown | errors.Expired | errors.Closed, 503, "ServiceUnavailableException"),
    (errors.InvalidArgument | errors.FailedPrecondition, 400, "ValidationException"),
    (Exception, 500, "InternalServerException"),
)
"""The first row that matches decides."""
_LOG = structlog.get_logger("gateway")


def _denial(reason: str, message: str, **_: str) -> errors.Unauthenticated:
    return errors.Unauthenticated(message, reason=reason)


class _Signature(sigv4.Signature):
    service, error = "s3vectors", _denial


@dataclass(slots=True)
class _Request:
    """What is known of one request so far."""

    exchange: Exchange
    operation: str
    key: KnownKey | None = None
    tenant: str = ""
    """Empty until the signature is verified."""
    code: str = OK


class VectorGateway:
    """A server of the S3 Vectors API. Raises ConfigInvalid, and Unauthenticated for its token."""

    def __init__(self, config: GatewayConfig) -> None:
        if (token := config.upstream.token) is None:
            raise errors.ConfigInvalid("the vectors gateway needs a gateway token")
        upstream = config.upstream.serving("vectors", token)
        upstream.check()
        self._client = GatewayClient(upstream.address, token, upstream.metadata_s, upstream.tls)
        self._keys = KeyLookup(self._client)
        self._clients = ClientCache(upstream.connect, config.clients_max)
        self._threads = ThreadPoolExecutor(config.calls_max, "gateway-call")
        self._slots = QueuedCallSlots(config.calls_max, _ADMISSION_S)
        self._body_slots = QueuedCallSlots(config.calls_max, _ADMISSION_S)
        """By client address: the signature covers the body, so its tenant is not yet known."""
        self.metrics = GatewayMetrics("vectors", config.metrics)
        self._refusals = RefusalReporter(upstream)
        limits = HttpLimits(stall_s=config.stall_s, grace_s=config.grace_s)
        self._server = HttpServer(config.listener, self._handle, limits)
        self._running = ExitStack()

    def start(self) -> str:
        """Starts to serve, and returns the address. Raises Unavailable if it cannot listen."""
        with ExitStack() as running:
            for close in (self._client.close, self._threads.shutdown, self._clients.close):
                running.callback(close)
            self._keys.check()
            for part in (self.metrics, self._refusals):
                part.start()
                running.callback(part.stop)
            address = self._server.start()
            running.callback(self._server.stop)
            self._clients.sweep_in_background()
            self._running = running.pop_all()
        return address

    def stop(self) -> None:
        """Refuses new requests, and cancels those that outlast the grace period."""
        self._running.close()

    async def _handle(self, exchange: Exchange) -> None:
        if exchange.path == "/-/healthy":
            return await exchange.respond(Response(200, {"Content-Type": "text/plain"}, b"ok\n"))
        name, started_s = exchange.path[1:], time.monotonic()
        request = _Request(exchange, name if name in OPERATIONS else "Unknown")
        try:
            response = Response(body=await self._serve(request))
        except Disconnected:
            raise
        except Exception as error:
            response = self._failure(request, error)
        response.headers["Content-Type"] = "application/json"
        try:
            await exchange.respond(response)
        finally:
            self.metrics.observe(
                request.operation,
                request.code,
                time.monotonic() - started_s,
                is_fault=response.status >= 500,
                tenant=request.tenant,
                received_bytes=exchange.received_bytes,
                sent_bytes=exchange.sent_bytes,
            )

    async def _serve(self, request: _Request) -> bytes:
        exchange = request.exchange
        if "authorization" not in exchange.headers:
            raise _denial("AccessDenied", "there is no anonymous access: sign with an access key")
        signature = _Signature(exchange.headers, time.time())
        key = request.key = await self._keys.find(signature.key_id)
        await self._body_slots.take(exchange.host)
        try:
            body = await self._read_signed(exchange, signature, key)
            request.tenant = key.tenant
        finally:
            self._body_slots.give_back(exchange.host)
        if exchange.method != "POST" or request.operation not in OPERATIONS:
            raise errors.InvalidArgument(f"Holdfast supports only {', '.join(OPERATIONS)}")

        def run() -> bytes:
            with on_behalf_of(exchange.host), self._clients.lease("", key.token) as client:
                result = OPERATIONS[request.operation](Call(body, client, signature.region))
            return json.dumps(result).encode()

        await self._slots.take(key.tenant)
        try:
            return await asyncio.get_running_loop().run_in_executor(self._threads, run)
        finally:
            self._slots.give_back(key.tenant)

    async def _read_signed(self, exchange: Exchange, signature: _Signature, key: KnownKey) -> bytes:
        if (body := await exchange.read_all(_BODY_BYTES_MAX)) is None:
            raise errors.InvalidArgument(f"a request may have at most {_BODY_BYTES_MAX} bytes")
        if exchange.path.startswith("/tags/"):  # Its path is signed in another form.
            raise errors.InvalidArgument("Holdfast does not support tags")
        query, digest = parse_qsl(exchange.query, keep_blank_values=True), hashlib.sha256(body)
        signature.check(key.secret, exchange.method, exchange.path, query, digest.hexdigest)
        return body

    def _failure(self, request: _Request, error: Exception) -> Response:
        status, request.code = next(row[1:] for row in _ERRORS if isinstance(error, row[0]))
        exchange, key_id = request.exchange, request.key.id if request.key else ""
        if isinstance(error, errors.Unauthenticated):
            if request.tenant:
                self._keys.forget(key_id)
            else:
                reason = error.details.get("reason", "InvalidAccessKeyId")
                refusal = Refusal(exchange.host, key_id, action=request.operation, reason=reason)
                self._refusals.add(refusal)
        if isinstance(error, errors.HoldfastError):
            message = shortened(error.message.encode(errors="replace").decode(), 2048)
        else:
            message = "internal error in the gateway: see its log"
        if status == 500:
            _LOG.error("request failed", operation=request.operation, exc_info=error)
        body = json.dumps({"message": message}).encode()
        return Response(status, {"x-amzn-ErrorType": request.code}, body)


def serve(config: GatewayConfig, ready_path: Path | None = None) -> None:
    """Runs the gateway until SIGTERM or SIGINT."""
    for name, value in _LANCE_SETTINGS.items():
        os.environ.setdefault(name, str(value))
    process.run("vectors", lambda: VectorGateway(config), ready_path)
