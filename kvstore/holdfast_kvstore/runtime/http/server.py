"""Serves HTTP connections."""

from __future__ import annotations

from holdfast_kvstore.runtime.http.connection import Connection, Handler
from holdfast_kvstore.runtime.sockets import ConnectionLimits, Endpoint, SocketServer

HttpLimits = ConnectionLimits


class HttpServer(SocketServer):
    """Calls `handler` for each request. Raises ConfigInvalid for the listener's TLS files.

    The handler runs on the server's event loop, so it must not block. It must call `respond` once.
    """

    def __init__(self, listener: Endpoint, handler: Handler, limits: HttpLimits | None = None):
        limits = limits or HttpLimits()

        def connect(peer: str) -> Connection:
            return Connection(handler, limits.stall_s, peer, self.is_tls)

        super().__init__(listener, connect, limits, ("http/1.1",))
