"""`holdfast gateway kafka`."""

from __future__ import annotations

from typing import Annotated

import typer

from holdfast_gateways.runtime.config import GatewayConfig
from holdfast_gateways.runtime.gateway import Gateway
from holdfast_gateways.runtime.options import Advertise, ConnectionsMax
from holdfast_kvstore.runtime.allocator import keep_freed_memory

BufferMib = Annotated[
    int, typer.Option(help="Memory for requests and responses in progress.", min=64, max=1 << 20)
]


def create(
    config: GatewayConfig,
    advertise: Advertise = "",
    max_connections: ConnectionsMax = 1024,
    buffer_mib: BufferMib = 512,
) -> Gateway:
    """Serve topics to Kafka clients until SIGTERM.

    Clients log in with SASL PLAIN and an access key. Any number of gateways can run side by side.
    They find one another with the help of a token from `holdfast gateway token`.

    Example: [bold]holdfast gateway kafka --address meta-1:7300 --token file:gateway.token[/]
    """
    from holdfast_gateways.kafka.daemon import KafkaConfig, KafkaGateway

    keep_freed_memory()
    return KafkaGateway(KafkaConfig(config, advertise, max_connections, buffer_mib << 20))
