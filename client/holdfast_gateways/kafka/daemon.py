"""Assembles the Kafka gateway: the server, its clients and its background work."""

from __future__ import annotations

import contextlib
from functools import partial
from pathlib import Path

from holdfast import GatewayClient
from holdfast_gateways.kafka.backend import Backend
from holdfast_gateways.kafka.config import KafkaConfig
from holdfast_gateways.kafka.connection import Connection
from holdfast_gateways.kafka.coordinator import Coordinator
from holdfast_gateways.kafka.peers import Peers
from holdfast_gateways.kafka.session import Broker
from holdfast_gateways.runtime import allocator, process
from holdfast_gateways.runtime.budget import Budget
from holdfast_gateways.runtime.client_cache import ClientCache
from holdfast_gateways.runtime.metrics import GatewayMetrics
from holdfast_gateways.runtime.refusals import RefusalReporter
from holdfast_kvstore.runtime.sockets import ConnectionLimits, SocketServer

_ANNOUNCE_DEADLINE_S = 3.0


class KafkaGateway:
    """A Kafka broker. Raises ConfigInvalid, and Unauthenticated for a refused token."""

    def __init__(self, config: KafkaConfig) -> None:
        shared = config.gateway
        upstream = shared.upstream.serving("kafka", shared.upstream.token)
        upstream.check()
        assert upstream.token is not None
        self._config = config
        self._connect_as_gateway = partial(
            GatewayClient, upstream.address, upstream.token, _ANNOUNCE_DEADLINE_S, upstream.tls
        )
        peers = Peers()
        self.metrics = GatewayMetrics("kafka", shared.metrics)
        self._broker = Broker(
            Backend(ClientCache(upstream.connect, shared.clients_max), shared.calls_max),
            peers,
            Coordinator(peers),
            self.metrics,
            RefusalReporter(upstream),
            requests=Budget(config.buffer_bytes // 2),
            responses=Budget(config.buffer_bytes // 2),
        )
        limits = ConnectionLimits(config.connections_max, shared.stall_s, shared.grace_s)
        connect = partial(Connection, self._broker, shared.stall_s)
        self._server = SocketServer(shared.listener, connect, limits)
        self._running = contextlib.ExitStack()

    def start(self) -> str:
        """Starts to serve, and returns the address. Raises Unavailable if it cannot listen."""
        broker, config = self._broker, self._config
        with contextlib.ExitStack() as stack:
            client = stack.enter_context(contextlib.closing(self._connect_as_gateway()))
            stack.callback(broker.backend.close)
            self.metrics.start()
            stack.callback(self.metrics.stop)
            broker.refusals.start()
            stack.callback(broker.refusals.stop)
            broker.backend.clients.sweep_in_background()
            address = self._server.start()
            stack.callback(self._server.stop)
            is_tls = config.gateway.listener.certificate is not None
            broker.peers.start(client, config.advertise or address, is_tls)
            stack.callback(broker.peers.stop)
            self._running = stack.pop_all()
        return address

    def stop(self) -> None:
        """Hands its groups to the other gateways, and finishes the requests in progress."""
        self._running.close()


def serve(config: KafkaConfig, ready_path: Path | None = None) -> None:
    """Runs the gateway until SIGTERM or SIGINT."""
    allocator.keep_freed_memory()
    process.run("kafka", lambda: KafkaGateway(config), ready_path)
