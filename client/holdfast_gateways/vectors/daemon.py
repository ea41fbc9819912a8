"""The vector gateway: authenticates each request, and runs it in its tenant's worker process."""

from __future__ import annotations

import asyncio
import hashlib
import json
import os
import time
from contextlib import AsyncExitStack, ExitStack
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import parse_qsl

import structlog

from holdfast import GatewayClient, errors
from holdfast_gateways.runtime import process, sigv4
from holdfast_gateways.runtime.budget import Budget, Reservation
from holdfast_gateways.runtime.call_slots import QueuedCallSlots
from holdfast_gateways.runtime.config import GatewayConfig
from holdfast_gateways.runtime.key_lookup import KeyLookup, KnownKey
from holdfast_gateways.runtime.metrics import GatewayMetrics
from holdfast_gateways.runtime.refusals import Refusal, RefusalReporter
from holdfast_gateways.runtime.tenant_workers import Caller, TenantWorkers, has_lost_worker
from holdfast_gateways.vectors.operations import OPERATIONS, handle
from holdfast_kvstore.runtime.http import Disconnected, Exchange, HttpLimits, HttpServer, Response
from holdfast_kvstore.runtime.lru import LruCache
from holdfast_kvstore.runtime.request_metrics import OK
from holdfast_kvstore.text import shortened

process.PRELOADED += ["pyarrow.compute", handle.__module__]  # Lance must not be forked.
WORKER_MEMORY_BYTES = 8 << 30
_BODY_BYTES_MAX = 20 << 20
_BODIES_BYTES = 512 << 20
_SMALL_BODY_BYTES = 128 << 10
"""Such a body is not counted, because a connection may buffer as much anyway."""
_PROVEN_MAX = 4096
_ADMISSION_S = 10.0
_CACHE_VARIABLE = "HOLDFAST_VECTOR_CACHE_MIB"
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
    key_id: str = ""
    """As the caller claims it."""
    tenant: str = ""
    """Empty until the signature is verified."""
    code: str = OK
    is_fault: bool = False


