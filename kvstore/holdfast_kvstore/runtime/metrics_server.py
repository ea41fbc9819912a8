"""Serves a process's Prometheus metrics over HTTP."""

from __future__ import annotations

import hmac
import socket
import threading
from collections.abc import Iterable
from socketserver import TCPServer, ThreadingMixIn
from typing import Any
from wsgiref.simple_server import WSGIRequestHandler, WSGIServer
from wsgiref.types import StartResponse, WSGIApplication, WSGIEnvironment

from prometheus_client import CollectorRegistry, ProcessCollector, make_wsgi_app
from prometheus_client.registry import Collector

from holdfast_kvstore.errors import FailedPrecondition
from holdfast_kvstore.security.bearer import bearer_token
from holdfast_kvstore.security.secret import Secret, load_secret
from holdfast_kvstore.settings.addresses import is_loopback, split_address

SILENCE_S = 10.0
"""A connection that sends nothing for this long is closed: each has a thread of its own."""
_CONNECTIONS_MAX = 32


def is_private(listen: str, token: str | None) -> bool:
    """Whether only this machine, or only holders of a token, can read an endpoint."""
    return token is not None or is_loopback(split_address(listen)[0])


class MetricsServer:
    """Serves the metrics on every path of one address.

    Args:
        listen: `host:port`. Port 0 picks a free port.
        collector: Provides the samples of each scrape.
        silence_s: How long a connection may send nothing.
        token: "file:PATH" or "env:NAME" of the bearer token that each scrape must present.

    Raises:
        ConfigInvalid: The token cannot be read.
        FailedPrecondition: The address is not available now.
    """

    def __init__(
        self,
        listen: str,
        collector: Collector,
        silence_s: float = SILENCE_S,
        *,
        token: str | None = None,
    ) -> None:
        registry = CollectorRegistry()
        registry.register(collector)
        ProcessCollector(registry=registry)
        app = make_wsgi_app(registry)
        if token is not None:
            app = _requiring(load_secret(token, what="metrics token"), app)
        host, port = split_address(listen)
        try:
            self._server = _Server(host, port, silence_s)
        except OSError as error:
            # Not ConfigInvalid: when a machine starts, the address may not be up yet.
            raise FailedPrecondition(f"metrics.listen {listen}: {error.strerror}") from error
        self._server.set_app(app)
        self._thread = threading.Thread(
            target=self._server.serve_forever, name="metrics", daemon=True
        )
        self._thread.start()
        self.address = f"{listen.rpartition(':')[0]}:{self._server.server_port}"

    def close(self) -> None:
        """Ends within a second."""
        threading.Thread(target=self._server.shutdown, daemon=True).start()
        self._thread.join(1.0)
        self._server.server_close()


def _requiring(token: Secret, app: WSGIApplication) -> WSGIApplication:
    def guarded(environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
        given = (bearer_token(environ.get("HTTP_AUTHORIZATION")) or "").encode("latin-1")
        if any(hmac.compare_digest(given, each.reveal()) for each in token.accepted):
            return app(environ, start_response)
        headers = [("Content-Type", "text/plain"), ("WWW-Authenticate", "Bearer")]
        start_response("401 Unauthorized", headers)
        return [b"send the metrics token in the header `Authorization: Bearer TOKEN`\n"]

    return guarded


class _Handler(WSGIRequestHandler):
    def log_message(self, format: str, *args: Any) -> None:  # noqa: A002
        """Standard error is for the process's JSON log."""

    def handle(self) -> None:
        try:
            super().handle()
        except (TimeoutError, ConnectionError):
            self.close_connection = True


class _Server(ThreadingMixIn, WSGIServer):
    """One thread for each connection. Connections beyond the limit are closed."""

    daemon_threads = True

    def __init__(self, host: str, port: int, silence_s: float) -> None:
        found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
        self.address_family = found[0][0]
        self._silence_s = silence_s
        self._slots = threading.BoundedSemaphore(_CONNECTIONS_MAX)
        super().__init__((str(found[0][4][0]), port), _Handler)

    def server_bind(self) -> None:
        TCPServer.server_bind(self)  # The base class would also wait for a reverse DNS lookup.
        self.server_name, self.server_port = self.socket.getsockname()[:2]
        self.setup_environ()

    def verify_request(self, request: Any, client_address: Any) -> bool:
        request.settimeout(self._silence_s)
        return self._slots.acquire(blocking=False)

    def process_request_thread(self, request: Any, client_address: Any) -> None:
        try:
            super().process_request_thread(request, client_address)
        finally:
            self._slots.release()
