"""A Kafka gateway."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path

from holdfast.local_cluster.layout import free_ports
from tests.chaos.gateways.process import Gateway
from tests.support.servers import is_listening

_METADATA_DEADLINE = "2s"
"""Shorter than some elections, so that outcomes become unknown and producers send again."""


class KafkaGateway(Gateway):
    def __init__(
        self, name: str, folder: Path, options: Sequence[str], clock: Callable[[], float]
    ) -> None:
        (self._port,) = free_ports(1)
        self.endpoint = f"127.0.0.1:{self._port}"
        command = ("gateway", "kafka", "--listen", self.endpoint, "--deadline", _METADATA_DEADLINE)
        super().__init__(name, folder, (*command, *options), clock)

    def is_serving(self) -> bool:
        return is_listening(self._port)

    def close(self) -> None:
        self.kill()
