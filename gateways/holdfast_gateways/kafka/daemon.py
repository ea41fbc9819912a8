"""Assembles the Kafka gateway."""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial

from holdfast_gateways.kafka.backend import Backend
from holdfast_gateways.kafka.connection import Connection
from holdfast_gateways.kafka.coordinator import Coordinator
from holdfast_gateways.kafka.peers import Peers
from holdfast_gateways.kafka.session import Broker
from holdfast_gateways.kafka.watches import Watches
from holdfast_gateways.runtime.call_slots import Budget
from holdfast_gateways.runtime.config import GatewayConfig, check_advertised
from holdfast_gateways.runtime.gateway import Gateway
from holdfast_kvstore.checks import check_integer
from holdfast_kvstore.runtime.sockets import SocketServer


@dataclass(frozen=True, slots=True)
class KafkaConfig:
    """The Kafka gateway's settings. An invalid value raises InvalidArgument or ConfigInvalid."""

    gateway: GatewayConfig
    """The settings that all gateways have. `gateway.upstream` must have a gateway token."""
    advertise: str = ""
    """The `host:port` at which clients reach this gateway. The default is the listen address."""
    connections_max: int = 1024
    buffer_bytes: int = 512 << 20
    """The memory for requests and responses in progress. Each of the two gets half."""

    def __post_init__(self) -> None:
        check_integer("connections_max", self.connections_max, 1, 65_536)
        check_integer("buffer_bytes", self.buffer_bytes, 64 << 20, 1 << 40)
        check_advertised("kafka", self.gateway, self.advertise)


class KafkaGateway(Gateway):
    """A Kafka broker. When it stops, it first hands its groups to the other gateways."""

    name = "kafka"

    def __init__(self, config: KafkaConfig) -> None:
        super().__init__(config.gateway, config.connections_max)
        peers = Peers()
        self.announcer, self.advertised = peers, config.advertise
        backend = Backend(self.clients, self.config.calls_max)
        broker = Broker(
            backend,
            Watches(backend),
            peers,
            Coordinator(peers),
            self.metrics,
            self.refusals,
            requests=Budget(config.buffer_bytes // 2),
            responses=Budget(config.buffer_bytes // 2),
        )
        connect = partial(Connection, broker, self.config.stall_s)
        self._server = SocketServer(self.config.listener, connect, self.limits)

    def listen(self) -> str:
        return self.run_server(self._server)
