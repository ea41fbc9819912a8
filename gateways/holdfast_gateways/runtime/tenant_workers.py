"""Runs each tenant's HTTP requests in a separate process, within a shared memory limit.

The gateway itself parses neither a tenant's files nor its requests. A worker runs its calls
concurrently, so that they share caches and commits. Each call has its own socket, on which each
side sends a line of JSON and then a body.
"""

from __future__ import annotations

import asyncio
import json
import os
import socket
from collections.abc import AsyncIterator, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from multiprocessing.connection import Connection
from typing import Any

import structlog

from holdfast import Cluster, on_behalf_of
from holdfast.errors import DeadlineExceeded, HoldfastError, Internal, OutcomeUnknown
from holdfast_gateways.runtime.client import Client
from holdfast_gateways.runtime.client_cache import SWEEP_S, ClientCache
from holdfast_gateways.runtime.config import GatewayConfig, Upstream
from holdfast_gateways.runtime.process_pool import CRASHED, PoolLimits, ProcessPool, Worker
from holdfast_kvstore.errors import from_wire
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.runtime.http import Disconnected, Response
from holdfast_kvstore.runtime.jobs import Jobs
from holdfast_kvstore.text import shortened

Facts = dict[str, Any]
Handler = Callable[[Client, Facts, bytes], tuple[Facts, bytes]]
"""Runs in a worker. It takes a request's JSON fields and body, and returns those of the reply."""
_PIECE_BYTES = 256 << 10
_MESSAGE_BYTES_MAX = 2048
_CALL_S_MAX = 300.0
_LOG = structlog.get_logger("gateway")


def has_lost_worker(error: Exception) -> bool:
    """Whether a worker has ended during a call, most likely because of its own tenant."""
    return isinstance(error, OutcomeUnknown) and error.reason is Reason.WORKER_ENDED


@dataclass(frozen=True, slots=True)
class Caller:
    """An authenticated key at one address."""

    tenant: str
    key: str = field(repr=False)
    host: str


class TenantWorkers:
    """The worker processes of one gateway, for one event loop.

    A worker is killed if it uses over half of `memory_bytes`. If all workers together exceed
    `memory_bytes`, idle ones are killed first, then the largest. The handler's module and
    `libraries` are loaded only once for all workers.
    """

    def __init__(
        self,
        handler: Handler,
        upstream: Upstream,
        config: GatewayConfig,
        memory_bytes: int,
        libraries: Sequence[str] = (),
    ) -> None:
        self._token = upstream.token
        work = partial(
            _work, handler, replace(upstream, token=None), config.calls_max, config.clients_max
        )
        limits = PoolLimits(memory_bytes // 2, config.clients_max, total_bytes=memory_bytes)
        modules = [__name__, handler.__module__, *libraries]
        self.pool = ProcessPool(work, modules, limits, is_shared=True)

    @asynccontextmanager
    async def call(
        self, caller: Caller, facts: Facts, body: bytes
    ) -> AsyncIterator[tuple[Facts, Response]]:
        """Runs the handler in the tenant's worker, and yields the reply's JSON fields and body.

        A large body stays in the worker until the client reads it. Raises the handler's errors, and
        OutcomeUnknown if the worker ends.
        """
        token = self._token() if self._token else ""
        head = _line([caller.key, caller.host, token, facts, len(body)])
        with self.pool.lease(caller.tenant) as worker, _connect(worker) as channel:
            line, first = await _ask(worker, channel, head, body)
            error, facts, size = json.loads(line)
            if error:
                raise from_wire(error[0], error[1], {})
            content = first if len(first) == size else _pieces(channel, first, size)
            yield facts, Response(200, {"Content-Length": str(size)}, content)


async def _ask(worker: Worker, channel: socket.socket, *request: bytes) -> tuple[bytes, bytes]:
    loop, received = asyncio.get_running_loop(), b""
    try:
        async with asyncio.timeout(_CALL_S_MAX):
            # Skip an empty body: the worker may already have responded and closed.
            for part in filter(None, request):
                await loop.sock_sendall(channel, part)
            while piece := await loop.sock_recv(channel, _PIECE_BYTES):
                line, is_whole, first = (received := received + piece).partition(b"\n")
                if is_whole:
                    return line, first
    except TimeoutError:
        worker.kill(DeadlineExceeded(f"a request has taken more than {_CALL_S_MAX:g} s"))
    except OSError:
        pass
    cause = worker.kill(Internal(CRASHED)).message
    raise OutcomeUnknown(
        f"the gateway's process for this tenant has ended, because {cause}: a file may be damaged, "
        "or too many large requests ran at once. A change may have been applied",
        reason=Reason.WORKER_ENDED,
    )


def _connect(worker: Worker) -> socket.socket:
    """Returns a socket for one call, and passes its other end to the worker."""
    ours, theirs = socket.socketpair()
    control = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM, 0, worker.connection.fileno())
    with theirs, suppress(OSError):  # If this fails, the call finds its socket closed.
        control.setblocking(False)
        socket.send_fds(control, [b"c"], [theirs.fileno()])
    control.detach()
    ours.setblocking(False)
    return ours


def _line(value: object) -> bytes:
    return json.dumps(value).encode() + b"\n"


async def _pieces(channel: socket.socket, first: bytes, size: int) -> AsyncIterator[bytes]:
    yield first
    left = size - len(first)
    while left:
        try:
            async with asyncio.timeout(_CALL_S_MAX):
                piece = await asyncio.get_running_loop().sock_recv(channel, _PIECE_BYTES)
        except OSError:
            raise Disconnected from None
        if not piece:
            raise Disconnected
        left -= len(piece)
        yield piece


class CallServer:
    """The worker's side of calls. Thread-safe."""

    def __init__(self, handler: Handler, upstream: Upstream, clients_max: int) -> None:
        self._handler, self._upstream, self._token = handler, upstream, ""
        self.clients = ClientCache(self._connect, clients_max)

    def serve(self, channel: socket.socket) -> None:
        with suppress(OSError), channel, channel.makefile("rb") as stream:
            key, host, self._token, facts, size = json.loads(stream.readline())
            if len(body := stream.read(size)) < size:
                return
            failure = None
            try:
                with on_behalf_of(host), self.clients.lease("", key) as client:
                    facts, body = self._handler(client, facts, body)
            except Exception as error:
                facts, body, failure = {}, b"", _described(error)
            channel.sendall(_line([failure, facts, len(body)]))
            channel.sendall(body)

    def _connect(self, tenant: str, key: str) -> Cluster:
        token = (lambda: self._token) if self._token else None
        return replace(self._upstream, token=token).connect(tenant, key)


def _described(error: Exception) -> tuple[str, str]:
    if not isinstance(error, HoldfastError):
        _LOG.error("request failed", exc_info=error)
        error = Internal("internal error in the gateway: see its log, and report the bug")
    # The message may quote bytes of a file that are not valid UTF-8.
    message = error.message.encode(errors="replace").decode()
    return error.code, shortened(message, _MESSAGE_BYTES_MAX)


def _work(
    handler: Handler, upstream: Upstream, calls_max: int, clients_max: int, connection: Connection
) -> None:
    control = socket.socket(fileno=connection.fileno())
    server = CallServer(handler, upstream, clients_max)
    Jobs().every("sweep", server.clients.sweep, SWEEP_S)
    threads = ThreadPoolExecutor(calls_max, "gateway-call")
    control.setblocking(True)
    while descriptors := socket.recv_fds(control, 1, 1)[1]:
        threads.submit(server.serve, socket.socket(fileno=descriptors[0]))
    os._exit(0)
