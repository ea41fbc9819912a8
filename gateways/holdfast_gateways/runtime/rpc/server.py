"""The base of the gateways that speak gRPC."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor, wait
from threading import Event

import grpc
from grpc_health.v1 import health, health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection

from holdfast.errors import Unavailable
from holdfast_gateways.runtime.call_slots import CallSlots
from holdfast_gateways.runtime.config import GatewayConfig
from holdfast_gateways.runtime.gateway import Gateway
from holdfast_gateways.runtime.rpc.dispatch import Dispatcher
from holdfast_gateways.runtime.rpc.service import Service
from holdfast_gateways.runtime.rpc.stalls import StallInterceptor, StallWatch
from holdfast_kvstore.security.reloading import reloading_credentials

_SPARE_THREADS = 64
"""Extra threads that serve health checks, reflection and refusals while all slots are taken."""
_OPEN_SERVICES = (health.SERVICE_NAME, reflection.SERVICE_NAME)
_OPTIONS = (
    ("grpc.per_message_decompression", 0),  # `StallInterceptor` decompresses, with a size limit.
    # Keepalive pings detect callers that vanished while they followed a change log.
    ("grpc.keepalive_time_ms", 60_000),
    ("grpc.keepalive_timeout_ms", 20_000),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.keepalive_permit_without_calls", 1),
    ("grpc.http2.min_ping_interval_without_data_ms", 5_000),
    ("grpc.max_connection_idle_ms", 600_000),
)


class RpcGateway(Gateway):
    """A gRPC server of the given services, health and reflection. Methods run on threads.

    The first service's `message_bytes_max` applies to all of them.
    """

    sweep_s = 0.5

    def __init__(self, config: GatewayConfig, service: Service, *others: Service) -> None:
        super().__init__(config)
        self._services = services = (service, *others)
        self._key_pair = config.listener.follow_key_pair(lambda key, chain: (key, chain))
        self._stalls = StallWatch(config.stall_s)
        self._stopping = Event()
        threads = config.calls_max + _SPARE_THREADS
        self._threads = ThreadPoolExecutor(threads, "gateway-call")
        slots = CallSlots(config.calls_max)
        self._server = grpc.server(
            self._threads,
            handlers=[Dispatcher(it, self, slots, self._stopping).handler() for it in services],
            interceptors=[
                StallInterceptor(self._stalls, service.message_bytes_max, _OPEN_SERVICES)
            ],
            options=(
                *_OPTIONS,
                ("grpc.max_receive_message_length", service.message_bytes_max),
                ("grpc.so_reuseport", int(config.workers > 1)),
            ),
            maximum_concurrent_rpcs=threads,
        )
        self._health = health.HealthServicer()
        health_pb2_grpc.add_HealthServicer_to_server(self._health, self._server)
        if service.name == service.contract.full_name:
            names = (*(it.name for it in services), health.SERVICE_NAME, reflection.SERVICE_NAME)
            reflection.enable_server_reflection(names, self._server)

    def listen(self) -> str:
        address = self.config.listener.address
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
        for service in self._services:
            self._health.set(service.name, health_pb2.HealthCheckResponse.SERVING)
        self._server.start()
        self.running.callback(self._stop_server)
        return f"{address.rpartition(':')[0]}:{port}"

    def responds(self, timeout_s: float) -> bool:
        """Returns whether a thread becomes free within `timeout_s`. Load alone cannot make this
        False, because there are more threads than slots for calls."""
        return bool(wait([self._threads.submit(bool)], timeout_s).done)

    def sweep(self) -> None:
        """Cancels the calls whose callers have stalled, and then runs the gateway's own sweep."""
        self._stalls.cancel_overdue()
        super().sweep()

    def _stop_server(self) -> None:
        self._health.enter_graceful_shutdown()
        self._stopping.set()
        self._server.stop(self.config.grace_s).wait()
        self.clients.close()
        # The threads end by themselves, because their calls to the cluster have deadlines.
        self._threads.shutdown(wait=False)
