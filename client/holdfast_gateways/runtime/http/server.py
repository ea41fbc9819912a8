"""Serves HTTP connections."""

from __future__ import annotations

from holdfast_gateways.runtime.config import Listener
from holdfast_gateways.runtime.http.connection import Connection, Handler
from holdfast_gateways.runtime.sockets import ConnectionLimits, SocketServer

HttpLimits = ConnectionLimits


class HttpServer(SocketServer):
    """Calls `handler` for each request. Raises ConfigInvalid for the listener's TLS files.

    The handler runs on the server's event loop, so it must not block. It must call `respond` once.
    """

    def __init__(self, listener: Listener, handler: Handler, limits: HttpLimits | None = None):
        limits = limits or HttpLimits()
        stall_s, is_tls = limits.stall_s, listener.certificate is not None
        super().__init__(
            listener, lambda peer: Connection(handler, stall_s, peer, is_tls), limits, ("http/1.1",)
        )
