"""Accepts connections, and tells by their first bytes which protocol they speak."""

from __future__ import annotations

import asyncio
import errno
import resource
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress

import structlog

from holdfast_kvstore.metadata.frames import (
    PLAIN_PREFACE,
    PREFACE_BYTES,
    TLS_PREFACE,
    may_be_preface,
)
from holdfast_kvstore.settings.addresses import split_address
from holdfast_metanode.raft.channels import tune
from holdfast_metanode.server.framed import AUTHENTICATION_S, FramedConnection, FramedServer
from holdfast_metanode.server.relay import Relay

_LOG = structlog.get_logger("server")
_BACKLOG = 4096
_ACCEPTS_PER_TURN_MAX = 64
_DESCRIPTORS_MAX = 1 << 18
_DESCRIPTORS_KEPT = 256
"""The file descriptors reserved for the log, the store and this member's own connections."""
_DESCRIPTORS_PER_CONNECTION = 3
"""The file descriptors that a connection relayed to gRPC needs."""
_PAUSE_S = 0.1


def raise_descriptor_limit() -> None:
    """Raises the limit on open files to the hard limit, but not above `_DESCRIPTORS_MAX`."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, min(hard, _DESCRIPTORS_MAX)), hard))


def bind(address: str) -> list[socket.socket]:
    """Returns a listening socket for each IP address of `host:port`. Raises OSError."""
    host, port = split_address(address)
    if host in ("0.0.0.0", "::") and socket.has_dualstack_ipv6():
        both = socket.create_server(
            ("::", port), family=socket.AF_INET6, backlog=_BACKLOG, dualstack_ipv6=True
        )
        return [both]
    sockets: list[socket.socket] = []
    failure = OSError()
    found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    for family, (ip, _, *scope) in dict.fromkeys((it[0], it[4]) for it in found):
        try:
            place = (ip, port, *scope)
            sockets.append(socket.create_server(place, family=family, backlog=_BACKLOG))
            port = sockets[0].getsockname()[1]
        except OSError as error:
            failure = error
    # Tolerate other errors: a host name may also resolve to an IP version that this machine lacks.
    if not sockets or failure.errno == errno.EADDRINUSE:
        for each in sockets:
            each.close()
        raise failure
    return sockets


class Listener:
    """Serves the sockets of `bind`. `tls` returns the context for a new connection, if any."""

    def __init__(
        self,
        sockets: list[socket.socket],
        framed: FramedServer,
        relay: Relay,
        tls: Callable[[], ssl.SSLContext] | None,
    ) -> None:
        self._sockets = sockets
        self._framed = framed
        self._relay = relay
        self._tls = tls
        self._loop = asyncio.get_running_loop()
        self._tasks: set[asyncio.Task[None]] = set()
        limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
        self._descriptors_max = limit - min(_DESCRIPTORS_KEPT, limit // 2)
        self._is_full = False

    def start(self) -> None:
        for each in self._sockets:
            each.setblocking(False)
            self._loop.add_reader(each, self._accept, each)

    def stop_accepting(self) -> None:
        """Closes the port. Open connections go on."""
        self._pause()
        for each in self._sockets:
            each.close()
        self._sockets = []

    async def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _pause(self) -> None:
        for each in self._sockets:
            self._loop.remove_reader(each)

    def _accept(self, listening: socket.socket) -> None:
        for _ in range(_ACCEPTS_PER_TURN_MAX):
            try:
                accepted, address = listening.accept()
            except (BlockingIOError, ConnectionError):
                return
            except OSError as error:
                _LOG.warning("cannot accept a connection", error=str(error))
                self._pause()
                self._loop.call_later(_PAUSE_S, self.start)
                return
            if not self._has_room():
                accepted.close()
                continue
            task = self._loop.create_task(self._serve(accepted, _peer(*address[:2])))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    def _has_room(self) -> bool:
        framed = len(self._framed.connections)
        used = framed + _DESCRIPTORS_PER_CONNECTION * (len(self._tasks) - framed)
        was_full, self._is_full = self._is_full, used >= self._descriptors_max
        if self._is_full and not was_full:
            _LOG.warning(
                "refusing connections: raise the limit of open files", connections=len(self._tasks)
            )
        return not self._is_full

    async def _serve(self, accepted: socket.socket, peer: str) -> None:
        with accepted, suppress(OSError):  # OSError includes timeouts and TLS failures.
            accepted.setblocking(False)
            tune(accepted)
            async with asyncio.timeout(AUTHENTICATION_S):
                first = await self._first_bytes(accepted)
            if first not in (PLAIN_PREFACE, TLS_PREFACE):
                if first:
                    await self._relay.run(accepted, first, peer)
                return
            context = None if self._tls is None else self._tls()
            own = PLAIN_PREFACE if context is None else TLS_PREFACE
            accepted.sendall(own)
            if first == own:
                await self._serve_frames(accepted, peer, context)

    async def _first_bytes(self, accepted: socket.socket) -> bytes:
        """Reads no more bytes than the preface has, so that the bytes after it can go to TLS."""
        first = b""
        while len(first) < PREFACE_BYTES and may_be_preface(first):
            if not (more := await self._loop.sock_recv(accepted, PREFACE_BYTES - len(first))):
                return b""
            first += more
        return first

    async def _serve_frames(
        self, accepted: socket.socket, peer: str, tls: ssl.SSLContext | None
    ) -> None:
        connection = FramedConnection(self._framed, peer)
        transport, _ = await self._loop.connect_accepted_socket(
            lambda: connection,
            accepted,
            ssl=tls,
            ssl_handshake_timeout=AUTHENTICATION_S if tls else None,
        )
        try:
            await connection.lost
        finally:
            transport.abort()


def _peer(host: str, port: int) -> str:
    if "." in host:
        return f"ipv4:{host.removeprefix('::ffff:')}:{port}"
    return f"ipv6:%5B{host}%5D:{port}"
