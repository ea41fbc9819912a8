"""The vector gateway: authenticates each request, and runs it in its tenant's worker process."""

from __future__ import annotations

import asyncio
import hashlib
import json
import os
import time
from contextlib import AsyncExitStack
from urllib.parse import parse_qsl

from holdfast import errors
from holdfast_gateways.runtime import sigv4
from holdfast_gateways.runtime.call_slots import Budget, QueuedCallSlots, Reservation
from holdfast_gateways.runtime.config import GatewayConfig
from holdfast_gateways.runtime.gateway import ADMISSION_S
from holdfast_gateways.runtime.http_gateway import HttpGateway, Record
from holdfast_gateways.runtime.key_lookup import KnownKey
from holdfast_gateways.runtime.refusals import Refusal
from holdfast_gateways.runtime.tenant_workers import Caller, TenantWorkers
from holdfast_gateways.vectors.operations import OPERATIONS, handle
from holdfast_kvstore.runtime.http import Exchange, Response
from holdfast_kvstore.runtime.lru import LruCache
from holdfast_kvstore.text import shortened

_LIBRARIES = ["pyarrow.compute"]  # Preloaded for workers. Lance is not, as it cannot fork.
WORKER_MEMORY_BYTES = 8 << 30
_BODY_BYTES_MAX = 20 << 20
_BODIES_BYTES = 512 << 20
_SMALL_BODY_BYTES = 128 << 10
"""A body up to this size needs no reserved memory: any connection can buffer that much."""
_PROVEN_MAX = 4096
_CACHE_VARIABLE = "HOLDFAST_VECTOR_CACHE_MIB"
_LANCE_SETTINGS = {
    "LANCE_DEFAULT_BATCH_SIZE": 1024,
    "LANCE_DEFAULT_IO_BUFFER_SIZE": 256 << 20,
    "LANCE_FTS_NUM_SHARDS": 1,
    "LANCE_FTS_PARTITION_SIZE": 256,
}
"""Lance's settings. Batches are small, because a query waits for the batches of an index build."""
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
"""The HTTP status and the error code for each class of error. The first matching row applies."""


def _denial(reason: str, message: str, **_: str) -> errors.Unauthenticated:
    return errors.Unauthenticated(message, reason=reason)


class _Signature(sigv4.Signature):
    service, error = "s3vectors", _denial


class VectorGateway(HttpGateway):
    """A server of the S3 Vectors API."""

    name = "vectors"

    def __init__(self, config: GatewayConfig, memory_bytes: int = WORKER_MEMORY_BYTES) -> None:
        super().__init__(config)
        self._workers = TenantWorkers(handle, self.upstream, config, memory_bytes, _LIBRARIES)
        self._body_slots = QueuedCallSlots(config.calls_max, ADMISSION_S)
        self._bodies = Budget(min(_BODIES_BYTES, max(memory_bytes // 16, 3 * _BODY_BYTES_MAX)))
        self._proven: LruCache[tuple[str, str], None] = LruCache(_PROVEN_MAX)
        """The key ids and addresses that have lately sent a valid signature."""

    def listen(self) -> str:
        self.keys.check()
        self.run(self._workers.pool.start, self._workers.pool.stop)
        return super().listen()

    def common_headers(self) -> dict[str, str]:
        return {"Content-Type": "application/json"}

    def error_response(self, record: Record, error: Exception) -> tuple[str, Response]:
        status, code = next(row[1:] for row in _ERRORS if isinstance(error, row[0]))
        message = shortened(str(error).encode(errors="replace").decode(), 2048)
        body = json.dumps({"message": message}).encode()
        return code, Response(status, {"x-amzn-ErrorType": code}, body)

    async def handle(self, record: Record) -> Response:
        exchange, key_id = record.exchange, ""
        if exchange.path[1:] in OPERATIONS:
            record.operation = exchange.path[1:]
        try:
            if "authorization" not in exchange.headers:
                raise _denial(
                    "AccessDenied", "there is no anonymous access: sign with an access key"
                )
            signature = _Signature(exchange.headers, time.time())
            key_id = signature.key_id
            return await self._run(record, signature, await self.keys.find(key_id))
        except errors.Unauthenticated as error:
            if record.tenant:
                self.keys.forget(key_id)
            else:
                reason = error.details.get("reason", "InvalidAccessKeyId")
                refusal = Refusal(exchange.host, key_id, action=record.operation, reason=reason)
                self.refusals.add(refusal)
            raise

    async def _run(self, record: Record, signature: _Signature, key: KnownKey) -> Response:
        exchange, held = record.exchange, record.held
        # Until the body is verified, anyone could be claiming this key's id. So a sender without an
        # earlier valid signature gets separate limits, and cannot use up those of the tenant.
        sender = (key.id, exchange.host)
        owner = key.tenant if sender in self._proven else f"{key.tenant} (claimed)"
        await self._body_slots.take(owner)
        try:
            await self._reserve(exchange, owner, held)
            body = await self._read_signed(exchange, signature, key)
        finally:
            self._body_slots.give_back(owner)
        record.tenant = key.tenant
        self._proven.put(sender, None)
        if exchange.method != "POST" or record.operation not in OPERATIONS:
            raise errors.InvalidArgument(f"Holdfast supports only {', '.join(OPERATIONS)}")
        await self.admit(held, key.tenant)
        caller = Caller(key.tenant, key.token, exchange.host)
        facts = {"operation": record.operation, "region": signature.region}
        return (await held.enter_async_context(self._workers.call(caller, facts, body)))[1]

    async def _reserve(self, exchange: Exchange, owner: str, held: AsyncExitStack) -> None:
        declared = int(exchange.headers.get("content-length", 0))
        size = _BODY_BYTES_MAX if "transfer-encoding" in exchange.headers else declared
        if size > _SMALL_BODY_BYTES:
            memory = Reservation(self._bodies, owner)
            held.callback(memory.resize, 0)
            try:
                await asyncio.wait_for(memory.take(min(size, _BODY_BYTES_MAX)), ADMISSION_S)
            except TimeoutError:
                raise errors.Busy(
                    "the tenant has used its share of the gateway's memory for requests: retry"
                ) from None

    async def _read_signed(self, exchange: Exchange, signature: _Signature, key: KnownKey) -> bytes:
        if (body := await exchange.read_all(_BODY_BYTES_MAX)) is None:
            raise errors.InvalidArgument(f"a request may have at most {_BODY_BYTES_MAX} bytes")
        if exchange.path.startswith("/tags/"):  # Tag requests sign their paths in another form.
            raise errors.InvalidArgument("Holdfast does not support tags")
        query, digest = parse_qsl(exchange.query, keep_blank_values=True), hashlib.sha256(body)
        signature.check(key.secret, exchange.method, exchange.path, query, digest.hexdigest)
        return body


def size_caches(memory_bytes: int) -> int:
    """Sets the workers' environment variables, and returns the memory for all workers. By default,
    each tenant's cache gets a quarter of it."""
    cache_mib = os.environ.get(_CACHE_VARIABLE, "")
    cache_bytes = int(cache_mib) << 20 if cache_mib.isdecimal() else 0
    memory_bytes = memory_bytes or max(WORKER_MEMORY_BYTES, 4 * cache_bytes)
    for name, value in (_LANCE_SETTINGS | {_CACHE_VARIABLE: memory_bytes // 4 >> 20}).items():
        os.environ.setdefault(name, str(value))
    # A tenant's text index could otherwise make Lance load a dictionary of this host.
    os.environ["LANCE_LANGUAGE_MODEL_HOME"] = os.devnull
    return memory_bytes
