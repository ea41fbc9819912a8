"""Passes connections on to the gRPC server, because grpcio cannot take over an accepted socket."""

from __future__ import annotations

import asyncio
import itertools
import socket
from typing import cast

_FLUSH_S = 10.0
"""How long one end may take to read what the other had sent before it closed."""


class Relay:
    """Copies bytes both ways, TLS included. `name` is gRPC's abstract Unix socket."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._numbers = itertools.count()
        self._peers: dict[str, str] = {}

    def peer_of(self, grpc_peer: str) -> str | None:
        """Returns the caller's real address, given the one that gRPC has seen."""
        return self._peers.get(grpc_peer)

    async def run(self, outer: socket.socket, received: bytes, peer: str) -> None:
        """Returns when the connection has ended. `received` was read from `outer` already."""
        loop, own_name = asyncio.get_running_loop(), f"{self._name}-{next(self._numbers)}"
        seen_as, ends = f"unix-abstract:{own_name}", (_End(), _End())
        ends[0].other, ends[1].other = ends[1], ends[0]
        inner = socket.socket(socket.AF_UNIX)
        self._peers[seen_as] = peer
        try:
            inner.setblocking(False)
            inner.bind(f"\0{own_name}")
            inner.connect(f"\0{self._name}")
            inner.sendall(received)
            await loop.connect_accepted_socket(lambda: ends[0], outer)
            await loop.create_unix_connection(lambda: ends[1], sock=inner)
            for end in ends:
                end.start()
            lost = [end.lost for end in ends]
            await asyncio.wait(lost, return_when=asyncio.FIRST_COMPLETED)
            for end in ends:
                end.transport.close()
            await asyncio.wait(lost, timeout=_FLUSH_S)
        finally:
            del self._peers[seen_as]
            for end in ends:
                end.abort()
            inner.close()


class _End(asyncio.Protocol):
    other: _End
    transport: asyncio.Transport

    def __init__(self) -> None:
        self.lost = asyncio.get_running_loop().create_future()
        self._early: bytes | None = b""
        """What has arrived before both ends were connected."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)

    def start(self) -> None:
        early, self._early = self._early, None
        if early:
            self.transport.resume_reading()
            self.data_received(early)

    def data_received(self, data: bytes) -> None:
        if self._early is not None:
            self._early += data
            self.transport.pause_reading()
        elif not self.other.transport.is_closing():
            self.other.transport.write(data)

    def pause_writing(self) -> None:
        if not self.other.transport.is_closing():
            self.other.transport.pause_reading()

    def resume_writing(self) -> None:
        if not self.other.transport.is_closing():
            self.other.transport.resume_reading()

    def connection_lost(self, exc: Exception | None) -> None:
        self.lost.set_result(None)

    def abort(self) -> None:
        if hasattr(self, "transport"):
            self.transport.abort()
