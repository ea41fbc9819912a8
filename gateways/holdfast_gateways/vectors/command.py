"""`holdfast gateway vectors`."""

from __future__ import annotations

from typing import Annotated

from holdfast_gateways.runtime.config import GatewayConfig
from holdfast_gateways.runtime.gateway import Gateway
from holdfast_kvstore.settings.option_parsers import size_option

WorkerMemory = Annotated[
    int | None,
    size_option(
        "Memory for the processes that run tenants' requests; one tenant gets half.",
        least=512 << 20,
        show_default="8GiB",
    ),
]


def create(config: GatewayConfig, worker_memory: WorkerMemory = None) -> Gateway:
    """Serve the Amazon S3 Vectors API until SIGTERM.

    A vector bucket is a volume, and requests are signed with access keys. The gateway needs a
    token from `holdfast gateway token`. Any number of gateways can run side by side.

    Example: [bold]holdfast gateway vectors --address meta-1:7300 --token file:gateway.token[/]
    """
    from holdfast_gateways.vectors.daemon import VectorGateway, size_caches

    return VectorGateway(config, size_caches(worker_memory or 0))
