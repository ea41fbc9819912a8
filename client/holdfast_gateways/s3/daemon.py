"""Assembles the S3 gateway: the server, its clients and its background work."""

from __future__ import annotations

import contextlib
from pathlib import Path

from holdfast import GatewayClient
from holdfast_gateways.runtime import allocator, process
from holdfast_gateways.runtime.client_cache import ClientCache
from holdfast_gateways.runtime.key_lookup import KeyLookup
from holdfast_gateways.runtime.metrics import GatewayMetrics
from holdfast_gateways.runtime.refusals import RefusalReporter
from holdfast_gateways.s3.backend import Backend
from holdfast_gateways.s3.config import S3Config
from holdfast_gateways.s3.dispatch import Dispatcher
from holdfast_kvstore.runtime.http import HttpLimits, HttpServer

_THREADS_PER_CALL = 2
"""A large upload is hashed on one thread, and stored on another."""


class S3Gateway:
    """A server of the S3 API. Raises ConfigInvalid, and Unauthenticated for a refused token."""

    def __init__(self, config: S3Config) -> None:
        shared, upstream = config.gateway, config.gateway.upstream.serving("s3", config.token)
        upstream.check()
        self._client = GatewayClient(
            upstream.address, config.token, upstream.metadata_s, upstream.tls
        )
        self._keys = KeyLookup(self._client)
        clients = ClientCache(upstream.connect, shared.clients_max)
        self._backend = Backend(clients, _THREADS_PER_CALL * shared.calls_max)
        limits = HttpLimits(config.connections_max, shared.stall_s, shared.grace_s)
        self.metrics = GatewayMetrics("s3", shared.metrics)
        self._refusals = RefusalReporter(upstream)
        dispatcher = Dispatcher(config, self._keys, self._backend, self.metrics, self._refusals)
        self._server = HttpServer(shared.listener, dispatcher, limits)

    def start(self) -> str:
        """Starts to serve, and returns the address. Raises Unavailable if it cannot listen."""
        with contextlib.ExitStack() as cleanup:
            cleanup.callback(self._client.close)
            self._keys.check()
            self.metrics.start()
            cleanup.callback(self.metrics.stop)
            address = self._server.start()
            cleanup.pop_all()
        self._backend.clients.sweep_in_background()
        self._refusals.start()
        return address

    def stop(self) -> None:
        """Refuses new requests, and cancels those that outlast the grace period."""
        self._server.stop()
        self._refusals.stop()
        self._client.close()
        self._backend.close()
        self.metrics.stop()


def serve(config: S3Config, ready_path: Path | None = None) -> None:
    """Runs the gateway until SIGTERM or SIGINT."""
    allocator.keep_freed_memory()
    process.run(
        "s3",
        lambda: S3Gateway(config),
        ready_path,
        config.gateway.upstream,
        config.gateway.listener.has_tls,
    )
