"""The settings of a Kafka gateway."""

from __future__ import annotations

from dataclasses import dataclass

from holdfast_gateways.runtime.config import GatewayConfig, check_advertised
from holdfast_kvstore.checks import check_integer


@dataclass(frozen=True, slots=True)
class KafkaConfig:
    """Raises InvalidArgument or ConfigInvalid for a value that cannot work."""

    gateway: GatewayConfig
    """Its upstream must have a gateway token."""
    advertise: str = ""
    """The `host:port` at which clients reach this very gateway. By default, where it listens."""
    connections_max: int = 1024
    buffer_bytes: int = 512 << 20
    """For requests and responses in progress, half each."""

    def __post_init__(self) -> None:
        check_integer("connections_max", self.connections_max, 1, 65_536)
        check_integer("buffer_bytes", self.buffer_bytes, 64 << 20, 1 << 40)
        check_advertised("kafka", self.gateway, self.advertise)
