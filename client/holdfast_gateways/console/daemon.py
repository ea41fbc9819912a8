"""Assembles the console: the server, its sessions and its background work."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Event, Thread

from holdfast_gateways.console.backend import Backend
from holdfast_gateways.console.dispatch import Dispatcher
from holdfast_gateways.console.sessions import SessionLimits, Sessions
from holdfast_gateways.runtime import process
from holdfast_gateways.runtime.client_cache import ClientCache
from holdfast_gateways.runtime.config import GatewayConfig
from holdfast_gateways.runtime.metrics import GatewayMetrics
from holdfast_gateways.runtime.refusals import RefusalReporter
from holdfast_kvstore.runtime.http import HttpLimits, HttpServer

_SWEEP_S = 5.0


class Console:
    """A server of the web console. Raises ConfigInvalid."""

    def __init__(self, config: GatewayConfig, limits: SessionLimits | None = None) -> None:
        upstream = config.upstream.serving("console", config.upstream.token)
        upstream.check()
        self._sessions = Sessions(limits or SessionLimits())
        self._clients = ClientCache(upstream.connect, config.clients_max)
        self._threads = ThreadPoolExecutor(config.calls_max, "console-call")
        self._metrics = GatewayMetrics("console", config.metrics)
        self._refusals = RefusalReporter(upstream)
        backend = Backend(upstream, self._clients, self._sessions)
        dispatcher = Dispatcher(
            backend, self._sessions, self._threads, config.calls_max, self._metrics, self._refusals
        )
        http_limits = HttpLimits(stall_s=config.stall_s, grace_s=config.grace_s)
        self._server = HttpServer(config.listener, dispatcher, http_limits)
        self._stopped = Event()

    def start(self) -> str:
        """Starts to serve, and returns the address. Raises Unavailable if it cannot listen."""
        self._metrics.start()
        address = self._server.start()
        self._refusals.start()
        Thread(target=self._sweep, name="gateway-sweeper", daemon=True).start()
        return address

    def stop(self) -> None:
        """Refuses new requests, cancels those that outlast the grace period, and ends sessions."""
        self._server.stop()
        self._stopped.set()
        self._metrics.stop()
        self._refusals.stop()
        self._sessions.end_all()
        self._threads.shutdown()  # Each call to the cluster has a deadline.
        self._clients.close()

    def _sweep(self) -> None:
        while not self._stopped.wait(_SWEEP_S):
            self._sessions.sweep()
            self._clients.sweep()


def serve(
    config: GatewayConfig, limits: SessionLimits | None = None, ready_path: Path | None = None
) -> None:
    """Runs the console until SIGTERM or SIGINT."""
    process.run(
        "console",
        lambda: Console(config, limits),
        ready_path,
        config.upstream,
        config.listener.has_tls,
    )
