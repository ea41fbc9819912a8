"""Runs each tenant's HTTP requests in a separate process, within a shared memory limit.

A small file can make a parser allocate any amount of memory, so the gateway itself parses neither a
tenant's files nor its requests. A worker runs its calls concurrently, so that they share caches and
commits. Each call has its own socket, on which each side sends a line of JSON and then a body.
"""

from __future__ import annotations

import asyncio
import json
import os
import socket
import time
from collections.abc import AsyncIterator, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

import structlog

from holdfast import Cluster, on_behalf_of
from holdfast.errors import HoldfastError, Internal, OutcomeUnknown
from holdfast_gateways.runtime.client import Client
from holdfast_gateways.runtime.client_cache import SWEEP_S, ClientCache
from holdfast_gateways.runtime.config import GatewayConfig, Upstream
from holdfast_gateways.runtime.process import WorkerProcess
from holdfast_kvstore.errors import from_wire
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.runtime.forking.client import preload
from holdfast_kvstore.runtime.http import Disconnected, Response
from holdfast_kvstore.runtime.jobs import Jobs
from holdfast_kvstore.text import shortened

Facts = dict[str, Any]
Handler = Callable[[Client, Facts, bytes], tuple[Facts, bytes]]
"""Runs in a worker. It takes a request's JSON fields and body, and returns those of the reply."""
_PIECE_BYTES = 256 << 10
_MESSAGE_BYTES_MAX = 2048
_CALL_S_MAX = 300.0
_WATCH_S = 0.02
_EXIT_S = 5.0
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


class _Worker:
    def __init__(self) -> None:
        self.control, self._theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        """Passes each call's socket to the worker. The sockets queue here until it starts."""
        self.control.setblocking(False)
        self.calls = 0
        self.used_s = 0.0
        self.end_reason = ""
        self._started: WorkerProcess | None = None

    def start(self, work: Callable[[int], None], modules: Sequence[str]) -> None:
        with self._theirs:
            try:
                self._started = WorkerProcess(work, self._theirs.fileno(), modules)
            except OSError as error:
                _LOG.error("cannot start a worker", reason=repr(error))

    def connect(self) -> socket.socket:
        ours, theirs = socket.socketpair()
        with theirs, suppress(OSError):  # If this fails, the call finds its socket closed.
            socket.send_fds(self.control, [b"c"], [theirs.fileno()])
        ours.setblocking(False)
        return ours

    def has_ended(self) -> bool:
        with suppress(OSError):
            return not self.control.recv(1)
        return False

    def memory_bytes(self) -> int:
        return self._started.memory_bytes() if self._started else 0

    def kill(self) -> None:
        if self._started:
            self._started.process.kill()

    def reap(self) -> None:
        self.kill()  # The process may have started since `_end` tried to kill it.
        if self._started:
            self._started.process.has_exited(_EXIT_S)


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
        self._modules = [__name__, handler.__module__, *libraries]
        self._token = upstream.token
        self._work = partial(
            _work, handler, replace(upstream, token=None), config.calls_max, config.clients_max
        )
        self._workers_max, self._memory_bytes = config.clients_max, memory_bytes
        self._workers: dict[str, _Worker] = {}
        self._starter = ThreadPoolExecutor(1, "gateway-workers")
        """One thread that starts and reaps processes, so that these steps stay in order."""
        self._watching: asyncio.Task[None] | None = None

    def start(self) -> None:
        preload(self._modules)

    def stop(self) -> None:
        """Kills the workers. Call it when the event loop has ended."""
        for tenant, worker in list(self._workers.items()):
            self._end(tenant, worker, "the gateway has stopped")
        self._starter.shutdown()

    @asynccontextmanager
    async def call(
        self, caller: Caller, facts: Facts, body: bytes
    ) -> AsyncIterator[tuple[Facts, Response]]:
        """Runs the handler in the tenant's worker, and yields the reply's JSON fields and body.

        A large body stays in the worker until the client reads it. Raises the handler's errors, and
        OutcomeUnknown if the worker ends.
        """
        worker, token = self._worker_of(caller.tenant), self._token() if self._token else ""
        head = _line([caller.key, caller.host, token, facts, len(body)])
        worker.calls += 1
        try:
            with worker.connect() as channel:
                line, first = await self._ask(caller.tenant, worker, channel, head, body)
                error, facts, size = json.loads(line)
                if error:
                    raise from_wire(error[0], error[1], {})
                content = first if len(first) == size else _pieces(channel, first, size)
                yield facts, Response(200, {"Content-Length": str(size)}, content)
        finally:
            worker.calls -= 1
            worker.used_s = time.monotonic()

    async def _ask(
        self, tenant: str, worker: _Worker, channel: socket.socket, *request: bytes
    ) -> tuple[bytes, bytes]:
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
            self._end(tenant, worker, f"a request has taken more than {_CALL_S_MAX:g} s")
        except OSError:
            pass
        self._end(tenant, worker, "it has crashed")
        raise OutcomeUnknown(
            f"the gateway's process for this tenant has ended, because {worker.end_reason}: a file "
            "may be damaged, or too many large requests ran at once. "
            "A change may have been applied",
            reason=Reason.WORKER_ENDED,
        )

    def _worker_of(self, tenant: str) -> _Worker:
        if (worker := self._workers.get(tenant)) is not None and worker.has_ended():
            self._end(tenant, worker, "it has crashed")
        if tenant not in self._workers:
            self._workers[tenant] = _Worker()
            self._starter.submit(self._workers[tenant].start, self._work, self._modules)
        self._watching = self._watching or asyncio.create_task(self._watch())
        return self._workers[tenant]

    async def _watch(self) -> None:
        while True:
            await asyncio.sleep(_WATCH_S)
            sizes = {tenant: worker.memory_bytes() for tenant, worker in self._workers.items()}
            total_bytes, share_bytes = sum(sizes.values()), self._memory_bytes // 2
            # Kill the workers over their own limit first, then the longest idle, then the largest.
            order = sorted(
                (
                    sizes[tenant] <= share_bytes,
                    it.calls > 0,
                    -sizes[tenant] if it.calls else it.used_s,
                    tenant,
                )
                for tenant, it in self._workers.items()
            )
            for is_within_share, is_busy, _, tenant in order:
                if not is_within_share:
                    reason = f"it needs more than {share_bytes >> 20} MiB of memory"
                elif total_bytes > self._memory_bytes:
                    reason = f"all tenants together need more than {self._memory_bytes >> 20} MiB"
                elif not is_busy and len(self._workers) > self._workers_max:
                    reason = "other tenants need its place"
                else:
                    break
                self._end(tenant, self._workers[tenant], reason)
                total_bytes -= sizes[tenant]

    def _end(self, tenant: str, worker: _Worker, reason: str) -> None:
        if self._workers.get(tenant) is worker:
            del self._workers[tenant]
            worker.end_reason = reason
            worker.control.close()
            worker.kill()
            self._starter.submit(worker.reap)
            log = _LOG.warning if worker.calls else _LOG.info
            log("ended a tenant's worker", tenant=tenant, reason=reason)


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
    handler: Handler, upstream: Upstream, calls_max: int, clients_max: int, descriptor: int
) -> None:
    control = socket.socket(fileno=descriptor)
    server = CallServer(handler, upstream, clients_max)
    Jobs().every("sweep", server.clients.sweep, SWEEP_S)
    threads = ThreadPoolExecutor(calls_max, "gateway-call")
    control.setblocking(True)
    while descriptors := socket.recv_fds(control, 1, 1)[1]:
        threads.submit(server.serve, socket.socket(fileno=descriptors[0]))
    os._exit(0)
