"""Assembles the gRPC gateway: the server, its services and its background work."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Event, Thread

import grpc
from grpc_health.v1 import health, health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection

from holdfast.errors import Unavailable
from holdfast.gateways._server import process
from holdfast.gateways._server.client_cache import ClientCache
from holdfast.gateways._server.config import GatewayConfig
from holdfast.gateways._server.metrics import GatewayMetrics
from holdfast.gateways._server.refusals import RefusalReporter
from holdfast.gateways.grpc import batches, blocks, bodies, files, keys, uploads, volumes
from holdfast.gateways.grpc.call import DATA_BYTES_MAX
from holdfast.gateways.grpc.dispatch import SERVICE, Dispatcher
from holdfast.gateways.grpc.stalls import StallInterceptor, StallWatch
from holdfast_kvstore.reloading import reloading_credentials

_METHODS = {
    **batches.METHODS,
    **blocks.METHODS,
    **bodies.METHODS,
    **files.METHODS,
    **keys.METHODS,
    **uploads.METHODS,
    **volumes.METHODS,
}
_SPARE_THREADS = 64
"""For health checks, reflection and refusals while the limit of calls is reached."""
_SWEEP_S = 0.5
_OPTIONS = (
    ("grpc.so_reuseport", 0),
    # Larger than the limit on data, so that most oversized requests get the gateway's own error.
    ("grpc.max_receive_message_length", 2 * DATA_BYTES_MAX),
    # Pings find callers that vanished while they followed a change log.
    ("grpc.keepalive_time_ms", 60_000),
    ("grpc.keepalive_timeout_ms", 20_000),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.keepalive_permit_without_calls", 1),
    ("grpc.http2.min_ping_interval_without_data_ms", 5_000),
    ("grpc.max_connection_idle_ms", 600_000),
)


class GrpcGateway:
    """A server of `holdfast.v1.Storage`, health and reflection. Raises ConfigInvalid."""

    def __init__(self, config: GatewayConfig) -> None:
        upstream = config.upstream.serving("grpc", config.upstream.token)
        upstream.check()
        self._config = config
        self._key_pair = config.listener.follow_key_pair(lambda key, chain: (key, chain))
        self._clients = ClientCache(upstream.connect, config.clients_max)
        self._refusals = RefusalReporter(upstream)
        self._stalls = StallWatch(config.stall_s)
        self._stopping = Event()
        self._stopped = Event()
        self._sweeper = Thread(target=self._sweep, name="gateway-sweeper", daemon=True)
        threads = config.calls_max + _SPARE_THREADS
        self._threads = ThreadPoolExecutor(threads, "gateway-call")
        self.metrics = GatewayMetrics("grpc", config.metrics)
        dispatcher = Dispatcher(
            _METHODS, self._clients, config.calls_max, self._stopping, self.metrics, self._refusals
        )
        self._server = grpc.server(
            self._threads,
            handlers=[dispatcher.handler()],
            interceptors=[StallInterceptor(self._stalls)],
            options=_OPTIONS,
            maximum_concurrent_rpcs=threads,
        )
        self._health = health.HealthServicer()
        health_pb2_grpc.add_HealthServicer_to_server(self._health, self._server)
        names = (SERVICE.full_name, health.SERVICE_NAME, reflection.SERVICE_NAME)
        reflection.enable_server_reflection(names, self._server)

    def start(self) -> str:
        """Starts to serve, and returns the address. Raises Unavailable if it cannot listen."""
        address = self._config.listener.address
        try:
            if self._key_pair is None:
                port = self._server.add_insecure_port(address)
            else:
                self._credentials = reloading_credentials(self._key_pair.current)
                port = self._server.add_secure_port(address, self._credentials)
        except RuntimeError:
            raise Unavailable(
                f"cannot listen on {address}: the port is in use, or the address is not one of "
                "this machine"
            ) from None
        self.metrics.start()
        self._health.set(SERVICE.full_name, health_pb2.HealthCheckResponse.SERVING)
        self._server.start()
        self._sweeper.start()
        self._refusals.start()
        return f"{address.rpartition(':')[0]}:{port}"

    def stop(self) -> None:
        """Refuses new calls, and cancels those that outlast the grace period."""
        self._health.enter_graceful_shutdown()
        self._stopping.set()
        self._server.stop(self._config.grace_s).wait()
        self._stopped.set()
        self._refusals.stop()
        self.metrics.stop()
        self._clients.close()
        self._threads.shutdown()  # Each call to the cluster has a deadline.

    def _sweep(self) -> None:
        while not self._stopped.wait(_SWEEP_S):
            self._stalls.cancel_overdue()
            self._clients.sweep()


def serve(config: GatewayConfig, ready_path: Path | None = None) -> None:
    """Runs the gateway until SIGTERM or SIGINT."""
    process.run("grpc", lambda: GrpcGateway(config), ready_path)