class VectorGateway:
    """A server of the S3 Vectors API. Raises ConfigInvalid, and Unauthenticated for its token."""

    def __init__(self, config: GatewayConfig, memory_bytes: int = WORKER_MEMORY_BYTES) -> None:
        if (token := config.upstream.token) is None:
            raise errors.ConfigInvalid("the vectors gateway needs a gateway token")
        upstream = config.upstream.serving("vectors", token)
        upstream.check()
        self._client = GatewayClient(upstream.address, token, upstream.metadata_s, upstream.tls)
        self._keys = KeyLookup(self._client)
        self._workers = TenantWorkers(handle, upstream, config, memory_bytes)
        self._slots = QueuedCallSlots(config.calls_max, _ADMISSION_S)
        self._body_slots = QueuedCallSlots(config.calls_max, _ADMISSION_S)
        self._bodies = Budget(min(_BODIES_BYTES, max(memory_bytes // 16, 3 * _BODY_BYTES_MAX)))
        self._proven: LruCache[tuple[str, str], None] = LruCache(_PROVEN_MAX)
        """The key ids and addresses that have lately sent a valid signature."""
        self.metrics = GatewayMetrics("vectors", config.metrics)
        self._refusals = RefusalReporter(upstream)
        limits = HttpLimits(stall_s=config.stall_s, grace_s=config.grace_s)
        self._server = HttpServer(config.listener, self._handle, limits)
        self._running = ExitStack()

    def start(self) -> str:
        """Starts to serve, and returns the address. Raises Unavailable if it cannot listen."""
        with ExitStack() as running:
            for close in (self._client.close, self._workers.close):
                running.callback(close)
            self._keys.check()
            process.start_fork_server()
            for part in (self.metrics, self._refusals):
                part.start()
                running.callback(part.stop)
            address = self._server.start()
            running.callback(self._server.stop)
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
        async with AsyncExitStack() as held:
            try:
                response = await self._serve(request, held)
            except Disconnected:
                raise
            except Exception as error:
                await held.aclose()
                response = self._failure(request, error)
            response.headers["Content-Type"] = "application/json"
            try:
                await exchange.respond(response)
            finally:
                self.metrics.observe(
                    request.operation,
                    request.code,
                    time.monotonic() - started_s,
                    is_fault=request.is_fault,
                    tenant=request.tenant,
                    received_bytes=exchange.received_bytes,
                    sent_bytes=exchange.sent_bytes,
                )

    async def _serve(self, request: _Request, held: AsyncExitStack) -> Response:
        """`held` keeps the request's slot and memory until the client has taken the response."""
        exchange = request.exchange
        if "authorization" not in exchange.headers:
            raise _denial("AccessDenied", "there is no anonymous access: sign with an access key")
        signature = _Signature(exchange.headers, time.time())
        request.key_id = signature.key_id
        key = await self._keys.find(signature.key_id)
        # The signature covers the body. Until then, whoever knows a key's id may be the sender.
        sender = (key.id, exchange.host)
        owner = key.tenant if sender in self._proven else f"{key.tenant} (claimed)"
        await self._body_slots.take(owner)
        try:
            await self._reserve(exchange, owner, held)
            body = await self._read_signed(exchange, signature, key)
        finally:
            self._body_slots.give_back(owner)
        request.tenant = key.tenant
        self._proven.put(sender, None)
        if exchange.method != "POST" or request.operation not in OPERATIONS:
            raise errors.InvalidArgument(f"Holdfast supports only {', '.join(OPERATIONS)}")
        await self._slots.take(key.tenant)
        held.callback(self._slots.give_back, key.tenant)
        caller = Caller(key.tenant, key.token, exchange.host)
        facts = {"operation": request.operation, "region": signature.region}
        return (await held.enter_async_context(self._workers.call(caller, facts, body)))[1]

    async def _reserve(self, exchange: Exchange, owner: str, held: AsyncExitStack) -> None:
        declared = int(exchange.headers.get("content-length", 0))
        size = _BODY_BYTES_MAX if "transfer-encoding" in exchange.headers else declared
        if size > _SMALL_BODY_BYTES:
            memory = Reservation(self._bodies, owner)
            held.callback(memory.resize, 0)
            try:
                await asyncio.wait_for(memory.take(min(size, _BODY_BYTES_MAX)), _ADMISSION_S)
            except TimeoutError:
                raise errors.Busy(
                    "the tenant has used its share of the gateway's memory for requests: retry"
                ) from None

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
        exchange, key_id = request.exchange, request.key_id
        if isinstance(error, errors.Unauthenticated):
            if request.tenant:
                self._keys.forget(key_id)
            else:
                reason = error.details.get("reason", "InvalidAccessKeyId")
                refusal = Refusal(exchange.host, key_id, action=request.operation, reason=reason)
                self._refusals.add(refusal)
        request.is_fault = status >= 500 and not has_lost_worker(error)
        if isinstance(error, errors.HoldfastError):
            message = shortened(error.message.encode(errors="replace").decode(), 2048)
        else:
            message = "internal error in the gateway: see its log"
        if status == 500:
            _LOG.error("request failed", operation=request.operation, exc_info=error)
        body = json.dumps({"message": message}).encode()
        return Response(status, {"x-amzn-ErrorType": request.code}, body)


def serve(config: GatewayConfig, ready_path: Path | None = None, memory_bytes: int = 0) -> None:
    """Runs the gateway until SIGTERM or SIGINT. A tenant's caches default to half its memory."""
    cache_mib = os.environ.get(_CACHE_VARIABLE, "")
    cache_bytes = int(cache_mib) << 20 if cache_mib.isdecimal() else 0
    memory_bytes = memory_bytes or max(WORKER_MEMORY_BYTES, 4 * cache_bytes)
    for name, value in (_LANCE_SETTINGS | {_CACHE_VARIABLE: memory_bytes // 4 >> 20}).items():
        os.environ.setdefault(name, str(value))
    process.run(
        "vectors",
        lambda: VectorGateway(config, memory_bytes),
        ready_path,
        config.upstream,
        config.listener.has_tls,
    )
