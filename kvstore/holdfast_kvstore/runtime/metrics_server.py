"""Serves a process's Prometheus metrics over HTTP."""

from __future__ import annotations

import hmac
import socket

from prometheus_client import CollectorRegistry, ProcessCollector, make_wsgi_app
from prometheus_client.registry import Collector

from holdfast_kvstore.errors import FailedPrecondition
from holdfast_kvstore.runtime.http import Exchange, HttpLimits, HttpServer, Response
from holdfast_kvstore.runtime.sockets import PlainEndpoint
from holdfast_kvstore.security.bearer import bearer_token
from holdfast_kvstore.security.secret import load_secret
from holdfast_kvstore.settings.addresses import is_loopback, split_address

SILENCE_S = 10.0
"""A connection that sends nothing for this long is closed."""
_CONNECTIONS_MAX = 32


def is_private(listen: str, token: str | None) -> bool:
    """Whether only this machine, or only holders of a token, can read an endpoint."""
    return token is not None or is_loopback(split_address(listen)[0])


class MetricsServer:
    """Serves the metrics on every path of one address, from a thread of its own.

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
        self._app = make_wsgi_app(registry)
        self._token = None if token is None else load_secret(token, what="metrics token")
        try:
            family, *_, address = socket.getaddrinfo(
                *split_address(listen), type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
            )[0]
            is_dual = family == socket.AF_INET6 and socket.has_dualstack_ipv6()
            listening = socket.create_server(address, family=family, dualstack_ipv6=is_dual)
        except OSError as error:
            # Do not raise ConfigInvalid: during boot, the address may just not be up yet.
            raise FailedPrecondition(f"metrics.listen {listen}: {error.strerror}") from error
        limits = HttpLimits(_CONNECTIONS_MAX, stall_s=silence_s, grace_s=0)
        self._server = HttpServer(PlainEndpoint(listen), self._handle, limits)
        self.address = self._server.start(listening)

    def close(self) -> None:
        """Stops the server, and waits up to a second for it."""
        self._server.stop(1.0)

    async def _handle(self, exchange: Exchange) -> None:
        given = (bearer_token(exchange.headers.get("authorization")) or "").encode("latin-1")
        if self._token is None or any(
            hmac.compare_digest(given, each.reveal()) for each in self._token.accepted
        ):
            await exchange.respond(self._scrape(exchange))
        else:
            headers = {"Content-Type": "text/plain", "WWW-Authenticate": "Bearer"}
            hint = b"send the metrics token in the header `Authorization: Bearer TOKEN`\n"
            await exchange.respond(Response(401, headers, hint))

    def _scrape(self, exchange: Exchange) -> Response:
        """Renders the metrics. Blocking the event loop is fine, because it serves only scrapes."""
        response = Response()

        def start_response(status: str, headers: list[tuple[str, str]]) -> None:
            response.status, response.headers = int(status[:3]), dict(headers)

        request = {
            "REQUEST_METHOD": exchange.method,
            "PATH_INFO": exchange.path,
            "QUERY_STRING": exchange.query,
            "HTTP_ACCEPT": exchange.headers.get("accept"),
            "HTTP_ACCEPT_ENCODING": exchange.headers.get("accept-encoding"),
        }
        response.body = b"".join(self._app(request, start_response))
        return response
