"""`holdfast gateway vectors`."""

from __future__ import annotations

from typing import Annotated

import typer

from holdfast_cli.options import size
from holdfast_gateways.runtime.config import GatewayConfig

WorkerMemory = Annotated[
    int | None,
    typer.Option(
        help="Memory for the processes that run tenants' requests; one tenant gets half.",
        parser=size(least=512 << 20),
        metavar="SIZE",
        show_default="8GiB",
    ),
]


def command(config: GatewayConfig, worker_memory: WorkerMemory = None) -> None:
    """Serve the Amazon S3 Vectors API until SIGTERM.

    A vector bucket is a volume, and requests are signed with access keys. The gateway needs a
    token from `holdfast gateway token`. Any number of gateways can run side by side.

    Example: [bold]holdfast gateway vectors --address meta-1:7300 --token file:gateway.token[/]
    """
    from holdfast_gateways.vectors.daemon import serve

    serve(config, memory_bytes=worker_memory or 0)
