"""Assembles the Iceberg catalog: the server, its clients and its background work."""

from __future__ import annotations

import re
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from holdfast.errors import ConfigInvalid
from holdfast_gateways.iceberg.dispatch import Dispatcher
from holdfast_gateways.iceberg.worker import handle
from holdfast_gateways.runtime import process
from holdfast_gateways.runtime.client_cache import ClientCache
from holdfast_gateways.runtime.config import GatewayConfig
from holdfast_gateways.runtime.metrics import GatewayMetrics
from holdfast_gateways.runtime.refusals import RefusalReporter
from holdfast_gateways.runtime.tenant_workers import TenantWorkers
from holdfast_gateways.tables.maintainer import Maintainer, MaintenanceLimits
from holdfast_kvstore.runtime.http import HttpLimits, HttpServer

process.PRELOADED.append(handle.__module__)
WORKER_MEMORY_BYTES = 4 << 30


class IcebergGateway:
    """A catalog that sends its clients to the S3 gateway at `s3_url`. Raises ConfigInvalid."""

    def __init__(
        self,
        config: GatewayConfig,
        s3_url: str,
        maintenance: MaintenanceLimits | None = None,
        memory_bytes: int = WORKER_MEMORY_BYTES,
    ) -> None:
        if not re.fullmatch(r"https?://[^/\s@]+/?", s3_url):
            raise ConfigInvalid(
                "pass --s3-url with the S3 gateway's URL, such as https://s3.example.com:7320"
            )
        upstream = config.upstream.serving("iceberg", config.upstream.token)
        upstream.check()
        self._clients = ClientCache(upstream.connect, config.clients_max)
        self._threads = ThreadPoolExecutor(config.calls_max, "iceberg-call")
        self.metrics = GatewayMetrics("iceberg", config.metrics)
        self._refusals = RefusalReporter(upstream)
        self._maintainer = Maintainer(upstream, self.metrics, maintenance or MaintenanceLimits())
        self._workers = TenantWorkers(handle, upstream, config, memory_bytes)
        dispatcher = Dispatcher(
            s3_url.rstrip("/"),
            self._clients,
            self._threads,
            config.calls_max,
            self.metrics,
            self._refusals,
            self._maintainer,
            self._workers,
        )
        limits = HttpLimits(stall_s=config.stall_s, grace_s=config.grace_s)
        self._server = HttpServer(config.listener, dispatcher, limits)

    def start(self) -> str:
        """Starts to serve, and returns the address. Raises Unavailable if it cannot listen."""
        process.start_fork_server()
        self.metrics.start()
        address = self._server.start()
        self._refusals.start()
        self._maintainer.start()
        self._clients.sweep_in_background()
        return address

    def stop(self) -> None:
        """Refuses new requests, and cancels those that outlast the grace period."""
        self._server.stop()
        self._workers.close()
        self._threads.shutdown()  # Each call to the cluster has a deadline.
        self._maintainer.stop()
        self._refusals.stop()
        self._clients.close()
        self.metrics.stop()


def serve(
    config: GatewayConfig,
    s3_url: str,
    ready_path: Path | None = None,
    maintenance: MaintenanceLimits | None = None,
    memory_bytes: int = WORKER_MEMORY_BYTES,
) -> None:
    """Runs the gateway until SIGTERM or SIGINT."""
    create = partial(IcebergGateway, config, s3_url, maintenance, memory_bytes)
    process.run("iceberg", create, ready_path, config.upstream, config.listener.has_tls)
