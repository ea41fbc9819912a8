"""Accepts connections, and serves them on an event loop in a thread of its own."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from threading import Event, Thread
from time import monotonic
from typing import Protocol, TypeVar, cast

import structlog
import uvloop

from holdfast_kvstore.errors import Unavailable
from holdfast_kvstore.security.reloading import Reloading
from holdfast_kvstore.security.tls_files import server_context
from holdfast_kvstore.settings.addresses import split_address

_BACKLOG = 1024
_HANDSHAKE_S_MAX = 10.0
_PAUSE_S = 0.05
_LOG = structlog.get_logger("server")
T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class ConnectionLimits:
    """The limits on a server's connections, and their timeouts."""

    connections_max: int = 1024
    """At this limit, a new connection replaces the longest-idle one, or waits until one is idle."""
    stall_s: float = 60.0
    """The timeout for an idle client, for a request's head, and for a body without progress."""
    grace_s: float = 5.0
    """How long requests in progress may continue after `stop`."""


class Endpoint(Protocol):
    """Where a server listens, and with which certificate."""

    @property
    def address(self) -> str:
        """`host:port`. Port 0 picks a free port."""

    def follow_key_pair(self, convert: Callable[[bytes, bytes], T]) -> Reloading[T] | None:
        """Returns `convert(key, chain)`, reloaded when the PEM files change. None without TLS."""


@dataclass(frozen=True, slots=True)
class PlainEndpoint:
    """An endpoint without TLS."""

    address: str

    def follow_key_pair(self, convert: Callable[[bytes, bytes], T]) -> None:
        """Returns None, because the endpoint has no certificate."""


class Connection(Protocol):
    """What the server needs of a connection, which is also an asyncio protocol."""

    @property
    def is_idle(self) -> bool:
        """Whether it may be closed to make room for another."""

    @property
    def deadline_s(self) -> float:
        """The connection's deadline. A full server closes the idle connection with the earliest."""

    async def serve(self) -> None:
        """Handles requests until the connection ends."""

    def check_deadline(self, now_s: float) -> None:
        """Closes the connection if the client has kept it waiting for too long."""

    def stop(self) -> None:
        """Closes the connection after the requests in progress."""

    def abort(self) -> None:
        """Closes the connection at once."""


class SocketServer:
    """A TCP server with optional TLS. Raises ConfigInvalid for the listener's TLS files.

    Args:
        listener: Where to listen.
        connect: Returns the connection for a peer's `host:port`.
        limits: The connection limit and the timeouts.
        alpn: The protocols that TLS negotiates, if any.
    """

    def __init__(
        self,
        listener: Endpoint,
        connect: Callable[[str], Connection],
        limits: ConnectionLimits,
        alpn: tuple[str, ...] = (),
    ) -> None:
        self._listener = listener
        self._connect = connect
        self._limits = limits
        self._tls = listener.follow_key_pair(partial(server_context, alpn))
        self._tasks: set[asyncio.Task[None]] = set()
        """One task for each socket, including those in a TLS handshake."""
        self._connections: set[Connection] = set()
        self._stopping = asyncio.Event()
        self._loop: asyncio.AbstractEventLoop
        self._thread: Thread

    @property
    def connections(self) -> int:
        return len(self._tasks)

    @property
    def is_tls(self) -> bool:
        return self._tls is not None

    def start(self, listening: socket.socket | None = None, *, shares_port: bool = False) -> str:
        """Starts to serve, and returns the address. Raises Unavailable if it cannot listen.

        Args:
            listening: A socket that listens on the address already. The server closes it.
            shares_port: Whether other processes listen on the same port.
        """
        address = self._listener.address
        host, port = split_address(address)
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        try:
            if listening is None:
                listening = socket.create_server(
                    (host, port), family=family, backlog=_BACKLOG, reuse_port=shares_port
                )
        except OSError as error:
            raise Unavailable(f"cannot listen on {address}: {error.strerror}") from None
        listening.setblocking(False)
        self._loop = uvloop.new_event_loop()
        self._thread = Thread(target=self._run, args=(listening,), name="server-loop", daemon=True)
        self._thread.start()
        return f"{address.rpartition(':')[0]}:{listening.getsockname()[1]}"

    def responds(self, timeout_s: float) -> bool:
        """Returns whether the event loop runs a new callback within `timeout_s`."""
        has_run = Event()
        with contextlib.suppress(RuntimeError):  # The loop has ended.
            self._loop.call_soon_threadsafe(has_run.set)
        return has_run.wait(timeout_s)

    def stop(self, timeout_s: float | None = None) -> None:
        """Refuses new requests, and cancels those that outlast the grace period.

        `timeout_s` bounds the wait for a handler that blocks the loop.
        """
        if self._thread.is_alive():
            self._loop.call_soon_threadsafe(self._stopping.set)
            self._thread.join(timeout_s)

    def _run(self, listening: socket.socket) -> None:
        with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
            runner.run(self._serve(listening))

    async def _serve(self, listening: socket.socket) -> None:
        watching = asyncio.create_task(self._watch_deadlines())
        with listening:
            accepting = asyncio.create_task(self._accept(listening))
            await self._stopping.wait()
            accepting.cancel()
            await asyncio.wait([accepting])
        for connection in list(self._connections):
            connection.stop()
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=self._limits.grace_s)
        watching.cancel()  # The runner cancels the remaining connections.

    async def _accept(self, listening: socket.socket) -> None:
        while True:
            await self._wait_for_client(listening)
            try:
                accepted, address = listening.accept()
            except BlockingIOError:
                continue
            except OSError as error:
                _LOG.warning("cannot accept a connection", reason=error.strerror)
                await asyncio.sleep(1)
                continue
            with contextlib.ExitStack() as cleanup:
                cleanup.enter_context(accepted)
                await self._make_room()
                cleanup.pop_all()
            task = asyncio.create_task(self._serve_one(accepted, f"{address[0]}:{address[1]}"))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def _wait_for_client(self, listening: socket.socket) -> None:
        """Waits for a connection. `sock_accept` is avoided, as cancelling it can leak a socket."""
        readable = asyncio.Event()
        self._loop.add_reader(listening.fileno(), readable.set)
        try:
            await readable.wait()
        finally:
            self._loop.remove_reader(listening.fileno())

    async def _make_room(self) -> None:
        while len(self._tasks) >= self._limits.connections_max:
            if idle := [each for each in self._connections if each.is_idle]:
                oldest = min(idle, key=lambda each: each.deadline_s)
                self._connections.remove(oldest)
                oldest.abort()
                return
            await asyncio.wait(self._tasks, timeout=_PAUSE_S, return_when=asyncio.FIRST_COMPLETED)

    async def _serve_one(self, accepted: socket.socket, peer: str) -> None:
        stall_s = self._limits.stall_s
        connection = self._connect(peer)
        protocol = cast("asyncio.Protocol", connection)
        handshake_s = None if self._tls is None else min(stall_s, _HANDSHAKE_S_MAX)
        context = None if self._tls is None else self._tls.current()
        try:
            accepted.setblocking(False)
            accepted.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            await self._loop.connect_accepted_socket(
                lambda: protocol, accepted, ssl=context, ssl_handshake_timeout=handshake_s
            )
        except OSError:  # The handshake failed, or the client has gone.
            accepted.close()
            return
        self._connections.add(connection)
        try:
            await connection.serve()
        finally:
            self._connections.discard(connection)

    async def _watch_deadlines(self) -> None:
        while True:
            await asyncio.sleep(min(1.0, self._limits.stall_s / 4))
            now_s = monotonic()
            for connection in list(self._connections):
                connection.check_deadline(now_s)
