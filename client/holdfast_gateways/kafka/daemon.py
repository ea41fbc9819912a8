"""Assembles the Kafka gateway."""

from __future__ import annotations

from functools import partial

from holdfast_gateways.kafka.backend import Backend
from holdfast_gateways.kafka.config import KafkaConfig
from holdfast_gateways.kafka.connection import Connection
from holdfast_gateways.kafka.coordinator import Coordinator
from holdfast_gateways.kafka.peers import Peers
from holdfast_gateways.kafka.session import Broker
from holdfast_gateways.runtime.call_slots import Budget
from holdfast_gateways.runtime.gateway import Gateway
from holdfast_kvstore.runtime.sockets import SocketServer


class KafkaGateway(Gateway):
    """A Kafka broker. When it stops, it first hands its groups to the other gateways."""

    name = "kafka"

    def __init__(self, config: KafkaConfig) -> None:
        super().__init__(config.gateway, config.connections_max)
        peers = Peers()
        self.announcer, self.advertised = peers, config.advertise
        broker = Broker(
            Backend(self.clients, self.config.calls_max),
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
        """See `Gateway.listen`."""
        return self.run_server(self._server)
