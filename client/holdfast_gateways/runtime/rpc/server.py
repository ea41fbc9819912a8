"""Assembles a gRPC server: its services and its background work."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from threading import Event, Thread

import grpc
from grpc_health.v1 import health, health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection

from holdfast.errors import Unavailable
from holdfast_gateways.runtime.client_cache import ClientCache
from holdfast_gateways.runtime.config import GatewayConfig
from holdfast_gateways.runtime.metrics import GatewayMetrics
from holdfast_gateways.runtime.refusals import RefusalReporter
from holdfast_gateways.runtime.rpc.dispatch import Dispatcher
from holdfast_gateways.runtime.rpc.service import Service
from holdfast_gateways.runtime.rpc.stalls import StallInterceptor, StallWatch
from holdfast_kvstore.security.reloading import reloading_credentials

_SPARE_THREADS = 64
"""For health checks, reflection and refusals while the limit of calls is reached."""
_SWEEP_S = 0.5
_OPEN_SERVICES = (health.SERVICE_NAME, reflection.SERVICE_NAME)
_OPTIONS = (
    ("grpc.so_reuseport", 0),
    ("grpc.per_message_decompression", 0),  # `StallInterceptor` does it, within the limit.
    # Pings find callers that vanished while they followed a change log.
    ("grpc.keepalive_time_ms", 60_000),
    ("grpc.keepalive_timeout_ms", 20_000),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.keepalive_permit_without_calls", 1),
    ("grpc.http2.min_ping_interval_without_data_ms", 5_000),
    ("grpc.max_connection_idle_ms", 600_000),
)


class RpcServer:
    """A server of one service, health and reflection. Raises ConfigInvalid."""

    def __init__(self, config: GatewayConfig, service: Service) -> None:
        upstream = config.upstream.serving(service.protocol, config.upstream.token)
        upstream.check()
        self.upstream = upstream
        self._config = config
        self._service = service
        self._key_pair = config.listener.follow_key_pair(lambda key, chain: (key, chain))
        self._clients = ClientCache(upstream.connect, config.clients_max)
        self.refusals = RefusalReporter(upstream)
        self._stalls = StallWatch(config.stall_s)
        self._stopping = Event()
        self._stopped = Event()
        self._sweeper = Thread(target=self._sweep, name="gateway-sweeper", daemon=True)
        threads = config.calls_max + _SPARE_THREADS
        self._threads = ThreadPoolExecutor(threads, "gateway-call")
        self.metrics = GatewayMetrics(service.protocol, config.metrics)
        dispatcher = Dispatcher(
            service, self._clients, config.calls_max, self._stopping, self.metrics, self.refusals
        )
        self._server = grpc.server(
            self._threads,
            handlers=[dispatcher.handler()],
            interceptors=[
                StallInterceptor(self._stalls, service.message_bytes_max, _OPEN_SERVICES)
            ],
            options=(*_OPTIONS, ("grpc.max_receive_message_length", service.message_bytes_max)),
            maximum_concurrent_rpcs=threads,
        )
        self._health = health.HealthServicer()
        health_pb2_grpc.add_HealthServicer_to_server(self._health, self._server)
        if service.name == service.contract.full_name:
            names = (service.name, health.SERVICE_NAME, reflection.SERVICE_NAME)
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
        self._health.set(self._service.name, health_pb2.HealthCheckResponse.SERVING)
        self._server.start()
        self._sweeper.start()
        self.refusals.start()
        return f"{address.rpartition(':')[0]}:{port}"

    def stop(self) -> None:
        """Refuses new calls, and cancels those that outlast the grace period."""
        self._health.enter_graceful_shutdown()
        self._stopping.set()
        self._server.stop(self._config.grace_s).wait()
        self._stopped.set()
        self.refusals.stop()
        self.metrics.stop()
        self._clients.close()
        self._threads.shutdown()  # Each call to the cluster has a deadline.

    def _sweep(self) -> None:
        while not self._stopped.wait(_SWEEP_S):
            self._stalls.cancel_overdue()
            self._clients.sweep()
